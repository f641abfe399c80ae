"""`JobTable`: the packed storage for the jobs of all queues, from library format 2 on."""

import struct
from collections.abc import Iterator
from typing import Annotated, ClassVar, Final, NamedTuple

from msgspec import Struct, msgpack, structs

from ... import Replicated
from ..._capacity.ledger import Sizes, text_size
from ..._classes.definition.format_markers import Derived
from .pages import ENTRIES_PER_STEP, ENTRY_OVERHEAD_BYTES, Pages

#: The states of a job. A taken job has a worker, which may not have fetched it yet.
WAITING: Final = 0
DELAYED: Final = 1
DEAD: Final = 2
TAKEN: Final = 3

#: Among jobs of equal priority, the lowest order is taken first. Returned jobs count down from `RETURNED_ORDER`, and
#: jobs that were waiting in library format 1 count down from `_NEW_ORDER`. All others count up from there.
RETURNED_ORDER: Final = 1 << 61
_NEW_ORDER: Final = 1 << 62
#: Longer payloads are stored apart from their records, so that they are never copied.
_MAX_INLINE_BYTES: Final = 1024
#: The range of integers that MessagePack can encode.
_MIN_INT: Final = -(1 << 63)
_MAX_INT: Final = (1 << 64) - 1

#: The key of a record: the queue's id, the job's state and its number.
_RECORD_KEY: Final = struct.Struct(">QBQ")
_STATE_PREFIX_BYTES: Final = 9
#: An entry in `lines`: the queue's id, the negated priority in two parts, the job's order and its number.
_LINE_ENTRY: Final = struct.Struct(">QBQQQ")
_ID: Final = struct.Struct(">Q")
#: The memory for an item of `taken` or `payloads`, apart from its contents.
_ITEM_BYTES: Final = 200

_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.Decoder().decode


class Record(Struct, array_like=True, omit_defaults=True, gc=False):
    """A decoded copy of a job. Fields that usually have their default come last, because those are not stored."""

    number: int
    #: The payload, as encoded by the client.
    data: bytes
    #: The maximum number of attempts.
    attempts: int
    state: int = WAITING
    #: When the job became ready for a worker, in milliseconds on the log's clock. 0 if that is unknown.
    ready_at: int = 0
    order: int = 0
    priority: int = 0
    #: The deadlines at which its delay ends and at which it expires (`deadlines.py`). Empty if it has none.
    due: bytes = b""
    expires: bytes = b""
    #: How many times the job has been taken.
    taken: int = 0
    #: The worker that has taken the job or been assigned it. Empty if there is none.
    worker: str = ""
    #: The index of the entry in which that worker took the job, or 0 while it is only assigned.
    token: int = 0
    #: Why the last attempt failed.
    reason: str = ""


class Tally(NamedTuple):
    """A queue that has waiting, delayed or dead jobs."""

    #: Stands for the queue's name in keys.
    id: int
    #: When a job last left its line, as a value of `JobTable.ticks`.
    served: int
    #: The numbers of its jobs, by state.
    counts: tuple[int, ...]


