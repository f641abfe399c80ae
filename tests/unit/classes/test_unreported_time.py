"""The real alarm clocks of lagging replicas, on a simulated clock, against the real time and the time with a leader."""

import asyncio
import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import LeadershipLost, RaftTimeout
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._model.store import Applied, placed
from raftify_ffi._model.task_reports import TaskReports
from raftify_ffi._node.classes.alarm_clock import AlarmClock
from raftify_ffi._node.classes.unreported_time import UnreportedTime, load_measurements, save_measurements
from raftify_ffi._util.cancel_scope import CancelScope, cancel_all
from support.replicated.alarms import Guests
from support.simulators.kit.cluster import run_now
from support.simulators.kit.loop import VirtualLoop

DAY_S = 86_400.0
#: The longest time that a replica takes to apply an entry.
MAX_LAG_S = 0.5


class Replica:
    """One run of a node. It stands in for its `Raft` and its caller."""

    def __init__(self, world: World, node_id: int, snapshot: bytes, applied: int) -> None:
        self.world, self.node_id, self.applied = world, node_id, applied
        self.directory = world.directory / str(node_id)
        self.directory.mkdir(exist_ok=True)
        self.machine = DeterministicMachine(Guests())
        self.machine.restore(snapshot or self.machine.bootstrap.entry)
        self.unreported = UnreportedTime(self.machine, load_measurements(self.directory))
        self.unreported.notice_reports()
        self.scope: CancelScope | None = None
        self.is_stopped = False

        member: Any = self
        clock = AlarmClock(member, member, self.machine, TaskReports(), self.unreported, self.catch_up)
        self.tasks = [asyncio.ensure_future(clock.run()), asyncio.ensure_future(self._apply())]

    async def _apply(self) -> None:
        world = self.world
        while True:
            await world.until(lambda: self.applied < len(world.log))
            await asyncio.sleep(world.random.choice([0, 0.002, MAX_LAG_S]))
            for entry in world.log[self.applied : world.random.choice([self.applied + 1, None])]:
                self.machine.apply(*entry)
                self.applied += 1
            self.unreported.notice_reports()
            world.notify()

    def is_finished(self) -> bool:
        return self.is_stopped

    @asynccontextmanager
    async def leadership(self) -> AsyncIterator[int]:
        await self.world.until(lambda: self.world.leader is self)
        self.scope = scope = CancelScope()
        try:
            yield self.world.term
        except BaseException as error:
            if scope.ends(type(error)):
                raise LeadershipLost("deposed") from None
            raise
        finally:
            self.scope = None

    async def catch_up(self) -> None:
        length = len(self.world.log)
        await self.world.until(lambda: self.applied >= length)

    async def propose(self, entry: bytes, timeout: object) -> None:
        world = self.world
        times_out = world.has_faults and world.random.random() < 0.1
        if not times_out or world.random.random() < 0.5:
            world.append(entry)
        if times_out:
            raise RaftTimeout("timed out", committed=None)
        await self.catch_up()

    def snapshot(self) -> bytes:
        async def chunks() -> list[bytes]:
            return [chunk async for chunk in await self.machine.snapshot()]

        return b"".join(run_now(chunks()))


