"""`Deadlines`: the ends of the delays and TTLs of any number of jobs, in a few bytes each.

They use the clock of the part's alarms, and like an alarm, a deadline must never pass early. That clock only advances
with the leader's reports, so a new deadline is *pending*: it holds the index of its command and a duration. Once a
report has covered that index, the deadline is *started*, and holds a time.

From library format 3 on, a delay may end at a *date* instead, by the log's clock.
"""

import math
import struct
from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice
from typing import Annotated, Final, NamedTuple

from ..._capacity.ledger import Sizes
from ..._classes.definition.format_markers import Derived
from .pages import ENTRIES_PER_STEP, ENTRY_OVERHEAD_BYTES, Pages

#: What a deadline is for.
DUE: Final = 0
EXPIRES: Final = 1

#: Started deadlines sort before pending ones and dates, and among themselves by time. All times are in milliseconds.
_STARTED: Final = struct.Struct(">BQ")
_PENDING: Final = struct.Struct(">BQQ")
#: Follows the deadline in an entry: its purpose and the job's number. The rest of the entry is the queue's name.
_JOB: Final = struct.Struct(">BQ")
_MAX_DURATION_MS: Final = 1 << 62
#: The first byte of a date, which has the layout of a started deadline.
_DATE: Final = 2


class Deadline(NamedTuple):
    """A deadline with the job that it belongs to."""

    when: bytes
    purpose: int
    number: int
    queue: str


class Deadlines(Pages):
    """Methods that take `passed` expect the seconds on the alarms' clock."""

    sizes: Annotated[Sizes, Derived(Sizes)]

    def add(self, entry: bytes) -> None:
        super().add(entry)
        self._count_size(entry, 1)

    def discard(self, key: bytes) -> bytes:
        if entry := super().discard(key):
            self._count_size(entry, -1)
        return entry

    def _count_size(self, entry: bytes, sign: int) -> None:
        queue = entry[(_PENDING if entry[0] == 1 else _STARTED).size + _JOB.size :].decode()
        self.sizes.add(queue, sign * (len(entry) + ENTRY_OVERHEAD_BYTES))

    def _finish_loading(self) -> Iterator[None]:
        for count, entry in enumerate(self.scan(b"", b""), 1):
            self._count_size(entry, 1)
            if not count % ENTRIES_PER_STEP:
                yield

    def begin(self, purpose: int, queue: str, number: int, seconds: float) -> bytes:
        """Adds a pending deadline, and returns it."""
        when = _PENDING.pack(1, self.raft.index, math.ceil(min(max(seconds * 1000, 0), _MAX_DURATION_MS)))
        self.add(when + _JOB.pack(purpose, number) + queue.encode())
        return when

    def cancel(self, when: bytes, purpose: int, number: int) -> None:
        self.discard(when + _JOB.pack(purpose, number))

    @property
    def has_pending(self) -> bool:
        return self.first(b"\1") is not None

    def start(self, reported: int, passed: float, limit: int) -> list[Deadline]:
        """Starts up to `limit` deadlines of the commands up to the index `reported`, and returns their new form."""
        started = []
        for entry in list(islice(self.scan(b"\1", b"\1"), limit)):
            _, index, duration = _PENDING.unpack_from(entry)
            if index > reported:
                break
            self.discard(entry)
            entry = _STARTED.pack(0, math.ceil(passed * 1000) + duration) + entry[_PENDING.size :]
            self.add(entry)
            started.append(_parse(entry))
        return started

    def next_in(self, passed: float) -> float | None:
        """Returns the seconds until the first started deadline. They are not positive if it has passed."""
        entry = self.first(b"\0")
        return None if entry is None else (_STARTED.unpack_from(entry)[1] - math.floor(passed * 1000)) / 1000

    def pop_passed(self, passed: float) -> Deadline | None:
        """Removes the first deadline and returns it, if it has passed."""
        entry = self.first(b"\0")
        if entry is None or not has_passed(entry[: _STARTED.size], passed):
            return None
        self.discard(entry)
        return _parse(entry)

    def add_date(self, queue: str, number: int, date: float) -> bytes:
        """Adds the date at which a job is due, in seconds since 1970, and returns it as a deadline."""
        when = _STARTED.pack(_DATE, math.ceil(date * 1000))
        self.add(when + _JOB.pack(DUE, number) + queue.encode())
        return when

    def first_date(self) -> tuple[float, Deadline] | None:
        entry = self.first(bytes([_DATE]))
        return None if entry is None else (_STARTED.unpack_from(entry)[1] / 1000, _parse(entry))

    def last_date(self) -> float | None:
        def is_after_last(date_ms: int) -> bool:
            return next(self.scan(bytes([_DATE]), _STARTED.pack(_DATE, date_ms)), None) is None

        after_ms = bisect_left(range(_MAX_DURATION_MS), True, key=is_after_last)
        return (after_ms - 1) / 1000 if after_ms else None


def has_passed(when: bytes, passed: float) -> bool:
    return when <= _STARTED.pack(0, math.floor(passed * 1000))


def _parse(entry: bytes) -> Deadline:
    purpose, number = _JOB.unpack_from(entry, _STARTED.size)
    return Deadline(entry[: _STARTED.size], purpose, number, entry[_STARTED.size + _JOB.size :].decode())
