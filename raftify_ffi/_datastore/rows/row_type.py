"""How a datastore encodes and decodes its rows. Its other fields are stored in the same way."""

import functools
import re
import typing
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NoReturn

import msgspec
from msgspec import NODEFAULT

from ..._classes.definition.layout import Layout
from ..._context.moment import RUNNING, outside_transaction, replays_format_before
from ..._errors import UNKNOWN_VALUE, Refused
from ..._formats import CHECKED_CONSTRAINT_FORMAT
from ..._tables.field import TableBackedMapping, TableType
from ..._tables.index_markers import Index
from ..._tables.typed import Table
from ..._util.blame import blame_row
from ..._values.codec.compare import difference
from ..._values.codec.complete import CompletenessCheck
from ..._values.codec.renaming import Renaming
from ..._values.codec.row_codec import unconstrained_decoder
from ..._values.codec.value_codec import Codec
from ..._values.constraints.check import ConstraintCheck
from ..._values.stepwise import Steps
from ..._values.types.any_as_json import with_any_as_json
from ..._values.types.stored_types import Member
from ..._values.types.type_info import all_types, constraints
from ..indexes.declared import DeclaredIndexes
from ..state.schema import members_of
from .class_defaults import Assign, default_assigner
from .constraints import violations
from .encoders import DatastoreRowEncoder, reject_undeclared_members
from .row_conversion import StoredType
from .unknown_value import endangered_field, noted, unreadable_value

_CODEC_ERRORS: Final = (AttributeError, TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)


