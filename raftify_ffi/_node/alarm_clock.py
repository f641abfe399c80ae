"""The leader's time reports, which advance the clock of each part that sets alarms (`_replicated/timed.py`)."""

from __future__ import annotations

import asyncio
import time
from typing import Any, Final

from .._calls.caller import Caller
from .._calls.calls import Path, beginning_of
from .._errors import ApplyError, LeadershipLost, RaftError
from .._ffi.logs import NodeLog
from .._ffi.timeouts import DEFAULT
from .._model.task_reports import TaskReports
from .._replicated.api.classes import Command, signature_of
from .._replicated.api.nodes import Machine
from .._replicated.api.parts import MAX_ALARMS_PER_COMMAND, Timed, timed_at
from .._replicated.formats import EARLY_TIME_REPORT_FORMAT, prefix_for
from .._util.cancel_scope import within_seconds
from .leadership import CANNOT_LEAD, Member

#: The minimum interval between two checks of the alarms, in seconds.
_MIN_POLL_INTERVAL_S: Final = 0.01
#: The fraction of its delay by which an alarm may be late, because the delay starts at the next report.
_MAX_LATE_FRACTION: Final = 0.1
#: The maximum interval between reports while alarms are set, in seconds, unless a tenth of the time to the next alarm
#: is longer. A new leader does not know how much time has passed since the last report.
_MAX_REPORT_INTERVAL_S: Final = 10.0
#: The retry delay after a failure, in seconds.
_RETRY_DELAY_S: Final = 1.0


async def keep_time(raft: Member, caller: Caller, machine: Machine, tasks: TaskReports) -> None:
    """Fires alarms while this node is the leader. Returns when the node has stopped."""
    if not any(machine.timed.values()):
        return
    begun, begun_in = 0.0, 0
    noticed: dict[tuple[str, ...], float] = {}
    while not raft.is_finished():
        try:
            async with raft.leadership() as term:
                if term != begun_in:  # a retry after a failure continues the same term
                    begun, begun_in = time.monotonic(), term
                    noticed.clear()
                await _lead(raft.node_id, caller, machine, tasks, term, begun, noticed)
        except LeadershipLost:
            continue
        except CANNOT_LEAD:
            return
        except RaftError as error:
            NodeLog(raft.node_id).debug("alarms are delayed: %s", error, extra={"term": begun_in})
            tasks.failed("alarms", f"alarms, leases and timers are delayed: {error}", as_leader=True)
            await asyncio.sleep(_RETRY_DELAY_S)


async def _lead(
    node_id: int,
    caller: Caller,
    machine: Machine,
    tasks: TaskReports,
    term: int,
    begun: float,
    noticed: dict[tuple[str, ...], float],
) -> None:
    """Reports the time to each part when its next alarm is due. All times are in seconds since `begun`.

    `noticed` has, for each part, when this leader first noticed alarms that are not counting down yet. It outlasts a failed
    report, so that the report is still due at the retry.
    """
    while True:
        machine.alarmed.clear()
        looks: list[float] = []
        for names in machine.timed[machine.interface.version] if machine.has_begun else ():
            if machine.activation.is_running:
                break  # its end sets `alarmed`
            now = time.monotonic() - begun
            when = _when(machine, names, term, now, noticed)
            if when is not None and when <= now:
                await _report_quotas(caller, machine, names)
                await _pass_time(node_id, caller, machine, tasks, names, term, time.monotonic() - begun)
                noticed.pop(names, None)
            if when is not None:
                looks.append(when)
        tasks.succeeded("alarms")
        wait = max(_MIN_POLL_INTERVAL_S, min(looks) - (time.monotonic() - begun)) if looks else None
        try:
            await within_seconds(wait, machine.alarmed.wait())
        except asyncio.TimeoutError:
            continue
        await asyncio.sleep(_MIN_POLL_INTERVAL_S)  # batch alarms that are set in quick succession


async def _report_quotas(caller: Caller, machine: Machine, names: tuple[str, ...]) -> None:
    """Lets a part log which quotas have been reached before its alarms fire. Applying must not read them (S28)."""
    if call := timed_at(machine.state, names).__raftify_quota_report__(machine.limits.reached):
        await caller.propose(internal_call(machine, names, *call), DEFAULT)


async def _pass_time(
    node_id: int, caller: Caller, machine: Machine, tasks: TaskReports, names: tuple[str, ...], term: int, now: float
) -> None:
    """Advances the clock of one part. The index is read in the same turn of the event loop as `now`."""
    task = f"on_alarm:{'.'.join(names)}" if names else "on_alarm"
    fires = _is_alarm_due(timed_at(machine.state, names), term, now)
    try:
        await caller.propose(internal_call(machine, names, Timed.pass_time, term, now, machine.index), DEFAULT)
    except ApplyError as error:
        # A call that was overtaken by a new version or library format was not applied, and is retried.
        if error.committed:
            NodeLog(node_id).error("an alarm handler failed, and will not be retried: %s", error, extra={"term": term})
            tasks.failed(task, f"its alarms are lost: {error}. Fix the handler", as_leader=True)
    else:
        if fires:  # other reports only start the countdown of new alarms
            tasks.succeeded(task)


def _time_left(part: Timed) -> float | None:
    """Returns the seconds from the last report until the part's next alarm, or None if none is counting down."""
    own = part._own_alarms()
    times = (part.alarms.next(), None if own is None else own.next())
    return min((left for left in times if left is not None), default=None)


def _is_alarm_due(part: Timed, term: int, now: float) -> bool:
    left = _time_left(part)
    reported_at = part.alarms.told if part.alarms.term == term else 0.0
    return left is not None and reported_at + left <= now


def internal_call(
    machine: Machine, names: tuple[str, ...], method: Command[Any, Any, Any], *arguments: object
) -> bytes:
    """Encodes a node's own call to the part at this path."""
    interface, data = machine.interface, signature_of(method).write(arguments, {})
    if names:
        beginning = beginning_of(interface.parts[".".join(names)].kind, interface.version, method.name)
        entry = beginning + data + Path(names).data
    else:
        entry = interface.beginning(method.name) + data
    return prefix_for(method.formats, interface.format) + entry


def _when(
    machine: Machine, names: tuple[str, ...], term: int, now: float, noticed: dict[tuple[str, ...], float]
) -> float | None:
    """Returns when this part needs its next time report, or None if it has no alarms."""
    part = timed_at(machine.state, names)
    alarms, own = part.alarms, part._own_alarms()
    left = _time_left(part)
    when = None
    if left is not None:
        # From format 2 on, remaining times are estimated from the last report, which may precede a long outage.
        if alarms.term != term and part.raft._format >= EARLY_TIME_REPORT_FORMAT:
            return now
        told = alarms.told if alarms.term == term else 0.0
        when = told + min(left, max(_MAX_REPORT_INTERVAL_S, _MAX_LATE_FRACTION * left))
    if alarms.fresh or (own is not None and own.fresh):
        delay = part._MAX_START_DELAY_S
        if len(alarms.fresh) >= MAX_ALARMS_PER_COMMAND:
            delay = 0.0  # one command starts them all, so they must not accumulate
        elif alarms.fresh:
            delay = min(delay, _MAX_LATE_FRACTION * alarms.shortest)
        counting = noticed.setdefault(names, now) + delay
        when = counting if when is None else min(when, counting)
    return when