class World:
    def __init__(self, seed: int, directory: Path, *, has_faults: bool) -> None:
        self.random, self.directory, self.has_faults = random.Random(seed), directory, has_faults
        self.log: list[tuple[bytes, Applied]] = []
        self.term = 0
        self.leader: Replica | None = None
        self._changed = asyncio.Event()
        #: The seconds with a leader before this term, and when this term began.
        self._led, self._elected_at = 0.0, 0.0
        #: By guest: the time with a leader at which the alarm is due.
        self.due: dict[str, float] = {}
        self._latest = DeterministicMachine(Guests())
        self._latest.restore(self._latest.bootstrap.entry)
        self.failures: list[str] = []
        self.replicas = [Replica(self, node_id, b"", 0) for node_id in range(self.random.choice([1, 3]))]

    @property
    def led(self) -> float:
        return self._led + (0.0 if self.leader is None else time.monotonic() - self._elected_at)

    def notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def until(self, holds: Any) -> None:
        while not holds():
            await self._changed.wait()

    def append(self, entry: bytes) -> None:
        self.log.append((entry, placed(1, False, 2)(len(self.log) + 1, self.term, time.monotonic())))
        self._latest.apply(*self.log[-1])
        for name in self.due.keys() & self._latest.state.gone:
            if (early := self.due.pop(name) - self.led) > 1e-4:
                self.failures.append(f"the alarm {name} has fired {early} s early")
        self.notify()

    def set_alarm(self, seconds: float) -> None:
        name = str(len(self.log))
        self.due[name] = self.led + seconds
        self.append(self._latest.interface.beginning("come") + signature_of(Guests.come).write((name, seconds), {}))

    def elect(self) -> None:
        self.term += 1
        self.leader, self._elected_at = self.random.choice(self.replicas), time.monotonic()
        for replica in self.replicas:
            replica.unreported.resume()
        self.notify()

    async def depose(self, silence: float) -> None:
        """The others notice the loss of the leader only after `silence` seconds."""
        assert self.leader is not None
        if self.leader.scope is not None:
            self.leader.scope.cancel("deposed")
        self._led, self.leader = self.led, None
        await asyncio.sleep(silence)
        for replica in self.replicas:
            replica.unreported.pause(silence)

    async def restart(self, replica: Replica, *, is_planned: bool) -> None:
        await self.stop(replica)
        snapshot, applied = b"", 0
        if is_planned:
            save_measurements(replica.directory, replica.unreported.measurements())
        if self.random.random() < 0.7:
            snapshot, applied = replica.snapshot(), replica.applied
        self.replicas[replica.node_id] = Replica(self, replica.node_id, snapshot, applied)

    async def stop(self, replica: Replica) -> None:
        self.failures += [repr(task.exception()) for task in replica.tasks if task.done()]
        replica.is_stopped = True
        await cancel_all(replica.tasks)


def simulate(scenario: Any, seed: int, directory: Path, monkeypatch: pytest.MonkeyPatch, *, has_faults: bool) -> None:
    async def run() -> None:
        world = World(seed, directory, has_faults=has_faults)
        try:
            await scenario(world)
        finally:
            for replica in world.replicas:
                await world.stop(replica)
        assert not world.failures

    loop = VirtualLoop()
    with monkeypatch.context() as patches:
        patches.setattr(time, "monotonic", loop.time)
        try:
            loop.run_until_complete(run())
        finally:
            loop.close()


@pytest.mark.parametrize("seed", range(4))
def test_no_alarm_fires_before_its_delay_has_passed_with_a_leader(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: World) -> None:
        rng = world.random
        for _ in range(40):
            world.elect()
            for _ in range(rng.randrange(4)):
                world.set_alarm(rng.choice([0.5, 5, 40]) * rng.random())
                await asyncio.sleep(rng.choice([0, 0.01, 0.5, 8]) * rng.random())

            await world.depose(rng.choice([0, 3]))
            for replica in world.replicas:
                if rng.random() < 0.2:
                    await world.restart(replica, is_planned=rng.random() < 0.7)
            await asyncio.sleep(rng.choice([0, 0, 20]))

        world.elect()
        await asyncio.sleep(100)
        assert not world.due

    simulate(scenario, seed, tmp_path, monkeypatch, has_faults=True)


@pytest.mark.parametrize("seed", range(4))
def test_planned_restarts_delay_an_alarm_only_by_the_lag_of_the_replicas(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    terms, term_s = 20, 30.0

    async def scenario(world: World) -> None:
        for term in range(terms):
            world.elect()
            if term == 0:
                world.set_alarm(terms * (term_s - 10 * MAX_LAG_S))
            await asyncio.sleep(term_s)

            await world.depose(0)
            for replica in world.replicas:
                if world.random.random() < 0.5:
                    await world.restart(replica, is_planned=True)
            await asyncio.sleep(60)
        assert not world.due

    simulate(scenario, seed, tmp_path, monkeypatch, has_faults=False)


def test_a_leader_reports_every_ten_minutes_while_an_alarm_is_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: World) -> None:
        world.elect()
        world.set_alarm(1.0)
        await asyncio.sleep(10)
        idle_length = len(world.log)
        await asyncio.sleep(DAY_S)
        assert len(world.log) == idle_length

        world.set_alarm(30 * DAY_S)
        await asyncio.sleep(6100)
        assert len(world.log) == idle_length + 1 + 10

    simulate(scenario, 0, tmp_path, monkeypatch, has_faults=False)