class RowType(TableType):
    """Reads `Any` as `Json`, always keeps named time zones, and decodes rows that break a constraint."""

    #: Whether a stored record may have fields that this release does not declare.
    has_unknown_fields = False
    indexes: DeclaredIndexes | None

    def __init__(self, where: str, annotation: Any, place: str | None = None, default: Any = NODEFAULT) -> None:
        """`place` names a value in messages, and `default` is its default, if that value is not a row."""
        self._written, self._default = annotation, default
        self._place = place or f"{where}[…]"
        if len(arguments := typing.get_args(annotation)) == 2:
            annotation = typing.get_origin(annotation)[arguments[0], with_any_as_json(arguments[1])]
        super().__init__(where, annotation)
        #: The name of its table or field in the schema and in the log.
        self.stored_name = self.field
        self.had_strict_bounds = False
        self.row = row = self._value
        #: The type as the class declares it.
        self.own = self
        self._adapted: _AdaptedRowType | None = None

        self.constraints = ConstraintCheck.of(self._place, row.annotation, default)
        self._key_constraints = ConstraintCheck.of(f"the key of {where}", arguments[0])
        self.checks_keys |= self._key_constraints is not None

        self._is_complete = CompletenessCheck(row.stored).is_complete
        self._decode_unconstrained = unconstrained_decoder(where, row)
        if row.hooks:
            self.decode = functools.partial(
                self._decode_with_hooks, Codec(row._replace(hidden=())), Renaming(row.stored)
            )
        else:
            self.decode = functools.partial(_decode, self.decode, self._decode_unconstrained)
        if assign_defaults := default_assigner(row.info):
            self.decode = functools.partial(_decode_with_defaults, self.decode, assign_defaults)

        self._encoder = DatastoreRowEncoder(row)
        self._encode = self._encoder.encode

    def __reduce__(self) -> tuple[Any, ...]:
        return RowType, (self.where, self._written, self._place, self._default), self.indexes and self.indexes.markers

    def set_indexes(self, markers: list[Index]) -> None:
        """Raises `TypeError` unless the rows can have these indexes."""
        self.indexes = DeclaredIndexes(self.where, markers, self.row.info) if markers else None

    __setstate__ = set_indexes

    # ---- the stored type ---------------------------------------------------------------------------------------------

    @functools.cached_property
    def stored(self) -> list[Member]:
        """The type of the rows in the merged schema."""
        return members_of(self.row.info)

    @functools.cached_property
    def stored_type(self) -> StoredType:
        return StoredType(self._place, self.own.stored, self.stored, self.row.stored)

    def for_stored(self, stored: list[Member]) -> RowType:
        """Returns the type for rows that have this type in the merged schema."""
        own = self.own
        adapted = own._adapted
        if adapted is None or adapted.stored != stored:
            adapted = own._adapted = _AdaptedRowType(own, stored)
        return adapted if adapted.differs else own

    def on_unknown_key(self, value: str | int) -> NoReturn:
        raise unreadable_value(f"a key of {self.where}", value)

    # ---- rows --------------------------------------------------------------------------------------------------------

    def _decode_with_hooks(self, codec: Codec, renaming: Renaming, data: bytes) -> Any:
        """`__post_init__` runs, but it cannot change a field, not even one that an old row lacks."""
        with suppress(TypeError, msgspec.ValidationError):
            declared = renaming.to_declared(data)
            value = codec.read(declared)
            if codec.encode(value) == declared:
                return value
        return self._decode_unconstrained(data if self._is_complete(data) else self.completed(data))

    def encode_decoded(self, value: Any, data: bytes) -> bytes:
        try:
            return super().encode_decoded(value, data)
        except TypeError:  # it breaks a constraint, which matters only if it is changed
            return data

    def encode_change(self, value: Any, previous: bytes | None) -> bytes:
        """Like `encode`, but a value may break a constraint if the `previous` row has it in the same field."""
        try:
            data = self.encode(value)
        except TypeError:
            if previous is None or (with_violations := self._encode_with_violations(value, previous)) is None:
                raise
            data = with_violations

        if self.constraints is not None:
            self.check_change(data, previous)
        return data

    def check_change(self, data: bytes, previous: bytes | None) -> None:
        """Raises `TypeError` if a command's change breaks one of the `constraints` that msgspec does not check."""
        assert self.constraints is not None
        if data == previous or replays_format_before(CHECKED_CONSTRAINT_FORMAT):
            return
        if problem := self.constraints.new_problem(self.decode(data), lambda: self._decode_previous(previous)):
            raise TypeError(problem)

    def _decode_previous(self, data: bytes | None) -> Any:
        """A command may replace a row that this node cannot read."""
        if data:
            with suppress(Exception):
                return outside_transaction(self.decode, data)
        return NODEFAULT

    def problem_of_key(self, key: bytes) -> str | None:
        """Returns why a new key breaks a constraint."""
        check = self._key_constraints
        return None if check is None else check.problem(self.lenient_key.decode(key))

    def check_key(self, key: Any) -> None:
        """An existing key may break a constraint, and so may a key from `__init__` or `upgrade`."""
        if self.key.check is not None:
            super().check_key(key)
        if self._key_constraints is None or not _is_in_checked_command():
            return
        encoded = self.key.encode(key)
        problem = self._key_constraints.problem(self.key.decode(encoded))
        if problem and not self.original_row(encoded) and key not in vars(RUNNING.changes.state).get(self.field, ()):
            raise TypeError(problem)

    def original_row(self, key: bytes) -> bytes | None:
        """Returns the row that the running command has found in this field. It may keep that row's violations."""
        row: bytes | None = RUNNING.changes.original_row(self.field, key) if _is_in_checked_command() else None
        return row

    def encode_invalid(self, value: Any, unchanged: bytes) -> bytes:
        """For a held row that `encode` has rejected. Returns `unchanged` if the command has only read it."""
        return self.encode_change(value, unchanged) if difference(value, self.decode(unchanged)) else unchanged

    def _encode_with_violations(self, value: Any, previous: bytes) -> bytes | None:
        info = self.row.info
        if not any(map(constraints, all_types(info))):
            return None
        allowed = set(violations(info, self.decode(previous)))
        if not allowed:
            return None

        try:
            data = self._encoder.encode_unconstrained(value)
            decoded = self._decode_unconstrained(data)
            if not allowed.issuperset(violations(info, decoded)):
                return None
            reject_undeclared_members(decoded)
            return self.stored_type.to_stored(data)
        except _CODEC_ERRORS:
            return None

    def restores_exactly(self, value: Any) -> bool:
        """Whether a value decodes to an identical one, apart from constraints."""
        try:
            return not difference(value, self._decode_unconstrained(self._encoder.encode_unchecked(value)))
        except _CODEC_ERRORS:
            return False

    def has_own_fields(self, data: bytes) -> bool:
        """Whether every record in a row certainly has exactly the fields of this release. The check runs in C."""
        return self._is_complete(data)

    @property
    def may_have_other_fields(self) -> bool:
        return any(record.has_optional_fields for record in self.stored_type.all_records)

    def completed(self, data: bytes) -> bytes:
        """Returns a stored row with exactly the fields of this release, in an order that is the same on every node."""
        return self.stored_type.without_classes.to_own(data)

    def field_to_keep(self, data: bytes) -> str | None:
        """Returns a name such as `User.nick` if a stored row has an unknown value that must not be lost."""
        return None

    # ---- assigning a whole table -------------------------------------------------------------------------------------

    def shares_rows_of(self, other: TableType) -> bool:
        needs_its_schema = isinstance(other, _AdaptedRowType) and other.stored != self.stored
        return not needs_its_schema and super().shares_rows_of(other)

    def replacement(self, old: Any, value: Any) -> TableBackedMapping[Any, Any]:
        bound = getattr(old, "declared", None)
        if isinstance(bound, _AdaptedRowType) and bound.own is self:
            return bound.replacement(old, value)
        return super().replacement(old, value)

    def convert(self, value: Any) -> TableBackedMapping[Any, Any]:
        """The rows of a table with other constraints must meet these."""
        table = self._convert(value)
        has_other_type = isinstance(value, Table) and value._type.as_dict != self.as_dict
        if has_other_type and (self.constraints or self._key_constraints) and _is_in_checked_command():
            for key, data in table._data.scan():
                self.check_key(self.key.decode(key))
                if self.constraints is not None:
                    self.check_change(data, self.original_row(key))
        return table

    def _convert(self, value: Any) -> TableBackedMapping[Any, Any]:
        """A command converts the rows of a table with another stored type one by one. Even a default may differ."""
        changes = RUNNING.changes
        source = value.declared if isinstance(value, Table) else None
        if changes is None:
            table, entries = self._begin_conversion(value)
            for _ in self._fill(table, entries):
                pass
            return table
        if changes.is_migration or not isinstance(source, RowType):
            return super().convert(value)

        if source.checks_keys:
            for _ in value:  # raises for an unknown value in a key, which this table's recorded type may lack
                pass
        if source.stored == self.stored and self.shares_rows_of(source):
            return super().convert(value)

        changes.before_copy(value)
        for key, data in value.entries() if source.has_unknown_fields else ():
            if field := source.field_to_keep(data):
                problem = (
                    f"{changes.where} was undone, because it copies {source.where}{value.label(key)} to {self.where}"
                )
                raise endangered_field(field, problem, "leave that row in its table")
        try:
            table = outside_transaction(self._copy_rows, value, changes if _is_in_checked_command() else None)
        except Refused as error:
            if error.code == UNKNOWN_VALUE:
                noted(error)
            raise
        changes.after_copy(value, table)
        return table

    def _copy_rows(self, source: Table[Any, Any], draft: Any) -> TableBackedMapping[Any, Any]:
        """A row may keep the violations that its key had when the command of the `draft` began."""
        table = self.new()
        for key, item in source.items():
            encoded_key = table._key(key)
            if draft is not None and (original := draft.original_row(self.field, encoded_key)):
                table._data.put(encoded_key, self.encode_change(item, original))
            else:
                table[key] = item
        return table

    def convert_in_steps(self, value: Any) -> Steps:
        table, entries = self._begin_conversion(value)
        yield from self._fill(table, entries)
        return table

    def _fill(self, table: TableBackedMapping[Any, Any], entries: Iterable[tuple[Any, Any]]) -> Iterator[None]:
        for key, item in entries:
            try:
                table[key] = item
            except Exception as error:
                blame_row(f"{self.where}[{key!r}]", error)
                raise
            yield


