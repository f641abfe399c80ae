"""The leader's time reports, which advance the clock of each part that sets alarms (`_classes/timed.py`)."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final

from ..._calls.caller import Caller
from ..._calls.calls import Path, beginning_of
from ..._classes.definition.methods import Command
from ..._classes.definition.replicated import signature_of
from ..._classes.timed import MAX_ALARMS_PER_COMMAND, Timed, timed_at
from ..._errors import ApplyError, LeadershipLost, RaftError
from ..._ffi.logs import NodeLog
from ..._ffi.timeouts import DEFAULT
from ..._formats import EARLY_TIME_REPORT_FORMAT, prefix_for
from ..._machine.base import Machine
from ..._model.task_reports import TaskReports
from ..leadership import CANNOT_LEAD, Member
from .unreported_time import PartPath, Report, UnreportedTime, has_fresh_alarms, time_left

#: The minimum interval between two checks of the alarms, in seconds.
_MIN_POLL_INTERVAL_S: Final = 0.01
#: The fraction of its delay by which an alarm may be late, because the delay starts at the next report.
_MAX_LATE_FRACTION: Final = 0.1
#: The range of the interval between reports, in seconds, while no alarm is due. Within it, the interval is a tenth of the
#: time to the next alarm. If all nodes crash, they lose the time since the last report.
_MIN_REPORT_INTERVAL_S: Final = 10.0
_MAX_REPORT_INTERVAL_S: Final = 600.0
#: The retry delay after a failure, in seconds.
_RETRY_DELAY_S: Final = 1.0


@dataclass
class _Term:
    """What a leader remembers during its term, even after a failed report."""

    number: int
    #: Whether this node has applied all entries of earlier terms.
    has_caught_up: bool = False
    #: For each part, when this leader first noticed alarms that are not counting down yet.
    noticed: dict[PartPath, float] = field(default_factory=dict)


class AlarmClock:
    """Reports the time to each part while this node leads. `catch_up` waits until it has applied all committed entries.

    All times are on the scale of the part's reports in this term. It starts at the last report of an earlier term.
    """

    def __init__(
        self,
        raft: Member,
        caller: Caller,
        machine: Machine,
        tasks: TaskReports,
        unreported: UnreportedTime,
        catch_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._raft = raft
        self._caller = caller
        self._machine = machine
        self._tasks = tasks
        self._unreported = unreported
        self._catch_up = catch_up
        self._term = _Term(0)

    async def run(self) -> None:
        """Returns when the node has stopped."""
        while not self._raft.is_finished():
            try:
                async with self._raft.leadership() as term:
                    if term != self._term.number:  # a retry after a failure continues the same term
                        self._term = _Term(term)
                    await self._lead()
            except LeadershipLost:
                continue
            except CANNOT_LEAD:
                return
            except RaftError as error:
                NodeLog(self._raft.node_id).debug("alarms are delayed: %s", error, extra={"term": self._term.number})
                self._tasks.failed("alarms", f"alarms, leases and timers are delayed: {error}", as_leader=True)
                await asyncio.sleep(_RETRY_DELAY_S)

    async def _lead(self) -> None:
        alarmed = self._machine.alarmed
        while True:
            alarmed.clear()
            wait = await self._send_due_reports()
            if wait == 0:
                continue
            self._tasks.succeeded("alarms")

            try:
                async with asyncio.timeout(wait):
                    await alarmed.wait()
            except TimeoutError:
                continue
            await asyncio.sleep(_MIN_POLL_INTERVAL_S)  # batch alarms that are set in quick succession

    async def _send_due_reports(self) -> float | None:
        """Returns the seconds until the parts must be checked again, or None if they have no alarms."""
        machine, term = self._machine, self._term
        deadlines: list[float] = []
        for names in machine.facts.timed[machine.interface.version] if machine.has_begun else ():
            if machine.activation.is_running:
                break  # its end sets `alarmed`
            checked_at = time.monotonic()
            delay = self._delay_of_report(names, checked_at)
            if delay is None:
                continue

            deadlines.append(checked_at + delay)
            if delay > 0:
                continue
            if not term.has_caught_up:
                # The log may have a later report than the state. The time up to that one must not count twice.
                await self._catch_up()
                self._term = _Term(term.number, has_caught_up=True)
                return 0

            await _report_quotas(self._caller, machine, names)
            await self._pass_time(names)
            term.noticed.pop(names, None)
        return max(_MIN_POLL_INTERVAL_S, min(deadlines) - time.monotonic()) if deadlines else None

    def _delay_of_report(self, names: PartPath, checked_at: float) -> float | None:
        """Returns the seconds until this part needs a report, or None if it has no alarms."""
        now = self._now(names, checked_at)
        when = _when(self._machine, names, self._term.number, now, self._term.noticed)
        if time_left(timed_at(self._machine.state, names)) is None:
            self._unreported.requested.discard(names)  # no alarm is counting down, so no member has missed any time
        if when is None:
            return None
        return 0.0 if names in self._unreported.requested else when - now

    def _now(self, names: PartPath, monotonic: float) -> float:
        part = timed_at(self._machine.state, names)
        return _reported_at(part, self._term.number) + self._unreported.since_report(names, part, monotonic)

    async def _pass_time(self, names: PartPath) -> None:
        """Advances the clock of one part. The index is read in the same turn of the event loop as the time."""
        machine, term = self._machine, self._term.number
        task = f"on_alarm:{'.'.join(names)}" if names else "on_alarm"
        read_at = time.monotonic()
        now = self._now(names, read_at)
        fires = _is_alarm_due(timed_at(machine.state, names), term, now)
        self._unreported.requested.discard(names)

        try:
            report = internal_call(machine, names, Timed.pass_time, term, now, machine.index)
            await self._caller.propose(report, DEFAULT)
        except ApplyError as error:
            # A call that was overtaken by a new version or library format was not applied, and is retried.
            if error.committed:
                text = "an alarm handler failed, and will not be retried: %s"
                NodeLog(self._raft.node_id).error(text, error, extra={"term": term})
                self._tasks.failed(task, f"its alarms are lost: {error}. Fix the handler", as_leader=True)
        else:
            if fires:  # other reports only start the countdown of new alarms
                self._tasks.succeeded(task)
        self._unreported.note_own_report(names, Report(term, now), read_at)


async def _report_quotas(caller: Caller, machine: Machine, names: PartPath) -> None:
    """Lets a part log which quotas have been reached before its alarms fire. Applying must not read them (S28)."""
    if call := timed_at(machine.state, names).__raftify_quota_report__(machine.limits.reached):
        await caller.propose(internal_call(machine, names, *call), DEFAULT)


def _reported_at(part: Timed, term: int) -> float:
    return part.alarms.told if part.alarms.term == term else 0.0


def _is_alarm_due(part: Timed, term: int, now: float) -> bool:
    left = time_left(part)
    return left is not None and _reported_at(part, term) + left <= now


def internal_call(machine: Machine, names: PartPath, method: Command[Any, Any, Any], *arguments: object) -> bytes:
    """Encodes a node's own call to the part at this path."""
    interface, data = machine.interface, signature_of(method).write(arguments, {})
    if names:
        beginning = beginning_of(interface.parts[".".join(names)].kind, interface.version, method.name)
        entry = beginning + data + Path(names).data
    else:
        entry = interface.beginning(method.name) + data
    return prefix_for(method.formats, interface.format) + entry