class JobTable(Replicated):
    """The jobs by queue, state and number, and the order in which the waiting ones are taken."""

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("taken", "payloads", "tallies")

    #: The jobs that have no worker.
    records: Pages
    lines: Pages
    #: The encoded records of the other jobs, by queue and number.
    taken: dict[tuple[str, int], bytes]
    #: The long payloads, by the job's number.
    payloads: dict[int, bytes]
    tallies: dict[str, Tally]
    #: The source of ids and orders, and the number of dead jobs.
    ticks: int
    dead_count: int
    sizes: Annotated[Sizes, Derived(Sizes)]
    #: At least the length of each long payload. It differs between nodes, so only the leader's verdicts may depend on it.
    largest_payload: Annotated[int, Derived(int)]

    def __init__(self) -> None:
        self.records, self.lines, self.taken, self.payloads, self.tallies = Pages(), Pages(), {}, {}, {}
        self.ticks = self.dead_count = 0

    def _finish_loading(self) -> Iterator[None]:
        self.largest_payload = max(map(len, self.payloads.values()), default=0)
        for (queue, number), data in self.taken.items():
            self.sizes.add(queue, self._job_size(queue, number, TAKEN, data))
            yield
        for queue, tally in self.tallies.items():
            for count, entry in enumerate(self.records.scan(_ID.pack(tally.id), _ID.pack(tally.id))):
                _, state, number = _RECORD_KEY.unpack_from(entry)
                self.sizes.add(queue, self._job_size(queue, number, state, entry))
                if not count % ENTRIES_PER_STEP:
                    yield

    def _job_size(self, queue: str, number: int, state: int, stored: bytes) -> int:
        """`stored` is the job's entry in `records`, or its value in `taken`."""
        size = len(stored) + ENTRY_OVERHEAD_BYTES
        if state == WAITING:
            size += _LINE_ENTRY.size + ENTRY_OVERHEAD_BYTES
        elif state == TAKEN:
            size += _ITEM_BYTES + text_size(queue)
        return size + _ITEM_BYTES + len(self.payloads[number]) if number in self.payloads else size

    def count(self, queue: str, state: int) -> int:
        """Returns the number of waiting, delayed or dead jobs."""
        tally = self.tallies.get(queue)
        return 0 if tally is None else tally.counts[state]

    def served(self, queue: str) -> int:
        """Returns a number that is lowest for the queue that has waited longest for a worker."""
        tally = self.tallies.get(queue)
        return 0 if tally is None else tally.served

    def get(self, queue: str, number: int, state: int) -> Record | None:
        if state == TAKEN:
            data = self.taken.get((queue, number))
            return None if data is None else self._decoded(data)
        tally = self.tallies.get(queue)
        if tally is None or not tally.counts[state] or not 0 <= number <= _MAX_INT:
            return None
        entry = self.records.get(_RECORD_KEY.pack(tally.id, state, number))
        return None if entry is None else self._decoded(entry[_RECORD_KEY.size :])

    def head(self, queue: str) -> Record | None:
        """Returns the waiting job that is taken next."""
        tally = self.tallies.get(queue)
        if tally is None or (entry := self.lines.first(_ID.pack(tally.id))) is None:
            return None
        record = self.records.get(_RECORD_KEY.pack(tally.id, WAITING, _LINE_ENTRY.unpack(entry)[-1]))
        assert record is not None
        return self._decoded(record[_RECORD_KEY.size :])

    def max_payloads_size(self, count: int) -> int:
        """Returns a bound on the payloads of any `count` jobs."""
        long = min(count, len(self.payloads))
        return min(long * self.largest_payload + (count - long) * _MAX_INLINE_BYTES, int(self.sizes.size))

    def scan(self, queue: str, state: int, after: int) -> Iterator[Record]:
        """Yields the jobs in a state with a number above `after`, in ascending order."""
        if state == TAKEN:
            for number in sorted([number for name, number in self.taken if number > after and name == queue]):
                yield self._decoded(self.taken[queue, number])
        elif (tally := self.tallies.get(queue)) is not None and after < _MAX_INT:
            start = _RECORD_KEY.pack(tally.id, state, max(after + 1, 0))
            for entry in self.records.scan(start[:_STATE_PREFIX_BYTES], start):
                yield self._decoded(entry[_RECORD_KEY.size :])

    def insert(self, queue: str, job: Record, *, first: bool = False, is_migrated: bool = False) -> None:
        """Adds a job in its `state`. A waiting job goes to the end of its line, or to the front if `first` is true."""
        # An application's own command can pass numbers that no client could send.
        if not _MIN_INT <= job.priority <= _MAX_INT or not 0 <= job.attempts <= _MAX_INT:
            job.priority, job.attempts = min(max(job.priority, _MIN_INT), _MAX_INT), min(max(job.attempts, 0), _MAX_INT)
        state = job.state
        if state == TAKEN:
            self.taken[queue, job.number] = data = self._encoded(job)
            self.sizes.add(queue, self._job_size(queue, job.number, state, data))
            return
        tick = self._tick()
        if state == WAITING:
            job.order = RETURNED_ORDER - tick if first else _NEW_ORDER - tick if is_migrated else _NEW_ORDER + tick
        tally = self.tallies.get(queue) or Tally(tick, tick, (0, 0, 0))
        self.records.add(entry := _RECORD_KEY.pack(tally.id, state, job.number) + self._encoded(job))
        self.sizes.add(queue, self._job_size(queue, job.number, state, entry))
        if state == WAITING:
            self.lines.add(_line_entry(tally.id, job))
        self._count(queue, tally, state, 1, tally.served)

    def extract(self, queue: str, job: Record) -> None:
        """Removes a job that `get`, `head` or `scan` has returned."""
        state = job.state
        if state == TAKEN:
            stored = self.taken.pop((queue, job.number))
        else:
            tally = self.tallies[queue]
            stored = self.records.discard(_RECORD_KEY.pack(tally.id, state, job.number))
            if state == WAITING:
                self.lines.discard(_line_entry(tally.id, job))
            self._count(queue, tally, state, -1, self._tick() if state == WAITING else tally.served)
        self.sizes.add(queue, -self._job_size(queue, job.number, state, stored))
        self.payloads.pop(job.number, None)

    def update(self, queue: str, job: Record) -> None:
        """Stores a job whose state and place in its line are unchanged."""
        if job.state == TAKEN:
            old, new = self.taken[queue, job.number], self._encoded(job)
            self.taken[queue, job.number] = new
        else:
            key = _RECORD_KEY.pack(self.tallies[queue].id, job.state, job.number)
            old, new = self.records.discard(key), key + self._encoded(job)
            self.records.add(new)
        self.sizes.add(queue, len(new) - len(old))

    def _encoded(self, job: Record) -> bytes:
        if len(job.data) <= _MAX_INLINE_BYTES:
            return _encode(job)
        if not self.payloads or len(job.data) > self.largest_payload:
            self.largest_payload = len(job.data)
        self.payloads[job.number] = job.data
        return _encode(structs.replace(job, data=b""))

    def _decoded(self, data: bytes) -> Record:
        job = Record(*_decode(data))
        if not job.data:
            job.data = self.payloads.get(job.number, job.data)
        return job

    def _tick(self) -> int:
        self.__dict__["ticks"] = tick = self.ticks + 1  # assigning to a part's attribute is several times slower
        return tick

    def _count(self, queue: str, tally: Tally, state: int, change: int, served: int) -> None:
        counts = list(tally.counts)
        counts[state] += change
        if any(counts):
            self.tallies[queue] = tuple.__new__(Tally, (tally.id, served, tuple(counts)))  # twice as fast as Tally(…)
        else:
            del self.tallies[queue]
        if state == DEAD:
            self.dead_count += change


def _line_entry(queue_id: int, job: Record) -> bytes:
    rank = _MAX_INT - int(job.priority)
    return _LINE_ENTRY.pack(queue_id, rank >> 64, rank & _MAX_INT, job.order, job.number)