class _AdaptedRowType(RowType):
    """The type of rows that a release with other fields, defaults or values may have written."""

    def __init__(self, own: RowType, stored: list[Member]) -> None:
        vars(self).update(vars(own), _adapted=None)
        self.stored = stored
        self.indexes = own.indexes and own.indexes.for_stored(stored)
        self.stored_type = StoredType(self._place, own.stored, stored, self.row.stored)
        self.decode = self._decode_stored

        records, values = self.stored_type.all_records, self.stored_type.all_unknown_values
        self.has_unknown_fields = any(record.unknown for record in records)
        self._has_other_defaults = any(record.has_other_defaults for record in records)
        self._has_other_order = any(record.has_other_order for record in records)
        may_lack_fields = any(record.newly_required for record in records)
        self._has_other_fields = self.has_unknown_fields or self._has_other_defaults or may_lack_fields
        self.differs = self._has_other_fields or bool(values)
        #: It can also match within other values.
        self._find_unknown_value = re.compile(b"|".join(map(re.escape, values))).search if values else None

    def __reduce__(self) -> tuple[Any, ...]:
        return RowType.for_stored, (self.own, self.stored)

    def has_own_fields(self, data: bytes) -> bool:
        return not self._has_other_order and self._is_complete(data)

    def _decode_stored(self, data: bytes) -> Any:
        may_have_unknown_value = self._find_unknown_value is not None and self._find_unknown_value(data)
        needs_conversion = may_have_unknown_value or (self._has_other_fields and not self.has_own_fields(data))
        value = self.own.decode(self.stored_type.to_own(data) if needs_conversion else data)
        if self.has_unknown_fields and RUNNING.used_records is not None:
            RUNNING.used_records.add(self.stored_type, data)
        return value

    def encode(self, value: Any) -> bytes:
        data = super().encode(value)
        may_lack_default = self._has_other_defaults and self.row.dataclasses
        if self._has_other_order or (may_lack_default and not self._is_complete(data)):
            return self.stored_type.to_stored(data)
        return data

    def encode_decoded(self, value: Any, data: bytes) -> bytes:
        if not self._has_other_order:
            return super().encode_decoded(value, data)
        with suppress(TypeError):
            return self.encode(value)
        return data

    def field_to_keep(self, data: bytes) -> str | None:
        if not self.has_unknown_fields or self.has_own_fields(data):
            return None
        fields = (one.type.field_to_keep(one.unknown) for one in self.stored_type.find_records(data))
        return next(filter(None, fields), None)

    def replacement(self, old: Any, value: Any) -> TableBackedMapping[Any, Any]:
        table = TableType.replacement(self, old, value)
        if RUNNING.changes is None or not self.has_unknown_fields or isinstance(value, Table):
            return table  # a table's rows bring their own unknown values

        for key, _ in table.entries():
            previous = old._data.get(key)
            if previous is not None and (field := self.field_to_keep(previous)):
                problem = f"{RUNNING.changes.where} was undone, because it overwrites {self.where}{table.label(key)}"
                raise endangered_field(field, problem, "change that row in place")
        return table


def _is_in_checked_command() -> bool:
    """Only the transaction of a datastore's command tracks calls."""
    changes = RUNNING.changes
    return changes is not None and changes.tracks_calls and not replays_format_before(CHECKED_CONSTRAINT_FORMAT)


def _decode(decode: Callable[[bytes], Any], decode_unconstrained: Callable[[bytes], Any], data: bytes) -> Any:
    try:
        return decode(data)
    except msgspec.ValidationError:
        with suppress(msgspec.ValidationError):
            return decode_unconstrained(data)
        raise


def _decode_with_defaults(decode: Callable[[bytes], Any], assign_defaults: Assign, data: bytes) -> Any:
    value = decode(data)
    assign_defaults(value)
    return value


@functools.lru_cache(maxsize=256)
def field_types(class_name: str, layout: Layout) -> dict[str, RowType]:
    """Returns the types of the fields that are not tables."""
    found = {}
    for name, kind in layout.fields.items():
        if name not in layout.tables:
            where, default = f"{class_name}.{name}", layout.initial.get(name, NODEFAULT)
            found[name] = RowType(where, Table[str, kind.annotation], where, default)  # type: ignore[name-defined]
            found[name].stored_name = layout.stored_names[name]
    return found
