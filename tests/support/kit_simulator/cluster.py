"""The simulated cluster: real state machines and real timekeeping, on a log that is just a counter.

It keeps the promises of docs/reference/guarantees.md and nothing more. Concurrent commands are applied in any order, an
abandoned command may be applied much later, results get lost, and a deposed leader finds out late.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from msgspec import msgpack

from raftify_ffi import LeadershipLost, Refused
from raftify_ffi._model.store import placed
from raftify_ffi._node.alarm_clock import keep_time
from raftify_ffi._replicated.formats import INTERNAL_PREFIX, NEWEST_FORMAT
from raftify_ffi._replicated.machine import Machine
from raftify_ffi._util.cancel_scope import CancelScope
from raftify_ffi.kit import SharedState

from .loop import Process
from .network import Link

#: The wall clock at loop time 0.
EPOCH = 1_800_000_000.0


@dataclass
class Entry:
    """An applied command, as the models see it."""

    link: Link
    part: str
    name: str
    arguments: dict[str, Any]
    result: Any
    refusal: Refused | None


def run_now(coroutine):
    """Runs a coroutine whose only awaits are `sleep(0)`."""
    try:
        while True:
            coroutine.send(None)
    except StopIteration as stop:
        return stop.value


class Node(Process):
    """A replica. It offers the timekeeper the part of `Raft` that it uses."""

    def __init__(self, cluster: Cluster, node_id: int) -> None:
        super().__init__(cluster.loop, f"node {node_id}")
        self.cluster, self.node_id = cluster, node_id
        self.link = Link(cluster, self, is_reliable=True)
        self.machine = Machine(SharedState())
        self.methods = self.machine.methods()
        self.elected = asyncio.Event()
        self.leading: CancelScope | None = None
        self.spawn(keep_time(self, self.machine))

    def is_finished(self) -> bool:
        return self.cluster.is_finished

    @asynccontextmanager
    async def leadership(self):
        while self.cluster.leader is not self:
            self.elected.clear()
            await self.elected.wait()
        self.leading = scope = CancelScope()
        try:
            yield self.cluster.term
        except BaseException as error:
            if scope.ends(type(error)):
                raise LeadershipLost("deposed") from None
            raise

    async def _propose_once(self, data: bytes, timeout: object) -> bytes:
        reply = self.link.put(data, 5000)
        try:
            return await reply
        except asyncio.CancelledError:
            self.link.give_up(reply)
            raise

    def snapshot_and_restore(self) -> None:
        async def chunks() -> list[bytes]:
            return [chunk async for chunk in await self.machine.snapshot()]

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
        #: The token of each watched query, and the functions that wait for its answer to change.
        self._tokens: dict[bytes, int] = {}
        self._watches: dict[int, list[Callable[[], None]]] = {}
        # The second node is the one that is restored from snapshots, and that answers queries.
        self.nodes = [Node(self, 1), Node(self, 2)]
        for node in self.nodes:
            node.machine.apply(node.machine.first, self._applied())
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
        if leader is not None and leader.leading is not None:
            scope = leader.leading
            if self.random.random() < 0.7:
                leader.context.copy().run(self.loop.after_turns, self.random.randrange(4), scope.cancel, "deposed")
            else:
                leader.call_later(self.random.uniform(0, 2), scope.cancel, "deposed")

    def elect(self) -> None:
        if self.leader is None:
            self.term += 1
            self.leader = self.random.choice(self.nodes)
            self.leader.elected.set()

    def upgrade(self) -> None:
        self.format = NEWEST_FORMAT

    # ---- commands

    def apply(self, link: Link, data: bytes) -> bytes | Refused:
        # Other applications' entries leave gaps between ours.
        self.index += self.random.randint(1, self.profile.max_index_gap)
        if self.random.random() < self.profile.restore_chance:
            self.nodes[1].snapshot_and_restore()
        applied, outcomes = self._applied(), []
        for node in self.nodes:
            try:
                outcomes.append(node.machine.apply(data, applied))
            except Refused as refusal:
                outcomes.append(refusal.told(self.index))
        outcome = outcomes[0]
        assert repr(outcome) == repr(outcomes[1]), f"the replicas differ: {outcomes}"
        _, _, name, arguments, (part,) = msgpack.decode(data.removeprefix(INTERNAL_PREFIX))
        refusal = outcome if isinstance(outcome, Refused) else None
        entry = Entry(link, part, name, arguments, None if refusal else msgpack.decode(outcome), refusal)
        self.world.trace("%s applies %s.%s %s -> %s", link.process.name, part, name, arguments, refusal or entry.result)
        for observer in self.observers:
            observer(entry)
        self._wake_watches()
        self.world.after_entry()
        return outcome

    # ---- queries

    def query(self, data: bytes) -> bytes | Refused:
        try:
            return self.nodes[1].methods.query(data)
        except Refused as refusal:
            return refusal.of_the_library()

    def watch(self, data: bytes, on_change: Callable[[], None]) -> None:
        """Calls `on_change` once, after a command that the state machine says may have changed the answer."""
        token = self._tokens.setdefault(data, len(self._tokens))
        self.nodes[1].methods.watched.add(token, data)
        self._watches.setdefault(token, []).append(on_change)

    def _wake_watches(self) -> None:
        changed = self.nodes[1].methods.watched.changed_by(1)
        tokens = self._watches if changed is None else struct.unpack(f"<{len(changed) // 8}Q", changed)
        for token in sorted(tokens):
            for on_change in self._watches.pop(token, ()):
                on_change()
