"""`OtherCall`: runs a call whose caller may have other fields than this node, so that no value is lost or misreported.

- The caller lacks a field of a record. If the command replaces a stored value by that field's default, it runs again with
  the stored value in the record, as if the caller had read it and sent it back.
- The node lacks a field that the call leaves at its default. The command is refused if it meets another stored value.
- The node lacks a field of the result. It adds the stored value, or refuses the call if it cannot tell which that is.
"""

import dataclasses
from collections.abc import Callable, Iterable
from typing import Any, cast

from msgspec import Raw

from ..._classes.definition.signature import Signature
from ..._classes.definition.zoned_calls import unmarked
from ..._context.moment import RUNNING
from ..._errors import OTHER_RELEASE, UNKNOWN_VALUE, Refused
from ..._model.isolation import Ended
from ..._tables.typed import Table
from ..rows.row_type import RowType
from ..rows.used_records import UsedRecords
from .across_releases import NotedArguments
from .call_conversion import DroppedField, PartialRecord
from .call_notes import CallerNote
from .replaced_values import Loss, ReplacedValues, UnplacedValue, UsedRow
from .result_completion import HiddenValue, ResultCompletion

#: Returns the rows that a command has used, in the tables and fields of the wanted types.
type UsedRows = Callable[[Callable[[RowType], bool]], Iterable[UsedRow]]


class OtherCall:
    """It takes the place of the signature's `Arguments` for reading."""

    def __init__(self, signature: Signature, data: bytes | memoryview | Raw) -> None:
        self.where = signature.where
        self._data = data
        self._function = signature.function
        self._codec = cast("NotedArguments", signature._arguments)
        self.keyword_only = self._codec.keyword_only
        self._signature = dataclasses.replace(signature, function=self._call, _arguments=cast("Any", self))
        #: The stored values for the next run. They are final once a run has tested them.
        self._kept: dict[tuple[int, str], Loss] = {}
        self._is_final = False

        # The rest is about the latest run.
        self._note = CallerNote()
        self._partial_records: list[PartialRecord] = []
        self._dropped: dict[str, DroppedField] = {}
        self._used: UsedRecords | None = None
        self._result: Any = None

    def run(self, state: Any, ended: Ended) -> bytes:
        """Its result must go through `finish_query` or `finish_command`."""
        return self._signature.run(state, self._data, ended)

    def read(self, data: bytes | memoryview | Raw, state: object, may_have_zones: bool = False) -> tuple[Any, ...]:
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

    def _call(self, /, *arguments: Any, **named: Any) -> Any:
        fields, records = self._note.fields, self._codec.result.shape.all_records
        may_expect_more = any(one.place not in fields or self._note.further_fields(one) for one in records)
        if may_expect_more or self._dropped:
            self._used = RUNNING.used_records = UsedRecords(includes_retired=bool(fields))
        try:
            self._result = self._function(*arguments, **named)
            if self._used is not None and isinstance(self._result, Table):
                self._result = dict(self._result.items())  # the encoder would decode the rows unobserved
        finally:
            RUNNING.used_records = None
        return self._result

    # ---- after a run -------------------------------------------------------------------------------------------------

    def finish_query(self, result: bytes) -> bytes:
        if self._used is None or not self._used.types:
            return result

        declared = self._codec.result
        keeps_zones = unmarked(self._data) is not None
        completion = ResultCompletion(declared.stored_classes, self._note, self._used, keeps_zones=keeps_zones)
        try:
            return bytes(completion.convert(Raw(result), declared.shape, self._result))
        except HiddenValue as hidden:
            raise self._unknown_value(hidden.field, f"cannot tell the value of `{hidden.place}`") from None

    def finish_command(self, result: bytes, used_rows: UsedRows) -> bytes | None:
        """Returns None if the command must be undone, and run again. Raises `Refused` if it must only be undone."""
        if self._partial_records and not self._is_final and self._needs_another_run(used_rows):
            return None

        if self._used is not None:
            for row in used_rows(lambda declared: declared.has_unknown_fields):
                if row.after is not None and row.after != row.before:
                    self._used.add(row.type, row.after, row.value)
            self._check_dropped_fields(self._used)
        return self.finish_query(result)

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
                if stored is not None and not self._note.is_default(place, stored):
                    raise self._unknown_value(f"{cls.__name__}.{name}", f"cannot store the call's value of `{place}`")

    def _unknown_value(self, field: str, problem: str) -> Refused:
        text = (
            f"{self.where} had no effect, because the node's release does not declare {field}, and so {problem}; retry it "
            "once the nodes run the caller's release"
        )
        return Refused(text, code=UNKNOWN_VALUE, data={"field": field}).of_the_library()
