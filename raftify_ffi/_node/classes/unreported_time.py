"""The time that has passed since each part's last time report, as one node has measured it.

Every node measures it, so that whichever node leads next can report it. A leader therefore has nothing to do before it
hands over or stops. A node that stops saves its measurements, and continues them at its next start.

Invariant: a measurement never exceeds the real time since the leader read its clock for that report, so no alarm fires
early. It holds because a node starts to measure only once it has the report, and uses only its own monotonic clock.
"""

import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import msgspec

from ..._classes.timed import Timed, timed_at
from ..._machine.base import Machine

FILE_NAME: Final = "alarms.json"

PartPath = tuple[str, ...]


class Report(NamedTuple):
    """Identifies a time report by the fields that it sets in `Alarms`."""

    term: int
    told: float


class Measurement(msgspec.Struct, frozen=True):
    """The seconds that had passed since a part's report when the node stopped."""

    part: PartPath
    report: Report
    seconds: Annotated[float, msgspec.Meta(ge=0)]


@dataclass(slots=True)
class _Stopwatch:
    report: Report
    #: The seconds that were measured before `started_at`.
    earlier: float
    started_at: float

    def read(self, now: float) -> float:
        return self.earlier + max(0.0, now - self.started_at)


class UnreportedTime:
    """Measures the time since each part's last report, except while the node has no leader. Used on the home loop."""

    def __init__(self, machine: Machine, saved: Iterable[Measurement] = ()) -> None:
        self._machine = machine
        self._saved = {(one.part, one.report): one.seconds for one in saved}
        self._stopwatches: dict[PartPath, _Stopwatch] = {}
        self._is_running = False
        #: The parts that should get a report now, because a member has not measured all of the time.
        self.requested: set[PartPath] = set()

    def resume(self) -> None:
        """Continues to measure, because the node has a leader."""
        self.pause(0.0)
        self._is_running = True
        now = time.monotonic()
        for stopwatch in self._stopwatches.values():
            stopwatch.started_at = now

    def pause(self, silence: float) -> None:
        """Stops measuring. The last `silence` seconds do not count, because the leader was already unreachable."""
        if not self._is_running:
            return
        self._is_running = False
        until = time.monotonic() - silence
        for stopwatch in self._stopwatches.values():
            stopwatch.earlier = stopwatch.read(until)

    def notice_reports(self) -> None:
        """Starts again for each part that has a new report. Call it after the state has changed."""
        for names, part in self._parts():
            self._stopwatch(names, part)

    def note_own_report(self, names: PartPath, report: Report, read_at: float) -> None:
        """Measures from the moment at which this node read its clock, so that the report's latency counts too."""
        self.notice_reports()
        stopwatch = self._stopwatches.get(names)
        if stopwatch is not None and stopwatch.report == report:
            stopwatch.earlier, stopwatch.started_at = 0.0, read_at

    def request_reports(self) -> None:
        self.requested = set(self._stopwatches)
        self._machine.alarmed.set()

    def since_report(self, names: PartPath, part: Timed, now: float) -> float:
        """Returns the seconds from the part's last report until the monotonic time `now`."""
        stopwatch = self._stopwatch(names, part)
        return stopwatch.read(now) if self._is_running else stopwatch.earlier

    def measurements(self) -> list[Measurement]:
        """Returns the measurements of the parts that have alarms."""
        now = time.monotonic()
        return [
            Measurement(names, Report(part.alarms.term, part.alarms.told), self.since_report(names, part, now))
            for names, part in self._parts()
            if time_left(part) is not None or has_fresh_alarms(part)
        ]

    def _parts(self) -> Iterator[tuple[PartPath, Timed]]:
        machine = self._machine
        if not machine.has_begun or machine.activation.is_running:
            return
        for names in machine.facts.timed[machine.interface.version]:
            try:
                part = timed_at(machine.state, names)
            except KeyError, AttributeError:
                continue  # a faulty command has removed the part, which must not stop the node
            if isinstance(part, Timed):
                yield names, part

    def _stopwatch(self, names: PartPath, part: Timed) -> _Stopwatch:
        alarms, stopwatch = part.alarms, self._stopwatches.get(names)
        if stopwatch is None or stopwatch.report != (alarms.term, alarms.told):
            report = Report(alarms.term, alarms.told)
            stopwatch = _Stopwatch(report, self._saved.get((names, report), 0.0), time.monotonic())
            self._stopwatches[names] = stopwatch
        return stopwatch


def time_left(part: Timed) -> float | None:
    """Returns the seconds from the last report until the part's next alarm, or None if none is counting down."""
    own = part._own_alarms()
    times = (part.alarms._until_report(), None if own is None else own.next())
    return min((left for left in times if left is not None), default=None)


def has_fresh_alarms(part: Timed) -> bool:
    """Returns whether the part has alarms that start to count down at the next report."""
    own = part._own_alarms()
    return bool(part.alarms.fresh or (own is not None and own.fresh))


def load_measurements(directory: Path, name: str = FILE_NAME) -> list[Measurement]:
    """Returns nothing if the file is missing or damaged, which only makes alarms late."""
    try:
        return msgspec.json.decode((directory / name).read_bytes(), type=list[Measurement])
    except OSError, ValueError, RecursionError, msgspec.MsgspecError:
        return []


def save_measurements(directory: Path, measurements: list[Measurement], name: str = FILE_NAME) -> None:
    """Raises `OSError`. It needs no sync, because an older file stays true: it names the reports that it refers to."""
    temporary = (directory / name).with_suffix(".new")
    temporary.touch(0o600)
    temporary.write_bytes(msgspec.json.encode(measurements))
    temporary.replace(directory / name)
