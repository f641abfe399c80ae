"""Drives the nodes of a `ProcessCluster` through their standard streams, and records a history of their calls.

`programs/fault_node.py` is the other end.
"""

import asyncio
import base64
import itertools
import json
import pickle
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from raftify_ffi import RaftError, Status
from support.faults.history import ABSENT, DONE, PRESENT, UNKNOWN, History
from support.harness import ProcessCluster, ProcessNode, script
from support.harness.settled import Settling
from support.polling import TIMEOUT, until
from support.running.processes import Process

#: Each start of a member adds its current arguments and settings.
_PROGRAM = script("fault_node.py")
#: The settings for a test that waits for many elections.
QUICK: dict[str, Any] = {"tick_interval": 0.03, "raft": {"election_tick": 10}}


class Died(Exception):
    """Raised if the process ended before it answered."""


class Member:
    """One node and its program. `start`, `stop` and `kill` return a settled cluster, unless `settle` is false."""

    def __init__(
        self,
        cluster: Cluster,
        node: ProcessNode,
        *,
        store: dict[str, Any] | None = None,
        join: list[str] | None = None,
        **settings: Any,
    ) -> None:
        self.node_id = node.id
        self.addr = node.addr
        self.settings = settings
        self.store = store or {"kind": "Journal"}
        #: The events that the program has reported since its latest start.
        self.seen: list[dict[str, Any]] = []
        self._cluster = cluster
        self._node = node
        self._join = join
        self._reader: threading.Thread | None = None
        self._numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Any]] = {}

    @property
    def directory(self) -> Path:
        return self._node.cluster.directory / f"node-{self.node_id}"

    @property
    def process(self) -> Process:
        return self._node.process

    @property
    def run(self) -> int:
        """The number of its starts. It is part of the values that its writers write."""
        return len(self._node.processes)

    @property
    def is_serving(self) -> bool:
        """Whether its node runs. The program outlives a node that has stopped with an error."""
        return self._node.is_running and not any(said["event"] in ("failed", "ended") for said in self.seen)

    # ---- start and end ----

    async def spawn(self) -> None:
        """Starts the program without waiting for anything."""
        await self._read_to_end()
        self.seen = []
        spec = json.dumps({"addr": self.addr, "store": self.store, "join": self._join})
        program = script("fault_node.py", spec, log_dir=str(self.directory.parent), **self.settings)
        self._node.start(program, settle=False)
        self._reader = threading.Thread(target=self._read, args=(asyncio.get_running_loop(),), daemon=True)
        self._reader.start()

    async def start(self, *, settle: bool = True) -> None:
        """Raises the node's error if it does not start."""
        await self.spawn()
        try:
            await self.event("joined" if self._join else "running")
        except RaftError:
            assert await asyncio.to_thread(self.process.wait) == 0
            raise
        await self._cluster._after_step(settle)

    async def stop(self, *, settle: bool = True) -> None:
        """Closes the node and ends the program, as it should end."""
        self.process.close_input()
        assert await asyncio.to_thread(self.process.wait) == 0
        await self._read_to_end()
        await self._cluster._after_step(settle)

    async def kill(self, *, settle: bool = True) -> None:
        """Kills the process with SIGKILL. Everything that it reported before still counts."""
        self._node.kill(settle=False)
        await self._read_to_end()
        await self._cluster._after_step(settle)

    def pause(self) -> None:
        self._node.pause(settle=False)

    def resume(self) -> None:
        self._node.resume(settle=False)

    # ---- the program's output ----

    def _read(self, loop: asyncio.AbstractEventLoop) -> None:
        while (line := self.process.read_line(timeout=None)) is not None:
            with suppress(ValueError):  # a line of its log
                loop.call_soon_threadsafe(self._receive, json.loads(line))
        loop.call_soon_threadsafe(self._on_end_of_output)

    async def _read_to_end(self) -> None:
        if self._reader is not None:
            await until(lambda: {"event": "gone"} in self.seen)

    def _receive(self, said: dict[str, Any]) -> None:
        if "report" in said:
            self._cluster.take(said["report"])
        elif "event" in said:
            self.seen.append(said)
        elif not (answer := self._answers.pop(said["id"])).done():
            if "error" in said:
                answer.set_exception(unpickled(said["error"]))
            else:
                answer.set_result(said["ok"])

    def _on_end_of_output(self) -> None:
        for answer in self._answers.values():
            if not answer.done():
                answer.set_exception(Died(f"node {self.node_id}"))
        self._answers.clear()
        self.seen.append({"event": "gone"})

    async def event(self, name: str) -> dict[str, Any]:
        """Waits until the program has reported this event. `gone` waits for its end."""

        def found() -> dict[str, Any] | None:
            for said in self.seen:
                if said["event"] == name:
                    return said
                if said["event"] in ("failed", "gone"):
                    raise unpickled(said["error"]) if "error" in said else Died(f"node {self.node_id}")
            return None

        return await until(found)

    async def end_of_node(self) -> RaftError | None:
        """Waits until the node has ended, though its program may still run. Returns the error that
        ended it."""
        error = (await self.event("ended"))["error"]
        return unpickled(error) if error is not None else None

    # ---- calls -----------------------------------------------------------------------------------------------------------------------

    def submit(self, what: str, **arguments: Any) -> asyncio.Future[Any]:
        """Sends a call to the program. It is on its way when this returns."""
        number = next(self._numbers)
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        if self.seen and self.seen[-1]["event"] == "gone":
            answer.set_exception(Died(f"node {self.node_id}"))
            return answer
        self._answers[number] = answer
        with suppress(BrokenPipeError):  # the end of its output fails the call
            self.process.send_line(json.dumps({"id": number, "do": what, **arguments}))
        return answer

    async def call(self, what: str, **arguments: Any) -> Any:
        """Returns the result of the call, or raises its exception."""
        return await asyncio.wait_for(self.submit(what, **arguments), 2 * TIMEOUT)

    async def load(self, **arguments: Any) -> None:
        await self.call("load", run=f".{self.run}", **arguments)

    async def journal(self, path: Path) -> list[str]:
        """Returns the values in their order. The bytes of the state stay in the file."""
        await self.call("dump", path=str(path))
        return [line.partition(" ")[2] for line in path.read_text().splitlines()]


