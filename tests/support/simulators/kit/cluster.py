"""The simulated cluster: real state machines and real timekeeping, on a log that is just a counter.

It keeps the promises of docs/guarantees.md and nothing more. Concurrent commands are applied in any order, an
abandoned command may be applied much later, results get lost, and a deposed leader finds out late.
"""

import asyncio
import struct
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

from msgspec import msgpack

from raftify_ffi import LeadershipLost, QuotaExceeded, Refused
from raftify_ffi._classes.host.machine_host import MachineHost
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import INTERNAL_PREFIX
from raftify_ffi._model.call_format import split_headroom
from raftify_ffi._model.prepare import WAIT, PrepareBatch, Proposal, Verdict
from raftify_ffi._model.store import placed
from raftify_ffi._model.task_reports import TaskReports
from raftify_ffi._node.classes.alarm_clock import AlarmClock
from raftify_ffi._node.classes.eviction import evict
from raftify_ffi._node.classes.unreported_time import UnreportedTime
from raftify_ffi._util.cancel_scope import CancelScope
from raftify_ffi.kit import SharedState

from .loop import Process
from .network import Link, SimulatedCaller
from .quota import is_accepted

#: The wall clock at loop time 0.
EPOCH = 1_800_000_000.0
#: A leader learns within two seconds that it was deposed, and reports the time at most every 10 ms.
MAX_STALE_REPORTS = 250


@dataclass
class Entry:
    """An applied command, as the models see it."""

    link: Link
    part: str
    name: str
    arguments: dict[str, Any]
    result: Any
    refusal: Refused | None


class Watched(NamedTuple):
    """A watched query, its current answer, and the reply and callback of each caller that waits for another."""

    data: bytes
    answer: bytes
    callers: list[tuple[asyncio.Future, Callable[[], None]]]


def decode(data: bytes) -> tuple[str, str, dict[str, Any]]:
    """Returns the part, name and arguments of a command."""
    _, _, name, arguments, (part,) = msgpack.decode(split_headroom(data)[1].removeprefix(INTERNAL_PREFIX))
    return part, name, arguments


def run_now(coroutine):
    """Runs a coroutine whose only awaits are `sleep(0)`."""
    try:
        while True:
            coroutine.send(None)
    except StopIteration as stop:
        return stop.value


class Host(MachineHost):
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def repair_index(self) -> int:
        return self._cluster.repair_index


class Node(Process):
    """A replica. It offers the timekeeper and the eviction the part of `Raft` that they use."""

    def __init__(self, cluster: Cluster, node_id: int) -> None:
        super().__init__(cluster.loop, f"node {node_id}")
        self.cluster, self.node_id = cluster, node_id
        self.link = Link(cluster, self, is_reliable=True)
        self.machine = DeterministicMachine(SharedState())
        self.machine.attach(Host(cluster))
        self.elected = asyncio.Event()
        self.leading: list[CancelScope] = []
        self.unreported = UnreportedTime(self.machine)
        caller = SimulatedCaller(self.link)
        self.spawn(AlarmClock(self, caller, self.machine, TaskReports(), self.unreported, self._catch_up).run())
        self.spawn(evict(self, SimulatedCaller(self.link), self.machine, TaskReports()))

    async def _catch_up(self) -> None:
        """Every replica applies each entry immediately. `test_unreported_time.py` has replicas that lag."""

    def is_finished(self) -> bool:
        return self.cluster.is_finished

    @asynccontextmanager
    async def leadership(self):
        while self.cluster.leader is not self:
            self.elected.clear()
            await self.elected.wait()
        self.leading.append(scope := CancelScope())
        try:
            yield self.cluster.term
        except BaseException as error:
            if scope.ends(type(error)):
                raise LeadershipLost("deposed") from None
            raise
        else:
            if scope.ends(None):
                raise LeadershipLost("deposed")
        finally:
            self.leading.remove(scope)

    def restore_from(self, source: Node) -> None:
        async def chunks() -> list[bytes]:
            return [chunk async for chunk in await source.machine.snapshot()]

        self.machine.restore(b"".join(run_now(chunks())))


