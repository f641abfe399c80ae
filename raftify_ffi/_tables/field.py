"""What the fields that hold a table have in common: their declared type, and how snapshots store them."""

import copy
import typing
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from functools import cached_property
from typing import Any, ClassVar, Final, NoReturn

import msgspec

from .._capacity.ledger import Account
from .._context.moment import RUNNING, outside_transaction
from .._formats import INACTIVE_ROW_FIELD_FORMAT
from .._values.codec.coders import encoder
from .._values.codec.renaming import Renaming
from .._values.codec.row_codec import RowEncoder, row_decoder
from .._values.codec.validation import contents
from .._values.codec.zones import NAMED_ZONES, decode_with_zones
from .._values.constraints.check import ConstraintCheck
from .._values.stepwise import Steps
from .._values.types.added_values import find_value, types_within
from .._values.types.additions import Default, fill, strip
from .._values.types.annotations import analyze_type, kind_at
from .._values.types.defaults import is_constant_factory
from .._values.types.records import is_only_data
from .._values.types.table_types import TableBacked
from .._values.widening.same_encoding import has_same_encoding
from .byte_table import ByteTable
from .index_view import FieldIndexes
from .keys import KeyCodec, has_only_original_types, key_codec
from .table_dict import TableDict

#: The limits of a piece of a snapshot.
PIECE_ENTRIES: Final = 1 << 9
_PIECE_BYTES: Final = 1 << 18

#: A key, a value and their size in bytes, for a snapshot. None stands for a piece's worth of work without a result.
Step = tuple[Any, Any, int] | None


