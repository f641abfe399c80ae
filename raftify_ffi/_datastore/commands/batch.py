"""Runs the commands of one batch on the leader, and turns each into an entry or a rejection (S54, datastores).

The commands write to one draft, so each sees the changes of the earlier ones. The draft is dropped before any other code
runs. The engine prepares no further batch until this one is applied or discarded (S27, prepare step).
"""

import math
import time
import traceback
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Any, Final

from ..._apply.host_faults import is_from_signal_handler
from ..._apply.replies import text_of
from ..._classes.definition.interface import ALARM_HANDLER
from ..._classes.definition.signature import OtherCaller, Signature, wrong_call
from ..._classes.timed import Timed
from ..._classes.versions.copied_refusals import as_newest_refusal
from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment
from ..._errors import OLDER_RELEASE, OTHER_RELEASE, QuotaExceeded, Refused
from ..._formats import ADMIN_PREFIX, HOSTED_KIT_FORMAT
from ..._machine.large_calls import checked_growth
from ..._machine.view import MachineView
from ..._model.prepare import WAIT, PrepareBatch, Reply, Verdict
from ..admin.repair_run import repair_too_large, run_repair
from ..calls.other_call import OtherCall
from ..calls.replaced_values import UsedRow
from ..kit.interface import KitBatch
from ..kit.routing import is_kit_command, needs_newer_format
from ..kit.slot import KitSlot
from ..rows.row_type import RowType
from ..state.binding import ALARMS, Binding
from ..state.log_entries import Entry, PassTime, encode_entry
from .alarm_calls import ALARM_PREFIX
from .alarm_run import AlarmRun
from .quota import BatchQuota
from .rejection import Rejection
from .size_limits import entry_too_large
from .transactions import datastore_transactions

#: The remaining commands wait for the next batch once this one has taken this long, or has this many bytes of entries.
MAX_BATCH_SECONDS: Final = 0.02
_MAX_BATCH_BYTES: Final = 4 << 20
#: A table counts for less than this many times the bytes that its rows take in an entry.
_MAX_TABLE_OVERHEAD: Final = 3

_PASS_TIME: Final = Timed.pass_time.function
_REPAIR: Final = "raftify_cli table"


