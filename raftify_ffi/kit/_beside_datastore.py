"""The kit on a datastore's cluster: a `SharedState` whose calls are in the datastore's log (S57, the kit beside a datastore)."""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any

from .._classes.definition.interface import Interface
from .._classes.host.machine_host import MachineHost
from .._classes.size.estimate import StateSize
from .._context.moment import Moment
from .._datastore.kit.interface import HostedKit, Judged
from .._datastore.kit.jobs import Job
from .._deterministic.digests import object_walk
from .._deterministic.machine import DeterministicMachine
from .._deterministic.snapshots.serialized_state import Reading, snapshot_of
from .._deterministic.verdicts import BatchJudge
from .._formats import HOSTED_KIT_FORMAT
from .._machine.base import Machine
from .._machine.digest.state_walk import Fetch, StateWalk
from .._model.prepare import WAIT, PrepareBatch, Verdict
from ._shared import SharedState


class _Host(MachineHost):
    """Passes on what concerns the kit to the datastore's current host. The library's own code needs no checks."""

    def __init__(self, datastore: Machine) -> None:
        self._datastore = datastore

    def repair_index(self) -> int:
        return self._datastore.node_host.repair_index()

    def active_format(self) -> int:
        return self._datastore.active_format()

    def report_query_error(self, error: Exception) -> None:
        self._datastore.node_host.report_query_error(error)

    def note_prefix_quota(self, prefix: str, quota: int | None, index: int) -> None:
        self._datastore.node_host.note_prefix_quota(prefix, quota, index)


class _TotalSize(StateSize):
    """The size of the kit and its datastore, which have one quota."""

    def __init__(self, kit: Machine, datastore: StateSize) -> None:
        super().__init__(lambda: kit.state, lambda: kit.index)
        self._datastore = datastore

    def estimate(self) -> int:
        other = self._datastore
        if (self.limit, self.is_enforced) != (other.limit, other.is_enforced):
            self.set_limit(other.limit, other.is_enforced)
        return super().estimate() + other.estimate()


class _Batch:
    def __init__(self, kit: KitMachine, batch: PrepareBatch) -> None:
        self._judge = BatchJudge(kit, batch, kit.frees_space)

    def judge_call(self, call: bytes, pending: int) -> Judged:
        cluster = self._judge.cluster
        if cluster is None:
            return Judged(self._judge.verdict(call), 0)

        before = cluster.pending = max(pending, 0)
        verdict = self._judge.verdict(call)
        return Judged(verdict, cluster.pending - before)

    def admit_jobs(self, jobs: Sequence[Job]) -> Verdict | None:
        by_prefix = Counter[str]()
        for job in jobs:
            prefix, colon, _ = job.queue.partition(":")
            by_prefix[prefix if colon else ""] += job.growth

        limits = [(limit, growth) for prefix, growth in by_prefix.items() if (limit := self._judge.limit_of(prefix))]
        for limit, growth in limits:
            if (objection := self._judge.objection([limit], growth, 0, False)) is not None:
                return objection
        for limit, growth in limits:
            limit.pending += growth
        return None

    def make_room(self, growth: int) -> bool:
        cluster = self._judge.cluster
        return cluster is not None and self._judge.objection([cluster], growth, 0, False) is WAIT


class KitMachine(DeterministicMachine, HostedKit):
    def __init__(self, datastore: Machine) -> None:
        self._datastore = datastore
        super().__init__(SharedState())
        self.node_host = _Host(datastore)
        self.work, self.judged_command_size = datastore.work, datastore.judged_command_size
        self._empty_state = self.bootstrap.entry
        #: The calls that have been applied since the watches were last checked.
        self._applied_calls = 0
        self.install(None)

    @staticmethod
    def preload() -> None:
        """Analyzes the kit's classes, which takes most of the time that a process needs for its first kit."""
        SharedState()

    def _new_size(self) -> StateSize:
        return _TotalSize(self, self._datastore.size)

    # ---- calls -------------------------------------------------------------------------------------------------------

    def judge_batch(self, batch: PrepareBatch) -> _Batch:
        return _Batch(self, batch)

    def applier_at(self, moment: Moment, format: int) -> Callable[[bytes], bytes]:
        apply = self._applier(_positions_of(moment), format)

        def apply_and_count(call: bytes) -> bytes:
            self.is_used = True
            self._applied_calls += 1
            return apply(call)

        return apply_and_count

    def changed_watches(self) -> bytes | None:
        calls, self._applied_calls = self._applied_calls, 0
        return self.named_changes.listed_changes(calls) if calls else b""

    def walk_with(self, fields: dict[str, Fetch]) -> StateWalk:
        return object_walk(self.interface, self.state, fields)

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    async def capture(self) -> AsyncIterator[bytes]:
        return await self._capture()

    def new_reading(self) -> Reading:
        return self._snapshots.new_reading()

    async def read_parts_of(self, interface: Interface, state: Any) -> Reading:
        """A field is taken if it has the name that `SharedState` uses, or is the only one of its class."""
        combined = object.__new__(SharedState)
        vars(combined).update(vars(self.state))
        for name, own in self.interface.layout.parts.items():
            found = [one for one, part in interface.layout.parts.items() if part.cls is own.cls and part.key is None]
            if name in found or len(found) == 1:
                vars(combined)[name] = vars(state)[name if name in found else found[0]]

        reading, format = self.new_reading(), self.interface.format
        await reading.take_all(
            await snapshot_of(self.interface, combined, self.moment, self.versions, self.warn_once, format)
        )
        return reading

    def install(self, reading: Reading | None) -> None:
        self.is_used = reading is not None
        if reading is None:
            self.restore(self._empty_state)
            self.raise_format(HOSTED_KIT_FORMAT)
        else:
            self._snapshots.install(reading)
        self.add_index_gaps(list(self._datastore.moment._index_gaps))


def _positions_of(moment: Moment) -> Iterator[tuple[int, int, int]]:
    while True:
        yield moment.index, moment._term, round(moment.now * 1e6)
