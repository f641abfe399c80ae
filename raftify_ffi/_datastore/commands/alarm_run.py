"""Turns the calls that fire a datastore's alarms into entries, as part of a batch (S54, datastores).

An alarm stays set until the entry of its handler cancels it, so no failure can lose it.
"""

import time
from collections.abc import Callable
from itertools import islice
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, Protocol

from msgspec import msgpack

from ..._classes.definition.interface import ALARM_HANDLER
from ..._classes.timed import Timed
from ..._errors import OTHER_RELEASE, UNKNOWN_VALUE, Refused
from ..._formats import ALARM_ATTEMPT_FORMAT
from ..._model.prepare import FULL, WAIT, Verdict
from ..._util.backoff import Backoff
from ..state.binding import Binding
from ..state.log_entries import (
    AlarmFailure,
    AlarmStep,
    EndAttempt,
    Entry,
    PassTime,
    RetryAlarm,
    SetAlarm,
    StartAttempts,
    Turn,
    encode_entry,
)
from .alarm_calls import EndTurn, FireAlarm, OwnTurn, StartTurn, decode_alarm_call
from .draft import Draft
from .quota import BatchQuota
from .rejection import Rejection
from .size_limits import entry_too_large

#: Once the handlers of a turn have taken this long, the remaining alarms wait for the next one, behind other commands.
MAX_TURN_SECONDS: Final = 0.05
#: The range of the delay before a retry. It doubles with each failure, and starts with at least the handler's duration.
_FIRST_RETRY_SECONDS: Final = 1.0
_MAX_RETRY_SECONDS: Final = 3600.0
#: The delay if another leader may succeed at any time, or if the format cannot count the failures.
_STEADY_RETRY_SECONDS: Final = 5.0
#: A handler that has twice in a row not been seen to end counts as having run this long, because it may kill its node.
_PRESUMED_SECONDS: Final = 30.0
#: This keeps the entry of a failure within the slack that the engine allows a rewritten entry.
_MAX_FAILURE_CHARS: Final = 200
_MAX_SHOWN_NAME_CHARS: Final = 80
#: The share of an entry that a turn may need for recording its attempts, or their interruptions.
_NAMES_SHARE: Final = 1 / 2
#: A bound on what an entry needs for each interrupted alarm, besides its name.
_INTERRUPTION_BYTES: Final = 100

_NO_RESULT: Final = msgpack.encode(None)


def has_alarm_handler(cls: type[Any]) -> bool:
    return issubclass(cls, Timed) and cls.on_alarm is not Timed.on_alarm


def call_alarm_handler(state: Timed, name: str) -> None:
    """Raises `TypeError` for a handler whose body has not run, so that its alarm is kept. Behind a decorator, only the
    result shows that.
    """
    handler: Callable[[str], object] = state.on_alarm
    result = handler(name)
    if isinstance(result, CoroutineType):
        result.close()  # or Python warns that it was never awaited
    if isinstance(result, (CoroutineType, GeneratorType, AsyncGeneratorType)):
        raise TypeError(f"{type(state).__name__}.{ALARM_HANDLER} is async or a generator; make it a plain method")


def shown_name(name: str) -> str:
    return repr(name if len(name) <= _MAX_SHOWN_NAME_CHARS else name[:_MAX_SHOWN_NAME_CHARS] + "…")


class Runner(Protocol):
    """The steps of a command, which a handler takes too. `BatchRun` implements them."""

    draft: Draft
    quota: BatchQuota
    schema: bytes | None
    version: int
    max_entry_bytes: int

    def begin_call(self, where: str) -> None: ...

    def run_method(self, where: str, method: Callable[[Any, Any], bytes], argument: Any) -> tuple[Entry, int]: ...

    def judge(self, entry: Entry, growth: int) -> Verdict | None: ...

    def accept(self, data: bytes) -> bytes: ...

    def rejection(self, error: BaseException) -> Rejection: ...

    def undo(self) -> None: ...