def unpickled(text: str) -> Any:
    return pickle.loads(base64.b64decode(text))


class Cluster:
    """A cluster whose initial members know each other, with one history for all of them."""

    def __init__(self, processes: ProcessCluster, **options: Any) -> None:
        #: The members whose states are compared. A test removes the ones that it has broken.
        self.members = [Member(self, node, **options) for node in processes.nodes]
        self.history = History()
        self._processes = processes
        self._all_members = list(self.members)
        self._acknowledged = 0
        self._looks = 0
        self._more = asyncio.Event()

    def add_member(self, node_id: int, addr: str, join: list[str]) -> Member:
        """Returns a member that joins when it starts. `join` has the arguments of `Raft.request_id`."""
        member = Member(self, self._processes.add_node(node_id, _PROGRAM, addr), join=join)
        self.members.append(member)
        self._all_members.append(member)
        return member

    @property
    def addrs(self) -> list[str]:
        return [member.addr for member in self.members]

    def take(self, report: list[Any]) -> None:
        """Records the report of a writer or a reader."""
        if self.history.take(report):
            self._acknowledged += 1
            self._more.set()

    async def acknowledged(self, count: int) -> None:
        """Waits until so many more writes were acknowledged to any client."""
        goal = self._acknowledged + count

        async def reached() -> None:
            while self._acknowledged < goal:
                self._more.clear()
                await self._more.wait()

        try:
            await asyncio.wait_for(reached(), TIMEOUT)
        except TimeoutError:
            failures = [write.failure for write in self.history.writes.values() if write.failure]
            raise AssertionError(f"the cluster makes no progress; last failures: {failures[-6:]}") from None

    async def leader(self) -> Member:
        """Returns the leader, once the cluster is settled."""
        leader = await self._wait(Settling())
        return next(member for member in self.members if member.addr == leader.addr)

    async def _after_step(self, settle: bool) -> None:
        if settle:
            await self._wait(Settling(needs_leader=False))

    async def _wait(self, settling: Settling) -> Status | None:
        while not settling.is_over(await self._statuses()):
            await asyncio.sleep(0.02)
        return settling.leader

    async def _statuses(self) -> list[Status]:
        statuses = []
        for member in self.members:
            if member.is_serving:
                with suppress(Died):  # another task has killed it
                    statuses.append(Status.from_json(json.dumps(await member.call("status"))))
        return statuses

    async def followers(self) -> list[Member]:
        leader = await self.leader()
        return [member for member in self.members if member is not leader]

    async def write(self, member: Member, value: str, **timeout: Any) -> int:
        """Makes one proposal that is part of the history. Returns its place."""
        self.history.take(["sent", value, time.monotonic()])
        outcome, place, failure = DONE, None, ""
        try:
            place = int(await member.call("propose", data=value, **timeout))
            return place
        except BaseException as error:
            committed = error.committed if isinstance(error, RaftError) else None
            outcome = {True: PRESENT, False: ABSENT, None: UNKNOWN}[committed]
            failure = repr(error)
            raise
        finally:
            self.take(["ended", value, time.monotonic(), outcome, place, failure])

    async def write_through(self, member: Member, value: str) -> int:
        """Proposes until the value is acknowledged, each time under another name, because an
        outcome may be unknown while leaders change."""
        deadline = asyncio.get_running_loop().time() + TIMEOUT
        for attempt in itertools.count():
            try:
                return await self.write(member, f"{value}~{attempt}", timeout=20)
            except RaftError:
                if asyncio.get_running_loop().time() > deadline:
                    raise
        raise AssertionError

    async def same_state(self) -> list[str]:
        """Checks that all nodes have the same state, byte for byte. Returns its values in their
        order. No load may run meanwhile."""
        deadline = asyncio.get_running_loop().time() + TIMEOUT
        while (found := await self._states()) is None:
            # Commands that were sent before the load ended may still arrive.
            assert asyncio.get_running_loop().time() < deadline, "the log keeps growing"
        journals, states = found
        violations = self.history.violations(journals)
        assert violations == [], "\n".join(violations[:20])
        assert len(set(states.values())) == 1
        return [value for value in next(iter(journals.values())) if not value.startswith("last/")]

    async def _states(self) -> tuple[dict[str, list[str]], dict[str, bytes]] | None:
        """Returns the journals and the states by node, all at the same index, or None if another
        entry was applied meanwhile."""
        leader = await self.leader()
        self._looks += 1
        await self.write_through(leader, f"last/{self._looks}")
        index = (await leader.call("status"))["applied_index"]
        journals: dict[str, list[str]] = {}
        states: dict[str, bytes] = {}
        for member in self.members:
            await member.call("wait_for", applied=index, timeout=TIMEOUT)
            path = self._processes.directory / f"state-{member.node_id}"
            name = f"node {member.node_id}"
            journals[name] = await member.journal(path)
            states[name] = path.read_bytes()
            if (await member.call("status"))["applied_index"] != index:
                return None
        return journals, states


@asynccontextmanager
async def cluster_of(log_dir: Path, count: int = 3, **options: Any) -> AsyncIterator[Cluster]:
    """Runs a settled cluster. `options` are passed to `Member`."""
    processes = ProcessCluster(log_dir, _PROGRAM, count, start=False)
    cluster = Cluster(processes, **options)
    try:
        with processes:
            await asyncio.gather(*(member.start(settle=False) for member in cluster.members))
            await asyncio.to_thread(processes.wait_settled)
            yield cluster
    finally:
        for member in cluster._all_members:
            await member._read_to_end()