class BatchRun:
    """`last_index` must not be above the log's last index. `schema` is the extension that the first entry carries."""

    def __init__(
        self,
        machine: MachineView,
        binding: Binding,
        kit: KitSlot,
        batch: PrepareBatch,
        last_index: int,
        schema: bytes | None,
    ) -> None:
        self._machine = machine
        self._binding = binding
        self._dispatcher = machine.dispatcher
        self._kit = kit
        self._batch = batch
        self._last_index = last_index
        self.schema = schema

        self._state = machine.state
        self._moment: Moment = vars(machine.state)[RESERVED_ATTRIBUTE]
        self._layout = machine.interface.layout
        transactions = datastore_transactions(type(machine.state).__name__, self._layout)
        self.draft = binding.new_draft(machine.state, transactions.check_fields, machine.work.command_memory)
        self.version = machine.interface.version
        self.max_entry_bytes = machine.node_host.max_proposal_size
        self.quota = BatchQuota(machine, binding.contents.alarms, batch)
        self._max_batch_bytes = min(_MAX_BATCH_BYTES, self.quota.max_batch_bytes)

        self.ends_at = time.monotonic() + MAX_BATCH_SECONDS
        self._entry_bytes = 0
        #: The position of the running call in the batch.
        self._position = 0
        self._skipped_alarms: set[str] = set()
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
                if self._entry_bytes >= self._max_batch_bytes or time.monotonic() > self.ends_at:
                    break
        finally:
            moment._entry = None
            moment.index, moment.now = committed
            self.draft.close()

        if waiting := len(batch.proposals) - len(verdicts):
            batch.wake()
        return verdicts + [WAIT] * waiting

    # ---- commands ----------------------------------------------------------------------------------------------------

    def _verdict(self, call: bytes) -> Verdict:
        if call.startswith(ALARM_PREFIX):
            return self._alarm_run().verdict(call)
        if is_kit_command(call):
            return self._judge_kit_call(call)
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
            verdict = self.rejection(error)

        if type(verdict) is bytes:
            self.draft.keep()
        elif isinstance(verdict, PassTime):
            return self._alarm_run().report_time(verdict)
        else:
            self.undo()
        return verdict

    def _alarm_run(self) -> AlarmRun:
        return AlarmRun(self, self._binding, self._batch.format, self._skipped_alarms)

    def begin_call(self, where: str) -> None:
        self._batch.begin_call(self._position, where)

    def undo(self) -> None:
        try:
            self.draft.undo()
        except MemoryError:
            self.ends_at = -math.inf  # the next batch has a new draft

    def _run_command(self, call: bytes) -> Verdict | PassTime:
        signature, arguments = self._command_of(call)
        if signature.function is _PASS_TIME:
            return PassTime(*signature.peek(arguments))

        self.begin_call(signature.where)
        try:
            ran = self.run_method(signature.where, signature.run, arguments)
        except OtherCaller:
            ran = None
        entry, growth = ran or self._run_other_call(OtherCall(signature, arguments))
        entry.command = self._binding.command_names[signature.function]
        if (verdict := self.judge(entry, growth)) is None:
            raise entry_too_large(signature.where, self.max_entry_bytes)
        return verdict

    def _run_other_call(self, call: OtherCall) -> tuple[Entry, int]:
        while True:
            self.undo()
            entry, growth = self.run_method(call.where, call.run, None)
            if call.finish_command(partial(self._used_rows, entry)):
                return entry, growth

    def _used_rows(self, entry: Entry, is_wanted: Callable[[RowType], bool]) -> Iterator[UsedRow]:
        """An assigned field counts as a row."""
        for rows in self.draft.tables.values():
            if rows.field is not None and is_wanted(rows.declared):
                yield from (UsedRow(rows.declared.stored_type, *one) for one in rows.used_rows())
        for name, data in entry.fields.items():
            if is_wanted(declared := self._binding.field_types[name]):
                yield UsedRow(declared.stored_type, self._fields[name], data, self.draft.attributes[name])

    def _run_repair(self, call: bytes) -> Verdict:
        self.begin_call(_REPAIR)
        self.draft.begin(_REPAIR)
        outcome = run_repair(call, self._machine, self._binding, self._fields, self.draft)
        if isinstance(outcome, Reply):
            return outcome

        entry, growth = outcome
        entry.version = self.version
        if entry.tables:
            self.ends_at = -math.inf  # the draft lacks these rows, so the next command must wait until they are applied
        if (verdict := self.judge(entry, growth + self.quota.growth_of_alarms(self.draft.alarms))) is None:
            raise repair_too_large(self.max_entry_bytes)
        return verdict

    def judge(self, entry: Entry, growth: int) -> Verdict | None:
        """Accepts the entry if it fits into the quota. Returns None if it is too large."""
        entry.schema = self.schema
        if len(entry.result) > self.max_entry_bytes or len(data := encode_entry(entry)) > self.max_entry_bytes:
            return None
        if (objection := self.quota.objection(growth, len(data))) is not None:
            return WAIT if growth > 0 and self._kit.used and self._kit_batch.make_room(growth) else objection
        if entry.jobs and (objection := self._kit_batch.admit_jobs(self.draft.jobs)) is not None:
            return objection
        self.count(entry, growth)
        return self.accept(data)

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

    def run_method(self, where: str, method: Callable[[Any, Any], bytes], argument: Any) -> tuple[Entry, int]:
        """Runs a method in the draft, and returns its entry and the state's growth. It must then be kept or undone."""
        draft = self.draft
        RUNNING.moment = self._moment
        try:
            entry = Entry("", draft.run(where, method, argument), [], {}, [], None, self.version)
        finally:
            RUNNING.moment = None

        growth = 0.0
        for rows in draft.tables.values():
            if rows.field is None:
                continue
            if rows.cleared is not None and rows.size > _MAX_TABLE_OVERHEAD * self.max_entry_bytes:
                raise entry_too_large(where, self.max_entry_bytes)
            if (change := rows.change()) is not None:
                entry.tables.append(change)
                growth += rows.growth()

        if draft.has_assigned_fields:
            growth += self._add_fields(entry)
        if draft.alarms:
            entry.alarms += draft.alarms
            growth += self.quota.growth_of_alarms(draft.alarms)
        if draft.jobs:
            growth += self._add_jobs(entry)
        return entry, math.ceil(growth)

    def _add_jobs(self, entry: Entry) -> int:
        jobs = self.draft.jobs
        if self._batch.format < HOSTED_KIT_FORMAT:
            raise needs_newer_format(f"{self.draft.where} was undone, because its jobs need", OTHER_RELEASE)
        for name, text in self._binding.unusable_outboxes.items():
            if any(job.outbox == name for job in jobs):
                raise Refused(text, code=OTHER_RELEASE)

        entry.jobs = tuple(job.call for job in jobs)
        return sum(job.growth for job in jobs)

    def _add_fields(self, entry: Entry) -> int:
        draft = self.draft
        if ALARMS in self._layout.parts and draft.attributes[ALARMS] is not draft.fields[ALARMS]:
            raise TypeError(f"{draft.where} was undone, because it replaces the alarms; cancel each of them instead")

        growth = 0
        for name, declared in self._binding.field_types.items():
            if draft.attributes[declared.field] is not draft.fields[declared.field]:
                entry.fields[name] = draft.encode_field(declared.field, declared, self._fields[name])
                growth += len(entry.fields[name]) - len(self._fields[name])
        return growth

    def count(self, entry: Entry, growth: int) -> None:
        """Called for the changes of each accepted command or handler."""
        self.quota.add(growth, self.draft.alarms)
        if entry.fields:
            self._fields |= entry.fields

    def accept(self, data: bytes) -> bytes:
        self._last_index += 1
        self._entry_bytes += len(data)
        self.schema = None
        return data

    def rejection(self, error: BaseException) -> Rejection:
        if _interrupts_node(error):
            raise error
        traceback.clear_frames(error.__traceback__)  # they may hold what has used up the memory

        try:
            if isinstance(error, Refused):
                error = as_newest_refusal(error, self._machine.interfaces[max(self._machine.interfaces)].cls)
                error._include_subclass()
                return Rejection(error.to_text(), error)
            self._machine.node_host.report_command_error(error)
            return Rejection(text_of(error), error)
        except BaseException as other:  # the application's `__str__` may raise anything
            if _interrupts_node(other):
                raise
            return Rejection(f"{type(error).__qualname__}: (str() failed on this exception)", error)

    # ---- the kit -----------------------------------------------------------------------------------------------------

    @cached_property
    def _kit_batch(self) -> KitBatch:
        return self._kit.load().judge_batch(self._batch)

    def _judge_kit_call(self, call: bytes) -> Verdict:
        """Every node runs it, so it is logged as it is."""
        if self._batch.format < HOSTED_KIT_FORMAT:
            return needs_newer_format("a datastore serves the kit only in", OLDER_RELEASE)

        self.begin_call("a call of the kit")
        verdict, growth = self._kit_batch.judge_call(call, self.quota.growth)
        if verdict is call:
            self.quota.add(growth, ())
            self._last_index += 1
        return verdict


def _interrupts_node(error: BaseException) -> bool:
    """Whether the exception is meant for the program, and has only happened to arrive during a command."""
    return isinstance(error, KeyboardInterrupt) or is_from_signal_handler(error)