class AlarmRun:
    """Gives the verdict on one call."""

    def __init__(self, run: Runner, binding: Binding, format: int, skipped: set[str]) -> None:
        """`skipped` collects the alarms whose attempts the batch has ended without running their handlers."""
        self._run = run
        self._skipped = skipped
        self._binding = binding
        self._alarms = binding.contents.alarms
        self._attempts = binding.contents.attempts
        self._records_attempts = format >= ALARM_ATTEMPT_FORMAT

    def report_time(self, report: PassTime) -> bytes:
        return self._log(Timed.pass_time.name, [report])

    def verdict(self, data: bytes) -> Verdict:
        match decode_alarm_call(data):
            case StartTurn(turn, max_alarms):
                return self._log("start_alarms", self._start(turn, max_alarms))
            case FireAlarm(turn, name):
                return self._fire(turn, name)
            case EndTurn(turn, durations):
                return self._log("end_alarms", self._end(turn, durations))

    def _own(self, turn: Turn) -> OwnTurn | None:
        """Returns None unless this node is taking that turn. The engine sends a former leader's calls to its successor."""
        own = self._binding.own_turn
        return own if own is not None and own.turn == turn else None

    def _is_due(self, name: str) -> bool:
        return name not in self._run.quota.changed_alarms and self._alarms._is_due(name)

    def _log(self, command: str, steps: list[AlarmStep]) -> bytes:
        """Accepts an entry that runs none of the application's code. No quota applies, or no alarm could free space."""
        run = self._run
        run.quota.add(0, [SetAlarm(one.name, one.seconds) for one in steps if isinstance(one, (SetAlarm, RetryAlarm))])
        return run.accept(encode_entry(Entry(command, _NO_RESULT, [], {}, steps, run.schema, run.version)))

    # ---- starting ----------------------------------------------------------------------------------------------------

    def _start(self, turn: Turn, max_alarms: int) -> list[AlarmStep]:
        own = self._own(turn)
        if own is None:
            return []
        own.names = self._choose(max_alarms)
        return [StartAttempts(turn, own.names)] if self._records_attempts else []

    def _choose(self, max_alarms: int) -> list[str]:
        """An interrupted alarm gets a turn of its own, so that one which kills its node stops affecting the others."""
        names: list[str] = []
        room = self._run.max_entry_bytes * _NAMES_SHARE
        for name in islice(self._attempts.waiting(self._alarms), max_alarms):
            room -= len(name.encode()) + _INTERRUPTION_BYTES
            if room < 0 or self._attempts.was_interrupted(name):
                return names or [name]
            names.append(name)
        return names

    # ---- running a handler -------------------------------------------------------------------------------------------

    def _fire(self, turn: Turn, name: str) -> Verdict:
        ending: list[AlarmStep] = [EndAttempt(name)] if self._attempts.running.get(name) == turn else []
        own = self._own(turn)
        if own is None or own.seconds >= MAX_TURN_SECONDS or not self._is_due(name):
            if ending:
                self._skipped.add(name)
            return self._log("skip_alarm", ending)

        started_at = time.monotonic()
        verdict = self._run_handler(name, ending)
        own.durations[name] = seconds = time.monotonic() - started_at
        own.seconds += seconds
        if type(verdict) is bytes:
            self._run.draft.keep()
            return verdict

        self._run.undo()
        if verdict is WAIT:
            return verdict

        own.errors[name] = text = _text_of(verdict)
        retry = self._retry(name, text, seconds, needs_other_release=_needs_other_release(verdict))
        data = self._log("retry_alarm", [retry])
        own.is_disk_short |= self._run.quota.objection(0, len(data)) is not None
        return data

    def _run_handler(self, name: str, ending: list[AlarmStep]) -> Verdict:
        run = self._run
        where = f"{type(run.draft.state).__name__}.{ALARM_HANDLER}"
        run.begin_call(f"{where}({shown_name(name)})")
        try:
            entry, growth = run.run_method(where, _call_handler, name)
            entry.command = ALARM_HANDLER
            entry.alarms += ending
            if (verdict := run.judge(entry, growth)) is None:
                raise entry_too_large(where, run.max_entry_bytes)
        except BaseException as error:
            return run.rejection(error)
        return verdict

    # ---- failures ----------------------------------------------------------------------------------------------------

    def _end(self, turn: Turn, durations: dict[str, float] | None) -> list[AlarmStep]:
        names = [name for name, one in self._attempts.running.items() if one == turn and name not in self._skipped]
        return [self._interruption(name, turn.node, durations) for name in names]

    def _interruption(self, name: str, node: int, durations: dict[str, float] | None) -> AlarmStep:
        if not self._is_due(name):
            return EndAttempt(name)

        if durations is None:
            seconds = _PRESUMED_SECONDS if self._attempts.was_interrupted(name) else 0.0
            return self._retry(name, f"node {node} was lost during the attempt", seconds, is_interruption=True)

        seconds = durations.get(name, 0.0)
        if seconds < _FIRST_RETRY_SECONDS:  # it cannot have caused the handover
            return EndAttempt(name)
        text = f"it took {seconds:.0f} s, and node {node} lost leadership"
        return self._retry(name, text, seconds, is_interruption=True)

    def _retry(
        self, name: str, text: str, seconds: float, *, is_interruption: bool = False, needs_other_release: bool = False
    ) -> AlarmStep:
        """`seconds` is for how long the handler has run."""
        if not self._records_attempts:
            return SetAlarm(name, max(_STEADY_RETRY_SECONDS, seconds))

        previous = self._attempts.failures.get(name)
        retries = 0 if previous is None else previous.count
        longest = _STEADY_RETRY_SECONDS if needs_other_release else _MAX_RETRY_SECONDS
        delay = Backoff(max(_FIRST_RETRY_SECONDS, seconds), longest, jitter=0).delay(retries)

        text = text[:_MAX_FAILURE_CHARS].encode(errors="replace").decode()
        return RetryAlarm(name, delay, AlarmFailure(retries + 1, text, is_interruption))


def _call_handler(state: Timed, name: str) -> bytes:
    state.alarms.cancel(name)
    call_alarm_handler(state, name)
    return _NO_RESULT


def _text_of(verdict: Verdict) -> str:
    if isinstance(verdict, Rejection):
        return verdict.cause.text if type(verdict.cause) is Refused else verdict.text
    return (
        "it adds data, but the state has reached its quota, or the disks are full" if verdict is FULL else str(verdict)
    )


def _needs_other_release(verdict: Verdict) -> bool:
    cause = verdict.cause if isinstance(verdict, Rejection) else None
    return type(cause) is Refused and cause.code in (OTHER_RELEASE, UNKNOWN_VALUE)