class TableType:
    """The declared type of one field, such as `Table[str, User]`."""

    #: Only the table of a datastore can have any.
    indexes: FieldIndexes | None = None
    #: The same for constraints that msgspec does not check.
    constraints: ConstraintCheck | None = None

    def __init__(self, where: str, annotation: Any) -> None:
        self.where, self._annotation = where, annotation
        self.field = where.rpartition(".")[2]
        self.cls: type[TableBackedMapping[Any, Any]] = typing.get_origin(annotation) or annotation
        if len(arguments := typing.get_args(annotation)) != 2:
            raise TypeError(f"{where}: a Table needs the types of its keys and values, as in Table[str, int]")
        try:
            self.key, self._value = key_codec(arguments[0], self.on_unknown_key), analyze_type(arguments[1])
        except TypeError as error:
            raise TypeError(f"{where}: {error}") from None
        #: Whether a write must call `check_key`.
        self.checks_keys = self.key.check is not None
        #: Whether a log may have commands that failed because they used a shorter tuple as a bound.
        self.had_strict_bounds = isinstance(self.key.encoding, tuple) and has_only_original_types(self.key.encoding)
        #: The dict with the same contents.
        self.as_dict: Any = dict[arguments]  # type: ignore[valid-type,misc]
        #: Whether the rows contain a `datetime` or a `time`.
        self.has_times = self._value.times
        self.has_mutable_rows = not self._value.fixed
        self._encode = RowEncoder(self._value).encode
        self._encode_unchecked = Renaming(self._value.stored).writing(encoder(models=self._value.models))
        #: Values that were stored in an older class version lack the fields that were added since.
        self.decode = row_decoder(where, kind_at(self._value, 0))
        self._decode = self.decode
        #: The defaults of those fields in the code, and the other ones that a state has recorded for them, if any.
        self.row_defaults = [one.default for one in self._value.additions]
        self._recorded: list[Default] = []
        #: Caches `has_same_encoding` by the old rows' encoder and the version, because each part has a table.
        self._same_encodings: dict[tuple[object, int], bool] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        return _table_type, (self.where, self._annotation, self._recorded)

    def on_unknown_key(self, value: str | int) -> NoReturn:
        """Called for a stored enum or `Literal` value that the key's type lacks. Only a datastore expects that."""
        raise ValueError(f"a key of {self.where} has the value {value!r}, which its type lacks")

    def check_key(self, key: Any) -> None:
        """Raises if a key of the right type cannot be stored."""
        assert self.key.check is not None
        drafts = RUNNING.drafts
        try:
            self.key.check(key, None if drafts is None else drafts.version)
        except (TypeError, ValueError) as error:
            raise type(error)(f"invalid key for {self.where}: {error}") from None

    def with_row_defaults(self, recorded: list[Default]) -> TableType:
        """Returns the type of a table whose older rows have these defaults (`_migrations/row_defaults.py`)."""
        own = {one.place: one.data for one in self.row_defaults}
        if all(own.get(one.place) == one.data for one in recorded):
            return self
        other = object.__new__(TableType)
        vars(other).update(vars(self))
        other._recorded = recorded
        other.decode = lambda data: self._decode(fill(data, recorded))
        return other

    def encode(self, value: Any) -> bytes:
        """Returns the same bytes on every node, or raises `TypeError` on every node."""
        drafts = RUNNING.drafts
        try:
            data = self._encode(value) if drafts is None else self._encode_in_older_version(value, drafts)
        except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
            raise TypeError(f"a value of {self.where} must be a valid {self._value.declared_text}: {error}") from None
        return bytes(memoryview(data))  # the encoder leaves up to half as much spare capacity in its result

    def encode_decoded(self, value: Any, data: bytes) -> bytes:
        """Like `encode`, for a row that has just been decoded from `data`. The two differ if an older version wrote it."""
        try:
            if self._encode_unchecked(value) == data:
                return data
        except TypeError, ValueError, OverflowError, msgspec.MsgspecError:
            pass  # `encode` supports more, such as large ints
        return self.encode(value)

    def _encode_in_older_version(self, value: Any, drafts: Any) -> bytes:
        """Encodes a row as the code of the active version would (`_deterministic/inactive_fields.py`)."""
        if drafts.format >= INACTIVE_ROW_FIELD_FORMAT:
            RUNNING.drafts = None  # the encoder would report a draft as lost
        try:
            data = self._encode(value)
        finally:
            RUNNING.drafts = drafts

        later_values = [one for one in self._value.added_values if one.version > drafts.version]
        if found := find_value(data, later_values, decode_with_zones):
            later, _ = found
            raise ValueError(f"{later.name} cannot be stored until version {later.version} is active")
        return strip(data, [one for one in self._value.additions if one.version > drafts.version])

    def without_zones(self, piece: dict[bytes, bytes]) -> dict[bytes, bytes]:
        """Returns encoded rows for an initial state, which members on every release must be able to read."""
        rows = {key: self.decode(data) for key, data in piece.items()}
        return piece | {key: self.encode(row) for key, row in rows.items() if NAMED_ZONES.is_needed(contents(row))}

    def reads_values_of(self, other: TableType) -> bool:
        """Returns whether a table of the other type can be copied without converting its entries."""
        if self.cls is not other.cls or self.as_dict == other.as_dict:
            return self.cls is other.cls
        mine, theirs = analyze_type(self.as_dict), analyze_type(other.as_dict)
        return mine.text == theirs.text and not theirs.additions

    def keeps_rows_of(self, other: TableType) -> bool:
        """Returns whether a running activation can share the rows of a table with a narrower type."""
        version = RUNNING.keeps_rows_in
        if version is None or self.cls is not other.cls or other.row_defaults or other._recorded:
            return False
        if self.key.encoding != other.key.encoding:
            return False

        key = other._encode, version
        if key not in self._same_encodings:
            old, new = analyze_type(other.as_dict), analyze_type(self.as_dict)
            self._same_encodings[key] = has_same_encoding(old.info, new.info, version)
        return self._same_encodings[key]

    @cached_property
    def lenient_key(self) -> KeyCodec:
        """Like `key`, but decodes an enum member that this release lacks to its value."""
        return key_codec(typing.get_args(self._annotation)[0])

    @cached_property
    def has_only_data(self) -> bool:
        """Whether decoding a row runs no code of the application."""
        for info, _, _ in types_within(self._value.info):
            factories = [field.default_factory for field in getattr(info, "fields", ())]
            if not all(one is msgspec.NODEFAULT or is_constant_factory(one) for one in factories):
                return False
        return all(is_only_data(cls) for _, cls in self._value.classes)

    def shares_rows_of(self, other: TableType) -> bool:
        """Returns whether assigning a table of the other type needs no conversion."""
        return self.keeps_rows_of(other) or self.reads_values_of(other)

    def new(self) -> TableBackedMapping[Any, Any]:
        return self.convert({})

    def convert(self, value: Any) -> TableBackedMapping[Any, Any]:
        """Returns the table to store when a value is assigned to the field."""
        changes = RUNNING.changes
        if changes is not None and isinstance(value, TableBackedMapping):
            changes.before_copy(value)
            table = outside_transaction(self.convert, value)
            changes.after_copy(value, table)
            return table
        if changes is not None and changes.is_migration:  # the rows must become objects of the new classes
            return outside_transaction(self.convert, value)

        table, entries = self._begin_conversion(value)
        for key, item in entries:
            table[key] = item
        return table

    def convert_in_steps(self, value: Any) -> Steps:
        table, entries = self._begin_conversion(value)
        for key, item in entries:
            table[key] = item
            yield
        return table

    def _begin_conversion(self, value: Any) -> tuple[TableBackedMapping[Any, Any], Iterable[tuple[Any, Any]]]:
        """Returns the table for a value, and the entries that it still lacks."""
        if not isinstance(value, Mapping):
            raise TypeError(f"{self.where} is a Table; assign Table() or a mapping to it, not {type(value).__name__}")
        if isinstance(value, TableDict) and isinstance(unpacked_from := value.table(), TableBackedMapping):
            value = unpacked_from
        if type(value) is self.cls and value.declared is None:
            value.declared = self
            return value, ()
        declared = value.declared if isinstance(value, TableBackedMapping) else None
        if declared and self.shares_rows_of(declared):
            shared: Any = copy.copy(value)
            shared.declared = self.with_row_defaults(declared._recorded)
            return shared, ()
        return self.convert(self.cls()), value.items()

    def replacement(self, old: Any, value: Any) -> TableBackedMapping[Any, Any]:
        """Like `convert`, for a field that holds `old`."""
        if not isinstance(old, TableBackedMapping):
            return self.convert(value)
        table, changes = old, RUNNING.changes
        if value is old and changes is not None:
            return table  # a copy would lose the rows that the transaction holds
        if not (isinstance(value, TableDict) and value.table() is old):  # `|=` assigns the field's own dict
            old.hand_over(table := self.convert(value))
        if changes is not None:
            changes.after_replace(old)
        return table

    def save(self, value: Any, is_packed: bool) -> Iterator[dict[Any, Any]]:
        """Captures the field's value now, and returns its pieces for a snapshot."""
        if value is None:
            raise TypeError(f"{self.where} is declared but has no value; run a command that sets it")
        table = self.convert(value)
        return pieces(table.steps() if is_packed else table.dict_steps())


