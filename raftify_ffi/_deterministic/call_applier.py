"""Applies the logged calls of a deterministic class, by running their commands."""

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from .._apply.faults import has_memory
from .._classes.definition.interface import Interface
from .._classes.definition.part_paths import PartMethod
from .._classes.definition.signature import Signature
from .._classes.definition.transactions import transactions_of
from .._classes.host.mistake_checks import CallChecks
from .._classes.size.estimate import COMMAND_OVERHEAD_BYTES
from .._context.moment import RESERVED_ATTRIBUTE, RUNNING
from .._errors import Refused
from .._formats import REFUSED_SUBCLASS_FORMAT
from .._machine.base import Machine
from .._util.blame import blame
from .checks.changed_rows import RowCheck, RowChecks
from .inactive_fields import Drafts, guard_fields
from .out_of_memory import explain_held_rows, raise_out_of_memory

#: The arguments of entries smaller than this are copied. Larger entries use a memoryview.
_MAX_COPY_BYTES: Final = 4096


class CallApplier:
    """Serves one machine, and holds the checks of its active version."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        #: Whether the state has fields that the active version lacks.
        self._has_inactive = False
        self._call_check = CallChecks()
        self._row_check = RowChecks()

    def enter(self, interface: Interface) -> None:
        """Called with each version and library format that the machine enters."""
        checks = self._machine.node_host.mistake_checks
        self._has_inactive = guard_fields(interface)
        self._call_check = checks.call_checks(interface)
        self._row_check = RowChecks() if checks.findings is None else RowCheck(interface, checks.findings)

    def end_checks(self) -> None:
        """Called when the node has stopped, because the checks report to it."""
        self._call_check, self._row_check = CallChecks(), RowChecks()

    def applier(self, positions: Iterator[tuple[int, int, int]], format: int) -> Callable[[bytes], bytes]:
        """Returns the function that applies the commands at these positions. Every node runs it for every command, so
        whatever cannot change within a batch is looked up here.
        """
        machine = self._machine
        if format > machine.interface.format:
            machine.raise_format(format)
        moment, state, size = machine.moment, machine.state, machine.size
        replays_until = machine.node_host.code_checks.replays_until
        dispatcher = machine.dispatcher
        name_at, signature_at = dispatcher.name_offset, dispatcher.by_prefix.get
        has_inactive = self._has_inactive
        is_shared = has_inactive or bool(machine.interface.parts)
        transactions = transactions_of(machine.interface.layout) if machine.interface.is_atomic else None
        call_check, row_check = self._call_check, self._row_check
        observes_calls = call_check.has_commands
        watches_rows = row_check.has_tables and not has_inactive  # a row does not store its inactive fields

        def apply(entry: bytes) -> bytes:
            index, term, time_us = next(positions)
            length = len(entry)
            size.written += length + COMMAND_OVERHEAD_BYTES
            # The byte at `name_at` is 0xA0 plus the length of the command's name, so the name ends at `end`. Calls from
            # Python always start with such a prefix; other clients may encode the same call differently.
            end = name_at + entry[name_at] - 0x9F if length > name_at else 0
            signature: Signature | PartMethod | None = signature_at(entry[:end])
            arguments: bytes | memoryview | msgspec.Raw
            if signature is not None:
                arguments = entry[end:] if length < _MAX_COPY_BYTES else memoryview(entry)[end:]
            else:
                signature, arguments = dispatcher.decode(entry, format)
            attributes = state.__dict__  # a command may have replaced it
            if attributes[RESERVED_ATTRIBUTE] is not moment:
                raise machine.shared_state_error()
            moment.index, moment._term, moment.now = index, term, time_us / 1e6
            moment._entry = entry
            if index <= replays_until:
                self._check_replay(signature, index)
            if is_shared:
                RUNNING.moment = moment
                if has_inactive:
                    RUNNING.drafts = Drafts(moment.version, moment._format)
            RUNNING.format = moment._format
            if watches_rows:
                command = (signature.signature if isinstance(signature, PartMethod) else signature).where
                if command not in row_check.finished:
                    RUNNING.row_log = row_check.log
            is_observed = observes_calls and signature.where not in call_check.finished
            try:
                if is_observed:
                    call_check.begin_command(signature.signature if isinstance(signature, PartMethod) else signature)
                if transactions is None:
                    answer = signature.run(state, arguments)
                else:
                    answer = transactions.run(signature.where, state, signature.run, arguments)
            except BaseException as error:
                self._command_raised(signature, arguments, error)
                raise
            finally:
                moment._entry = None
                RUNNING.format = 0
                if watches_rows:
                    RUNNING.row_log = None
                if is_shared:
                    RUNNING.moment = None
                    if has_inactive:
                        RUNNING.drafts = None
                if is_observed:
                    call_check.end()
            if watches_rows and row_check.log.uses:
                row_check.after_command(command, state)
            if moment._changed is not None:
                machine.named_changes.ran(signature)
            if (
                len(attributes) != machine.attribute_count
                and (strays := machine.remove_undeclared())
                and transactions is None
            ):
                name, kind = strays[0], type(state).__name__
                text = f"{signature.where} sets {name}, which is not declared; add `{name}: <type>` to {kind}"
                raise blame(signature.where, AttributeError(text))
            return answer

        return apply

    def _check_replay(self, signature: Signature | PartMethod, index: int) -> None:
        machine = self._machine
        for name in machine.dispatcher.fingerprint_names(signature):
            machine.node_host.code_checks.check_replay(name, index)
            machine.node_host.replay_checks.note_replayed(index)

    def _command_raised(
        self, signature: Signature | PartMethod, arguments: bytes | memoryview | msgspec.Raw, error: BaseException
    ) -> None:
        """Cleans up after an exception, which is either the command's outcome or a fault of this node."""
        machine = self._machine
        machine.remove_undeclared()
        if self._row_check.log.uses:
            self._row_check.count_run(signature.where)
        if isinstance(error, Refused):
            if machine.interface.format >= REFUSED_SUBCLASS_FORMAT:
                error._include_subclass()
            if machine.moment._changed is not None:
                machine.named_changes.ran(signature)
        if isinstance(error, MemoryError) and has_memory():
            own_signature = signature.signature if isinstance(signature, PartMethod) else signature
            raise_out_of_memory(error, own_signature, arguments, machine.interface.format, machine.work.plan)
        if isinstance(error, MemoryError) and machine.interface.is_atomic and machine.interface.layout.tables:
            explain_held_rows(error, signature.where)