class Cluster:
    def __init__(self, world) -> None:
        self.world, self.loop, self.random, self.profile = world, world.loop, world.random, world.profile
        self.index, self.term, self.log_time, self.clock_skew = 1, 0, 0.0, 0.0
        self.format = self.profile.first_format
        self.is_finished = False
        self.leader: Node | None = None
        self.last_entry_at = self.loop.now
        #: The models. Each is called after every command.
        self.observers: list[Callable[[Entry], None]] = []
        #: The watchers' checks, which run once the models have seen a command or a replaced state.
        self.after_change: list[Callable[[], None]] = []
        #: The functions that alter the state and their model without a command. They are told whether it is a repair.
        self.divergences: list[Callable[[bool], None]] = []
        self.repair_index = 0
        self._stale_reports: Counter[int] = Counter()
        #: Until then the state is at its quota, because of other applications' data.
        self.full_until = 0.0
        #: The quota that the leader's own rules enforce, and the models that check each of their verdicts.
        self.quota: int | None = None
        self.judges: list[Callable[[bytes, Verdict], None]] = []
        #: The functions that offer a waiting command again.
        self._waiting: list[Callable[[], None]] = []
        #: The token of each watched query, and the queries that callers wait for.
        self._tokens: dict[bytes, int] = {}
        self._watches: dict[int, Watched] = {}
        # The second node is the one that is restored from snapshots, and that answers queries.
        self.nodes = [Node(self, 1), Node(self, 2)]
        for node in self.nodes:
            node.machine.apply(node.machine.bootstrap.entry, self._applied())
        self.state: SharedState = self.nodes[0].machine.state
        self.elect()

    def _applied(self):
        # While the leader's clock is behind the log's time, that time advances at half speed.
        elapsed, self.last_entry_at = self.loop.now - self.last_entry_at, self.loop.now
        self.log_time = max(self.log_time + elapsed / 2, EPOCH + self.loop.now + self.clock_skew)
        return placed(1, False, self.format)(self.index, self.term, round(self.log_time, 6))

    # ---- leadership

    def depose(self) -> None:
        leader, self.leader = self.leader, None
        for node in self.nodes:
            node.unreported.pause(0.0)
        self._wake_waiting()
        for scope in leader.leading if leader is not None else ():
            if self.random.random() < 0.7:
                leader.context.copy().run(self.loop.after_turns, self.random.randrange(4), scope.cancel, "deposed")
            else:
                leader.call_later(self.random.uniform(0, 2), scope.cancel, "deposed")

    def elect(self) -> None:
        if self.leader is None:
            self.term += 1
            self.leader = self.random.choice(self.nodes)
            self.leader.elected.set()
            for node in self.nodes:
                node.unreported.resume()

    def upgrade(self) -> None:
        self.format = self.nodes[0].machine.format

    def replace_state(self, *, is_repair: bool) -> None:
        """Installs a state that differs from the one that clients have read, as if that had been a diverged replica.

        Without a repair, this is a snapshot from a diverged leader, or a failover to one.
        """
        self.index += 1
        self.state.raft.index = self.index
        for diverge in self.divergences:
            diverge(is_repair)
        self.nodes[0].machine.size.reset(0)  # as restoring the other state would
        self.nodes[1].restore_from(self.nodes[0])
        if is_repair:
            self.repair_index = self.index
        for check in self.after_change:
            check()
        self._wake(self._watches)

    # ---- commands

    def enforce_quota(self, quota: int) -> None:
        self.quota = quota
        for node in self.nodes:
            node.machine.size.set_limit(quota, True)

    def judge(self, data: bytes, offer_again: Callable[[], None]) -> Verdict:
        """Returns the leader's verdict on a command. Like the engine, it asks only if the command might not fit."""
        if self.rejects(data):
            return QuotaExceeded("full")
        if self.quota is None or self.format < 2:
            return data
        machine, verdict = self.leader.machine, data
        is_full, room = machine.state_size() >= self.quota, machine.room()
        if is_full or (room is not None and 8 * len(data) + 256 >= room):
            batch = PrepareBatch([Proposal(data, None)], self.log_time, 1, self.format, is_full, 0, self._wake_waiting)
            (verdict,) = machine.judge(batch, machine.frees_space)
            self.world.trace("%s.%s gets the verdict %s", *decode(data)[:2], verdict is data or verdict)
        for check in self.judges:
            check(data, verdict)
        if verdict is WAIT:
            self._waiting.append(offer_again)
        return verdict

    def _wake_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for offer_again in waiting:
            offer_again()

    def rejects(self, data: bytes) -> bool:
        """Returns whether the leader rejects a command because of the quota."""
        if self.loop.now >= self.full_until:
            return False
        part, name, arguments = decode(data)
        frees_space = self.nodes[0].machine.frees_space(split_headroom(data)[1])
        verb = "accepted" if frees_space else "rejected"
        self.world.trace("%s.%s is %s at the quota", part, name, verb)
        assert is_accepted(self.state, part, name, arguments) in (None, frees_space), (
            f"{part}.{name} was {verb} at the quota"
        )
        return not frees_space

    def apply(self, link: Link, data: bytes) -> bytes | Refused:
        # Other applications' entries leave gaps between ours.
        self.index += self.random.randint(1, self.profile.max_index_gap)
        if self.random.random() < self.profile.restore_chance:
            self.nodes[1].restore_from(self.nodes[1])
        applied, outcomes = self._applied(), []
        for node in self.nodes:
            try:
                outcomes.append(node.machine.apply(data, applied))
            except Refused as refusal:
                outcomes.append(refusal.told(self.index))
            node.unreported.notice_reports()
        outcome = outcomes[0]
        assert repr(outcome) == repr(outcomes[1]), f"the replicas differ: {outcomes}"
        part, name, arguments = decode(data)
        if name == "pass_time" and arguments["term"] < self.term:
            self._stale_reports[arguments["term"]] += 1
            assert self._stale_reports[arguments["term"]] <= MAX_STALE_REPORTS, "a deposed leader keeps reporting time"
        refusal = outcome if isinstance(outcome, Refused) else None
        entry = Entry(link, part, name, arguments, None if refusal else msgpack.decode(outcome), refusal)
        self.world.trace("%s applies %s.%s %s -> %s", link.process.name, part, name, arguments, refusal or entry.result)
        for observer in self.observers:
            observer(entry)
        for check in self.after_change:
            check()
        if self.quota is not None:
            for node in self.nodes:
                node.machine.room()  # as a node does after each batch
        self._wake_watches()
        self.world.after_entry()
        return outcome

    # ---- queries

    def query(self, data: bytes) -> bytes | Refused:
        try:
            return self.nodes[1].machine.query(data)
        except Refused as refusal:
            return refusal.of_the_library()

    def watch(self, data: bytes, answer: bytes, reply: asyncio.Future, on_change: Callable[[], None]) -> None:
        """Calls `on_change` once, after a command that the state machine says may have changed the answer."""
        token = self._tokens.setdefault(data, len(self._tokens))
        self.nodes[1].machine.watched.add(token, data)
        self._watches.setdefault(token, Watched(data, answer, [])).callers.append((reply, on_change))

    def _wake_watches(self) -> None:
        changed = self.nodes[1].machine.watched.changed_by(1)
        self._wake(self._watches if changed is None else struct.unpack(f"<{len(changed) // 8}Q", changed))

    def _wake(self, tokens: Iterable[int]) -> None:
        woken = [self._watches.pop(token) for token in sorted(set(tokens)) if token in self._watches]
        # The engine keeps an answer until it is reported as changed, so a missing report leaves a watcher stuck.
        for token, (data, answer, callers) in list(self._watches.items()):
            if all(reply.done() for reply, _ in callers):
                del self._watches[token]
            else:
                assert self.query(data) == answer, f"an answer has changed without waking its watch: {data}"
        for watched in woken:
            for _, on_change in watched.callers:
                on_change()