def _table_type(where: str, annotation: Any, recorded: list[Default]) -> TableType:
    return TableType(where, annotation).with_row_defaults(recorded)


class TableBackedMapping[K, V](TableBacked, MutableMapping[K, V]):
    """A field with one of these as its annotation converts whatever is assigned to it."""

    __slots__ = ("_data", "declared")

    #: The first library format whose snapshots store the encoded entries, instead of the dict with the same contents.
    PACKED_FORMAT: ClassVar[int] = 1

    _data: ByteTable

    def __init__(self) -> None:
        self._data = ByteTable()
        #: The type of the field that holds this table.
        self.declared: TableType | None = None

    def __getstate__(self) -> tuple[ByteTable, TableType | None]:
        return copy.copy(self._data), self.declared

    def __setstate__(self, state: tuple[ByteTable, TableType | None]) -> None:
        self._data, self.declared = state

    @property
    def _type(self) -> TableType:
        if self.declared is None:
            raise TypeError("this Table has no types yet; assign it to a field declared as Table[key, value] first")
        return self.declared

    def _key(self, key: Any) -> bytes:
        declared = self.declared or self._type  # the property only raises
        try:
            return declared.key.encode(key)
        except TypeError as error:
            raise TypeError(f"invalid key for {declared.where}: {error}") from None

    def __len__(self) -> int:
        return len(self._data)

    def __contains__(self, key: object) -> bool:
        return self._data.get(self._key(key)) is not None

    def __delitem__(self, key: K) -> None:
        if self._data.pop(self._key(key)) is None:
            raise KeyError(key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Mapping) and dict(self.items()) == dict(other.items())

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"<{type(self).__name__} with {len(self):,} entries>"

    def clear(self) -> None:
        """Removes all entries."""
        self._data.clear()

    def hand_over(self, successor: Any) -> None:
        """Called when another table replaces this one in its field."""

    @property
    def size(self) -> int:
        """The memory that the contents need, in bytes. It is the same on every node."""
        return int(self._data.size)

    def accounts(self) -> Iterable[Account]:
        return (self._data,)

    def label(self, key: bytes) -> str:
        return f"[{self._type.lenient_key.decode(key)!r}]"

    def steps(self) -> Iterator[Step]:
        """Yields the encoded entries for a snapshot. The table must not change meanwhile."""
        return ((key, data, len(key) + len(data)) for key, data in self._data.scan())

    def dict_steps(self) -> Iterator[Step]:
        """Yields the decoded entries, for a snapshot in a library format before `PACKED_FORMAT`."""
        raise NotImplementedError

    def load(self, piece: dict[bytes, bytes]) -> None:
        """Adds the next entries of `steps`."""
        self._data.extend(piece.items())


def pieces(steps: Iterable[Step]) -> Iterator[dict[Any, Any]]:
    """Collects the entries into the pieces of a snapshot, some of which are empty."""
    piece, size = dict[Any, Any](), 0
    for step in steps:
        if step is None:
            yield {}
            continue
        piece[step[0]], size = step[1], size + step[2]
        if len(piece) >= PIECE_ENTRIES or size >= _PIECE_BYTES:
            yield piece
            piece, size = {}, 0
    yield piece
