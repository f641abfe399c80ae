"""Runs the commands of one batch on the leader, and turns each into an entry or a rejection (S54, datastores).

The commands write to one draft, so each sees the changes of the earlier ones. The draft is dropped before any other code
runs. The engine prepares no further batch until this one is applied or discarded (S27, prepare step).
"""

import math
import time
import traceback
from collections.abc import Callable
from itertools import islice
from typing import Any, Final

from msgspec import msgpack

from ..._apply.host_faults import is_from_signal_handler
from ..._apply.replies import text_of
from ..._classes.definition.interface import ALARM_HANDLER
from ..._classes.definition.signature import Signature, wrong_call
from ..._classes.timed import MAX_ALARMS_PER_COMMAND, Timed
from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment
from ..._errors import OTHER_RELEASE, UNKNOWN_VALUE, QuotaExceeded, Refused
from ..._formats import ADMIN_PREFIX
from ..._machine.dispatch import Dispatcher
from ..._machine.large_calls import checked_growth
from ..._machine.view import MachineView
from ..._model.prepare import WAIT, PrepareBatch, Verdict
from ..._tables.keys import decode_float, decode_text
from ..admin.repair_run import repair_too_large, run_repair
from ..state.binding import ALARMS, Binding
from ..state.log_entries import AlarmFailure, CancelAlarm, Entry, PassTime, SetAlarm, encode_entry
from .quota import BatchQuota
from .size_limits import entry_too_large
from .transactions import datastore_transactions

#: The remaining commands wait for the next batch once this one has taken this long, or has this many bytes of entries.
MAX_BATCH_SECONDS: Final = 0.02
_MAX_BATCH_BYTES: Final = 4 << 20
#: A time report has the text of one failure. This keeps it within the slack that the engine allows a rewritten entry.
_MAX_FAILURE_CHARS: Final = 500
#: A bound on what an entry needs for cancelling or postponing an alarm, besides the name.
_CANCEL_BYTES: Final = 24
#: An alarm whose handler needs another release is set again with this delay. While it is due, the clock would not rest.
_ALARM_RETRY_SECONDS: Final = 5.0
#: A table counts for less than this many times the bytes that its rows take in an entry.
_MAX_TABLE_OVERHEAD: Final = 3

_PASS_TIME: Final = Timed.pass_time.function
_REPAIR: Final = "raftify_cli table"


class Rejection(Refused):
    """The verdict on a command that has raised. Sending it runs none of the application's code."""

    def __init__(self, text: str, cause: BaseException) -> None:
        super().__init__(text)
        self.cause = cause

    def to_text(self) -> str:
        return self.text


def has_alarm_handler(cls: type[Any]) -> bool:
    return issubclass(cls, Timed) and cls.on_alarm is not Timed.on_alarm


