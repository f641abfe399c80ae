"""`OtherCall`: runs a call whose caller may have other fields than this node, so that no value is lost or misreported.

- The caller lacks a field of a record. If the command replaces a stored value by that field's default, it runs again with
  the stored value in the record, as if the caller had read it and sent it back.
- The node lacks a field that the call leaves at its default. The command is refused if it meets another stored value.
- The node lacks a field of the result. The call is refused if it meets a stored value that the caller would take for the
  default. The node never sends that value, because the caller's release of the method may hide it.
"""

import dataclasses
from collections.abc import Callable, Iterable
from typing import Any, cast

from msgspec import Raw

from ..._classes.definition.signature import Signature
from ..._context.moment import RUNNING
from ..._errors import OTHER_RELEASE, UNKNOWN_VALUE, Refused
from ..._model.isolation import Ended
from ..rows.row_type import RowType
from ..rows.used_records import UsedRecords
from .across_releases import NotedArguments
from .call_conversion import DroppedField, PartialRecord
from .call_notes import CallerNote
from .call_shapes import Record
from .replaced_values import Loss, ReplacedValues, UnplacedValue, UsedRow

#: Returns the rows that a command has used, in the tables and fields of the wanted types.
type UsedRows = Callable[[Callable[[RowType], bool]], Iterable[UsedRow]]


class OtherCall:
    """It takes the place of the signature's `Arguments` for reading."""

    def __init__(self, signature: Signature, data: bytes | memoryview | Raw) -> None:
        self.where = signature.where
        self._data = data
        self._codec = cast("NotedArguments", signature._arguments)
        self.keyword_only = self._codec.keyword_only
        self._signature = dataclasses.replace(signature, _arguments=cast("Any", self))
        #: The stored values for the next run. They are final once a run has tested them.
        self._kept: dict[tuple[int, str], Loss] = {}
        self._is_final = False

        # The rest is about the latest run.
        self._note = CallerNote()
        self._partial_records: list[PartialRecord] = []
        self._dropped: dict[str, DroppedField] = {}
        self._used: UsedRecords | None = None

    def run(self, state: Any, ended: Ended) -> bytes:
        """Its result may be sent only after `check_result` or `finish_command`."""
        try:
            return self._signature.run(state, self._data, ended)
        finally:
            RUNNING.used_records = None

    def read(self, data: bytes | memoryview | Raw, state: object, may_have_zones: bool = False) -> tuple[Any, ...]:
        """Also starts to observe the rows that the method decodes, or the encoder of its result."""
        arguments = self._decode_arguments(data, state)
        if self._dropped or any(map(self._note.further_fields, self._codec.result.shape.all_records)):
            self._used = RUNNING.used_records = UsedRecords()
        return arguments

    def _decode_arguments(self, data: bytes | memoryview | Raw, state: object) -> tuple[Any, ...]:
        codec = self._codec
        self._note, given = codec.split(data)
        if (arguments := codec.read_unconverted(given, self._note, state)) is not None:
            return arguments

        conversion = codec.conversion(self._note, {key: loss.data for key, loss in self._kept.items()})
        arguments = codec.read_converted(codec.convert(given, conversion), state)
        if not RUNNING.asks:
            self._partial_records, self._dropped = conversion.partial_records, conversion.dropped
        if self._partial_records:
            with_objects = codec.conversion(self._note)
            codec.convert(given, with_objects, arguments)
            for one, found in zip(self._partial_records, with_objects.partial_records, strict=True):
                one.value = found.value
        return arguments

    # ---- after a run -------------------------------------------------------------------------------------------------

    def check_result(self) -> None:
        """Raises `Refused` if the caller could see a default in place of a stored value."""
        if self._used is None:
            return

        for record in self._codec.result.shape.all_records:
            for name in self._note.further_fields(record):
                if field := self._source_of(record, name, self._used):
                    raise self._unknown_value(field, f"cannot return `{record.place_of(name)}`")

    def _source_of(self, record: Record, name: str, used: UsedRecords) -> str | None:
        """Returns a stored field from which the caller's release could give this one another value than its default."""
        is_stored = record.cls in self._codec.result.stored_classes
        for cls, names in used.needed.items():
            if name in names:
                return f"{cls.__name__}.{name}"
            if not is_stored:  # its fields may be computed from any stored one
                return f"{cls.__name__}.{min(names)}"

        # The caller's default may differ from the recorded one.
        place = record.place_of(name)
        for cls, stored in used.values_of(name):
            if cls is record.cls and place in self._note.defaults and not self._note.is_default(place, stored):
                return f"{cls.__name__}.{name}"
        return None

    def finish_command(self, used_rows: UsedRows) -> bool:
        """Returns False if the command must be undone, and run again. Raises `Refused` if it must only be undone."""
        if self._partial_records and not self._is_final and self._needs_another_run(used_rows):
            return False

        if self._used is not None:
            for row in used_rows(lambda declared: declared.has_unknown_fields):
                if row.after is not None and row.after != row.before:
                    self._used.add(row.type, row.after)
            self._check_dropped_fields(self._used)
        self.check_result()
        return True

    def _needs_another_run(self, used_rows: UsedRows) -> bool:
        replaced = ReplacedValues(self._partial_records, self._lacked_fields())
        try:
            losses = replaced.find(used_rows(lambda declared: replaced.concerns(declared.stored_type)))
        except UnplacedValue as unplaced:
            text = (
                f"{self.where} was undone, because its caller's release does not declare {unplaced.field}, and the command "
                "could lose or misplace a stored value of that field; retry it from a release that declares it"
            )
            raise Refused(text, code=OTHER_RELEASE, data={"field": unplaced.field}).of_the_library() from None

        if not self._kept:
            self._kept = losses
            return bool(losses)

        # A value that has changed nothing does not belong to that argument: the command resets the field regardless.
        self._is_final, tested = True, self._kept
        self._kept = {
            key: loss
            for key, loss in tested.items()
            if loss.is_certain or key not in losses or losses[key].count < loss.count
        }
        return len(self._kept) < len(tested)

    def _lacked_fields(self) -> set[tuple[type | None, str]]:
        lacked = {(one.record.cls, name) for one in self._partial_records for name in one.defaults}
        for record in self._codec.result.shape.all_records:
            declared = self._note.fields.get(record.place, record.fields)
            lacked.update((record.cls, name) for name in record.fields if name not in declared)
        return lacked

    def _check_dropped_fields(self, used: UsedRecords) -> None:
        """The caller may mean to reset a stored value."""
        for place, (record, name) in self._dropped.items():
            for cls, stored in used.values_of(name):
                if record.is_model and record.cls is not cls:
                    continue  # the field is unset, as in a PATCH
                if not self._note.is_default(place, stored):
                    raise self._unknown_value(f"{cls.__name__}.{name}", f"cannot store the call's value of `{place}`")

    def _unknown_value(self, field: str, problem: str) -> Refused:
        text = (
            f"{self.where} had no effect, because the node's release does not declare {field}, and so {problem}; retry it "
            "once the nodes run the caller's release"
        )
        return Refused(text, code=UNKNOWN_VALUE, data={"field": field}).of_the_library()