def _when(machine: Machine, names: PartPath, term: int, now: float, noticed: dict[PartPath, float]) -> float | None:
    """Returns when this part needs its next time report, or None if it has no alarms."""
    part = timed_at(machine.state, names)
    alarms = part.alarms
    left = time_left(part)
    is_first_report = alarms.term != term

    when = None
    if left is not None:
        # Remaining times are estimated from the last report, which may precede a long outage.
        if is_first_report and part.raft._format >= EARLY_TIME_REPORT_FORMAT:
            return now
        interval = min(max(_MIN_REPORT_INTERVAL_S, _MAX_LATE_FRACTION * left), _MAX_REPORT_INTERVAL_S)
        when = _reported_at(part, term) + min(left, interval)
    if has_fresh_alarms(part):
        delay = min(part._MAX_START_DELAY_S, alarms._MAX_START_DELAY_S, _MAX_REPORT_INTERVAL_S)
        if len(alarms.fresh) >= MAX_ALARMS_PER_COMMAND:
            delay = 0.0  # one command starts them all, so they must not accumulate
        elif alarms.fresh:
            delay = min(delay, _MAX_LATE_FRACTION * alarms.shortest)
        # The wait in earlier terms counts, so that new alarms start even if every term is short.
        counting = noticed.setdefault(names, 0.0 if is_first_report else now) + delay
        when = counting if when is None else min(when, counting)
    return when
