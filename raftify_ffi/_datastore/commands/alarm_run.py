"""Runs the alarm handlers of a datastore on the leader, as part of a batch."""

import time
from collections.abc import Callable
from itertools import islice
from typing import Any, Final, Protocol

from msgspec import msgpack

from ..._classes.definition.interface import ALARM_HANDLER
from ..._classes.timed import MAX_ALARMS_PER_COMMAND, Alarms, Timed
from ..._errors import OTHER_RELEASE, UNKNOWN_VALUE, Refused
from ..._model.prepare import Verdict
from ..._tables.keys import decode_float, decode_text
from ..state.log_entries import AlarmFailure, CancelAlarm, Entry, PassTime, SetAlarm, encode_entry
from .draft import Draft
from .quota import BatchQuota
from .rejection import Rejection
from .size_limits import entry_too_large

#: A time report has the text of one failure. This keeps it within the slack that the engine allows a rewritten entry.
_MAX_FAILURE_CHARS: Final = 500
#: A bound on what an entry needs for cancelling or postponing an alarm, besides the name.
_CANCEL_BYTES: Final = 24
#: An alarm whose handler needs another release is set again with this delay. While it is due, the clock would not rest.
_ALARM_RETRY_SECONDS: Final = 5.0


def has_alarm_handler(cls: type[Any]) -> bool:
    return issubclass(cls, Timed) and cls.on_alarm is not Timed.on_alarm


class Runner(Protocol):
    """The steps of a command, which a handler takes too. `BatchRun` implements them."""

    draft: Draft
    quota: BatchQuota
    schema: bytes | None
    version: int
    max_entry_bytes: int
    ends_at: float

    def begin_call(self, where: str) -> None: ...

    def run_method(self, where: str, method: Callable[[Any, Any], bytes], argument: Any) -> tuple[Entry, int]: ...

    def judge(self, entry: Entry, growth: int) -> Verdict | None: ...

    def count(self, entry: Entry, growth: int) -> None: ...

    def accept(self, data: bytes) -> bytes: ...

    def rejection(self, error: BaseException) -> Rejection: ...

    def undo(self) -> None: ...


class AlarmRun:
    def __init__(self, run: Runner, state: Any, alarms: Alarms) -> None:
        self._run = run
        self._state = state
        self._alarms = alarms

    def report_time(self, report: PassTime) -> bytes:
        """Fires the alarms that earlier reports have made due. Only applying this one shows whether its term counts.

        The result is a handler's failure, or None. The clock reports again while an alarm is due.
        """
        entry = Entry(Timed.pass_time.name, b"", [], {}, [report], self._run.schema, self._run.version)
        room = self._run.max_entry_bytes - len(self._run.schema or b"")
        failures: list[AlarmFailure] = []
        is_first = True

        for name in self._due_alarms():
            if name in self._run.quota.changed_alarms:
                continue
            effects, growth, rejection = self._handle_alarm(name)
            size = len(encode_entry(effects)) + len(name.encode()) + _CANCEL_BYTES
            if size > room and not is_first:
                if rejection is None:
                    self._run.undo()
                break

            room, is_first = room - size, False
            is_postponed = _needs_other_release(rejection)
            ending = SetAlarm(name, _ALARM_RETRY_SECONDS) if is_postponed else CancelAlarm(name)
            entry.alarms += [ending, *effects.alarms]
            entry.tables += effects.tables
            entry.fields |= effects.fields
            entry.jobs += effects.jobs
            self._run.quota.add(0, [ending])
            if rejection is None:
                self._run.count(effects, growth)
                self._run.draft.keep()
            else:
                text = str(rejection.cause) if is_postponed else rejection.text
                failures.append(AlarmFailure(text[:_MAX_FAILURE_CHARS].encode(errors="replace").decode(), is_postponed))
            if time.monotonic() > self._run.ends_at:
                break

        failure = min(failures, key=lambda one: one.is_postponed, default=None)  # a lost alarm matters more
        entry.result = msgpack.encode(failure)
        return self._run.accept(encode_entry(entry))

    def _due_alarms(self) -> list[str]:
        alarms = self._alarms
        if not has_alarm_handler(type(self._state)):
            return []
        keys = (key for key, _ in islice(alarms._due.scan(), MAX_ALARMS_PER_COMMAND))
        return [decode_text(key[8:]) for key in keys if decode_float(key) <= alarms.passed]

    def _handle_alarm(self, name: str) -> tuple[Entry, int, Rejection | None]:
        """Runs the handler, and returns its changes and their growth. If it fails, it is undone, and the entry has no changes."""
        where = f"{type(self._state).__name__}.{ALARM_HANDLER}"
        self._run.begin_call(where)
        try:
            effects, growth = self._run.run_method(where, _call_handler, name)
            if len(encode_entry(effects)) + len(name.encode()) > self._run.max_entry_bytes:
                raise entry_too_large(where, self._run.max_entry_bytes)
        except BaseException as error:
            rejection = self._run.rejection(error)
        else:
            return effects, growth, None

        self._run.undo()
        return Entry("", b"", [], {}, []), 0, rejection


def _call_handler(state: Timed, name: str) -> bytes:
    state.on_alarm(name)
    return b""


def _needs_other_release(rejection: Rejection | None) -> bool:
    cause = None if rejection is None else rejection.cause
    return type(cause) is Refused and cause.code in (OTHER_RELEASE, UNKNOWN_VALUE)