class BatchRun:
    """`last_index` must not be above the log's last index. `schema` is the extension that the first entry carries."""

    def __init__(
        self,
        machine: MachineView,
        binding: Binding,
        dispatcher: Dispatcher,
        batch: PrepareBatch,
        last_index: int,
        schema: bytes | None,
    ) -> None:
        self._machine = machine
        self._binding = binding
        self._dispatcher = dispatcher
        self._batch = batch
        self._last_index = last_index
        self._schema = schema

        self._state = machine.state
        self._moment: Moment = vars(machine.state)[RESERVED_ATTRIBUTE]
        self._layout = machine.interface.layout
        transactions = datastore_transactions(type(machine.state).__name__, self._layout)
        self._draft = binding.new_draft(machine.state, transactions.check_fields, machine.work.command_memory)
        self._version = machine.interface.version
        self._max_entry_bytes = machine.node_host.max_proposal_size
        self._quota = BatchQuota(machine, binding.contents.alarms, batch)
        self._max_batch_bytes = min(_MAX_BATCH_BYTES, self._quota.max_batch_bytes)

        self._ends_at = time.monotonic() + MAX_BATCH_SECONDS
        self._entry_bytes = 0
        #: The position of the running call in the batch.
        self._position = 0
        #: The encoded fields as the accepted commands have left them.
        self._fields = binding.encoded_fields()

    def run(self) -> list[Verdict]:
        """An exception means that the node must stop."""
        moment, batch = self._moment, self._batch
        committed = moment.index, moment.now
        verdicts: list[Verdict] = []
        moment.now = batch.time
        try:
            for self._position, (call, _) in enumerate(batch.proposals):
                moment.index, moment._entry, moment._random = self._last_index + 1, call, None
                verdicts.append(self._verdict(call))
                if self._entry_bytes >= self._max_batch_bytes or time.monotonic() > self._ends_at:
                    break
        finally:
            moment._entry = None
            moment.index, moment.now = committed
            self._draft.close()

        if waiting := len(batch.proposals) - len(verdicts):
            batch.wake()
        return verdicts + [WAIT] * waiting

    # ---- commands ----------------------------------------------------------------------------------------------------

    def _verdict(self, call: bytes) -> Verdict:
        if len(call) >= self._machine.judged_command_size:
            try:
                checked_growth(self._machine, call)
            except (Refused, QuotaExceeded) as error:
                return error.with_traceback(None)  # its frames would keep the batch in a reference cycle

        verdict: Verdict | PassTime
        try:
            # The engine checks the role only for the first bytes.
            verdict = self._run_repair(call) if call.startswith(ADMIN_PREFIX) else self._run_command(call)
        except BaseException as error:  # even `SystemExit`, because a retry would stop the next leader too
            verdict = self._rejection(error)

        if type(verdict) is bytes:
            self._draft.keep()
        elif isinstance(verdict, PassTime):
            return self._report_time(verdict)
        else:
            self._undo()
        return verdict

    def _undo(self) -> None:
        try:
            self._draft.undo()
        except MemoryError:
            self._ends_at = -math.inf  # the next batch has a new draft

    def _run_command(self, call: bytes) -> Verdict | PassTime:
        signature, arguments = self._command_of(call)
        if signature.function is _PASS_TIME:
            return PassTime(*signature.peek(arguments))

        self._batch.begin_call(self._position, signature.where)
        entry, growth = self._run(signature.where, signature.run, arguments)
        entry.command = self._binding.command_names[signature.function]
        if (verdict := self._judge(entry, growth)) is None:
            raise entry_too_large(signature.where, self._max_entry_bytes)
        return verdict

    def _run_repair(self, call: bytes) -> Verdict:
        self._batch.begin_call(self._position, _REPAIR)
        self._draft.begin(_REPAIR)
        entry, growth = run_repair(call, self._machine.interface.name, self._binding, self._fields, self._draft)
        entry.version = self._version
        if (verdict := self._judge(entry, growth)) is None:
            raise repair_too_large(self._max_entry_bytes)
        return verdict

    def _judge(self, entry: Entry, growth: int) -> Verdict | None:
        """Accepts the entry if it fits into the quota. Returns None if it is too large."""
        entry.schema = self._schema
        if len(entry.result) > self._max_entry_bytes or len(data := encode_entry(entry)) > self._max_entry_bytes:
            return None
        if (objection := self._quota.objection(growth, len(data))) is not None:
            return objection
        self._count(entry, growth)
        return self._accept(data)

    def _command_of(self, call: bytes) -> tuple[Signature, Any]:
        """Returns the command that a call names, and its encoded arguments."""
        dispatcher, name_at = self._dispatcher, self._dispatcher.name_offset
        end = name_at + call[name_at] - 0x9F if len(call) > name_at else 0  # as in `CallApplier`
        signature: Any = dispatcher.by_prefix.get(call[:end])
        arguments: Any = memoryview(call)[end:]
        if signature is None:
            signature, arguments = dispatcher.decode(call, self._batch.format)

        if self._layout.marks_alarm_handler and self._binding.command_names[signature.function] == ALARM_HANDLER:
            raise wrong_call(f"{signature.where} handles alarms, and cannot be called")
        return signature, arguments

    def _run(self, where: str, method: Callable[[Any, Any], bytes], argument: Any) -> tuple[Entry, int]:
        """Runs a method in the draft, and returns its entry and the state's growth. It must then be kept or undone."""
        draft = self._draft
        RUNNING.moment = self._moment
        try:
            entry = Entry("", draft.run(where, method, argument), [], {}, [], None, self._version)
        finally:
            RUNNING.moment = None

        growth = 0.0
        for rows in draft.tables.values():
            if rows.field is None:
                continue
            if rows.cleared is not None and rows.size > _MAX_TABLE_OVERHEAD * self._max_entry_bytes:
                raise entry_too_large(where, self._max_entry_bytes)
            if (change := rows.change()) is not None:
                entry.tables.append(change)
                growth += rows.growth()

        if draft.has_assigned_fields:
            growth += self._add_fields(entry)
        if draft.alarms:
            entry.alarms += draft.alarms
            growth += self._quota.growth_of_alarms(draft.alarms)
        return entry, math.ceil(growth)

    def _add_fields(self, entry: Entry) -> int:
        draft = self._draft
        if ALARMS in self._layout.parts and draft.attributes[ALARMS] is not draft.fields[ALARMS]:
            raise TypeError(f"{draft.where} was undone, because it replaces the alarms; cancel each of them instead")

        growth = 0
        for name, declared in self._binding.field_types.items():
            if draft.attributes[name] is not draft.fields[name]:
                entry.fields[name] = draft.encode_field(name, declared, self._fields[name])
                growth += len(entry.fields[name]) - len(self._fields[name])
        return growth

    def _count(self, entry: Entry, growth: int) -> None:
        """Called for the changes of each accepted command or handler."""
        self._quota.add(growth, self._draft.alarms)
        if entry.fields:
            self._fields |= entry.fields

    def _accept(self, data: bytes) -> bytes:
        self._last_index += 1
        self._entry_bytes += len(data)
        self._schema = None
        return data

    def _rejection(self, error: BaseException) -> Rejection:
        if _interrupts_node(error):
            raise error
        traceback.clear_frames(error.__traceback__)  # they may hold what has used up the memory

        try:
            if isinstance(error, Refused):
                error._include_subclass()
                return Rejection(error.to_text(), error)
            self._machine.node_host.report_command_error(error)
            return Rejection(text_of(error), error)
        except BaseException as other:  # the application's `__str__` may raise anything
            if _interrupts_node(other):
                raise
            return Rejection(f"{type(error).__qualname__}: (str() failed on this exception)", error)

    # ---- alarms ------------------------------------------------------------------------------------------------------

    def _report_time(self, report: PassTime) -> bytes:
        """Fires the alarms that earlier reports have made due. Only applying this one shows whether its term counts.

        The result is a handler's failure, or None. The clock reports again while an alarm is due.
        """
        entry = Entry(_PASS_TIME.__name__, b"", [], {}, [report], self._schema, self._version)
        room = self._max_entry_bytes - len(self._schema or b"")
        failures: list[AlarmFailure] = []
        is_first = True

        for name in self._due_alarms():
            if name in self._quota.changed_alarms:
                continue
            effects, growth, rejection = self._handle_alarm(name)
            size = len(encode_entry(effects)) + len(name.encode()) + _CANCEL_BYTES
            if size > room and not is_first:
                if rejection is None:
                    self._undo()
                break

            room, is_first = room - size, False
            is_postponed = _needs_other_release(rejection)
            ending = SetAlarm(name, _ALARM_RETRY_SECONDS) if is_postponed else CancelAlarm(name)
            entry.alarms += [ending, *effects.alarms]
            entry.tables += effects.tables
            entry.fields |= effects.fields
            self._quota.add(0, [ending])
            if rejection is None:
                self._count(effects, growth)
                self._draft.keep()
            else:
                text = str(rejection.cause) if is_postponed else rejection.text
                failures.append(AlarmFailure(text[:_MAX_FAILURE_CHARS].encode(errors="replace").decode(), is_postponed))
            if time.monotonic() > self._ends_at:
                break

        failure = min(failures, key=lambda one: one.is_postponed, default=None)  # a lost alarm matters more
        entry.result = msgpack.encode(failure)
        return self._accept(encode_entry(entry))

    def _due_alarms(self) -> list[str]:
        alarms = self._binding.contents.alarms
        if not has_alarm_handler(type(self._state)):
            return []
        keys = (key for key, _ in islice(alarms._due.scan(), MAX_ALARMS_PER_COMMAND))
        return [decode_text(key[8:]) for key in keys if decode_float(key) <= alarms.passed]

    def _handle_alarm(self, name: str) -> tuple[Entry, int, Rejection | None]:
        """Runs the handler, and returns its changes and their growth. If it fails, it is undone, and the entry has no changes."""
        where = f"{type(self._state).__name__}.{ALARM_HANDLER}"
        self._batch.begin_call(self._position, where)
        try:
            effects, growth = self._run(where, _call_handler, name)
            if len(encode_entry(effects)) + len(name.encode()) > self._max_entry_bytes:
                raise entry_too_large(where, self._max_entry_bytes)
        except BaseException as error:
            rejection = self._rejection(error)
        else:
            return effects, growth, None

        self._undo()
        return Entry("", b"", [], {}, []), 0, rejection


def _call_handler(state: Timed, name: str) -> bytes:
    state.on_alarm(name)
    return b""


def _needs_other_release(rejection: Rejection | None) -> bool:
    cause = None if rejection is None else rejection.cause
    return type(cause) is Refused and cause.code in (OTHER_RELEASE, UNKNOWN_VALUE)


def _interrupts_node(error: BaseException) -> bool:
    """Whether the exception is meant for the program, and has only happened to arrive during a command."""
    return isinstance(error, KeyboardInterrupt) or is_from_signal_handler(error)
