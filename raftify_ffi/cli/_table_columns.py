"""Decides what the columns of a CSV file, or the names in a JSON object, mean for one table."""

import re
import shlex
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from .._admin.stored_field import StoredField
from .._util.models import UNSET_KEY
from .._values.json.json_form import other_names
from .._values.json.json_text import InvalidValue, at, quoted
from .._values.json.json_wrapped import has_secrets
from .._values.types.stored_types import NONE, Member
from ._exit import InvalidUsage
from ._table_cells import ABSENT, CellReaders, without_guard

#: A key, a value, and whether that value was put together from columns, which may be only some of a row's.
type EncodedRow = tuple[bytes, bytes, bool]
#: Takes the cells of a row. Raises `InvalidValue`.
type ReadRow = Callable[[Sequence[Any]], EncodedRow]

#: The column for a row that is not one kind of record.
VALUE_COLUMN: Final = "value"


def key_columns(table: StoredField) -> list[str]:
    """Returns the names that an export gives to the key, or to each item of a tuple."""
    names = [f"key_{number}" for number in range(1, len(key_types(table)) + 1)] if table.key.is_tuple else ["key"]
    taken = {_simplified(field.name) for record in table.records for field in record.fields}
    while not taken.isdisjoint(map(_simplified, names)):
        names = [f"row_{name}" for name in names]
    return names


def key_types(table: StoredField) -> list[list[Member]]:
    return table.key_type[0].items if table.key.is_tuple else [table.key_type]


def _simplified(name: str) -> str:
    """`Full Name` and `fullName` both mean `full_name`."""
    return re.sub(r"[\W_]+", "", name).casefold() or name


def _positions(option: str, names: Sequence[str]) -> list[int]:
    """Returns the columns that an option names. An exact name tells `tax %` from `tax`."""
    exact = [number for number, name in enumerate(names) if name == option]
    return exact or [number for number, name in enumerate(names) if _simplified(name) == _simplified(option)]


class _Column(NamedTuple):
    position: int
    name: str
    read: Callable[[Any], Any]


class Columns:
    def __init__(
        self, table: StoredField, key: Sequence[str], renames: Mapping[str, str], ignored: Sequence[str]
    ) -> None:
        """Without `key`, the key's columns are named as in an export."""
        self._table = table
        self._key = list(key) or key_columns(table)
        self._has_default_key = not key
        self._renames, self._ignored = renames, ignored
        self._shows_values = not has_secrets(table.value_type)

        if len(self._key) not in (1, len(key_types(table))):
            raise InvalidUsage(f"--key: a key of {table.name} is {table.key_text}; name one column for each item")
        self._fields = _field_types(table)
        self._similar_fields: dict[str, list[str]] = {}
        for field in self._fields:
            self._similar_fields.setdefault(_simplified(field), []).append(field)

    def is_header(self, names: Sequence[str]) -> bool:
        """Whether a line names the key and a part of the row."""
        keys = [self._key_positions(key, names) for key in self._key]
        others = (name for number, name in enumerate(names) if not any(number in found for found in keys))
        return all(keys) and any(map(self.is_known if self._fields else str.strip, others))

    def is_known(self, name: str) -> bool:
        (meaning,) = self._renamed([name])
        is_key = any(self._key_positions(key, [name]) for key in self._key)
        return is_key or self._field_of(meaning) is not None or _simplified(meaning) == VALUE_COLUMN

    def scanned_row(self, item: dict[str, Any]) -> EncodedRow | None:
        """Returns None unless the object is a row as `table scan` prints it."""
        if not self._has_default_key:
            return None
        if item.keys() in ({"table", "key", "value"}, {"field", "value"}):
            raise InvalidValue("this is a line of an export, which names its own tables; omit --table")
        if item.keys() != {"key", "value"} or not self._table.value.reads(item["value"]):
            return None
        key = at("key", self._table.key.from_json, item["key"])
        return key, at("value", self._table.value.from_json, item["value"]), False

    def _renamed(self, names: Sequence[str]) -> list[str]:
        fields = {number: field for column, field in self._renames.items() for number in _positions(column, names)}
        return [fields.get(number, name) for number, name in enumerate(names)]

    def _key_positions(self, key: str, names: Sequence[str]) -> list[int]:
        return _positions(key, names) or _positions(key, self._renamed(names))

    def _field_of(self, name: str) -> str | None:
        similar = self._similar_fields.get(_simplified(name), [])
        return name if name in self._fields else similar[0] if len(similar) == 1 else None

    def reader(self, names: Sequence[str], cells: CellReaders, *, is_csv: bool) -> ReadRow:
        """Raises `InvalidValue` unless each of these columns has one meaning."""
        table, is_export = self._table, self._key == key_columns(self._table)

        def column(position: int, members: list[Member], may_be_absent: bool = False) -> _Column:
            name = names[position]
            if not is_csv:
                return _Column(position, name, cells.for_json(name, members))
            read = cells.for_csv(name, members, may_be_absent=may_be_absent)
            return _Column(position, name, (lambda cell: read(without_guard(cell))) if is_export else read)

        key_positions = [self._key_position(key, names) for key in self._key]
        types = key_types(table) if len(self._key) == len(key_types(table)) else [table.key_type]
        key = [column(position, members, True) for position, members in zip(key_positions, types)]
        is_split_key = table.key.is_tuple and len(key) == len(key_types(table))

        ignored = {number for option in self._ignored for number in _positions(option, names)}
        used = [number for number in range(len(names)) if number not in ignored]
        unnamed = [number for number in used if is_csv and not names[number]]
        others = [number for number in used if number not in (*unnamed, *key_positions)]
        meanings = self._renamed(names)
        if whole := self._is_whole_row([meanings[number] for number in others]):
            fields = {VALUE_COLUMN: column(others[0], table.value_type)}
        else:
            found = self._fields_in(names, [number for number in used if number not in unnamed], key_positions)
            fields = {field: column(number, *self._type_of(field)) for field, number in found.items()}

        def read_row(row: Sequence[Any]) -> EncodedRow:
            for position in unnamed:
                if row[position]:
                    raise InvalidValue(f"column {position + 1} has no name; name it in the header, or pass --ignore ''")
            items = [self._key_item(one, row) for one in key]
            values = {field: value for field, one in fields.items() if (value := self._cell(one, row)) is not ABSENT}
            if whole and not values:
                raise InvalidValue(f"column {names[others[0]]} is empty; fill it in")

            encoded_key = at("key", table.key.from_json, items if is_split_key else items[0])
            return encoded_key, table.value.from_json(values[VALUE_COLUMN] if whole else values), not whole

        return read_row

    def _key_position(self, key: str, names: Sequence[str]) -> int:
        if found := self._key_positions(key, names):
            return found[0]
        listed = f" of {', '.join(names):.300}" if self._shows_values and names else ""
        raise InvalidValue(f"it has no column {key} for the key; pass --key with one{listed or ' that it has'}")

    def _is_whole_row(self, names: list[str]) -> bool:
        """Takes the columns besides the key, after their renaming."""
        if self._fields or self._entry_type() is not None:
            return list(map(_simplified, names)) == [VALUE_COLUMN] and not self._field_of(names[0])
        if len(names) != 1:
            raise InvalidValue(
                f"a row of {self._table.name} is one {self._table.value_text}, but there are {len(names)} columns "
                "besides the key; keep one, and pass --ignore for each other"
            )
        return True

    def _entry_type(self) -> list[Member] | None:
        """If a row is a dict, each column is one of its entries."""
        for member in self._table.value_type:
            if member.kind in ("dict", "Json"):
                return member.items[1] if member.items else [member]
        return None

    def _type_of(self, field: str) -> tuple[list[Member], bool]:
        """Returns its type, and whether a row may lack it."""
        return self._fields.get(field) or (self._entry_type() or [], True)

    def _fields_in(self, names: Sequence[str], positions: list[int], key_positions: list[int]) -> dict[str, int]:
        found: dict[str, int] = {}
        meanings = self._renamed(names)
        for position in positions:
            name, meaning = names[position], meanings[position]
            field = self._field_of(meaning)
            if field is None and position in key_positions:
                continue
            if field is None and self._fields:
                missing = "no field" if meaning == name else f"no field {meaning}"
                advice = other_names(meaning, sorted(self._fields.keys() - {UNSET_KEY}))
                word = shlex.quote(" ".join(name.split()))
                raise InvalidValue(
                    f"{self._table.name} has {missing} for the column {name}; {advice}. Pass --rename {word}=FIELD, or "
                    f"--ignore {word} to discard its values"
                )

            field = field or meaning
            if field in found:
                raise InvalidValue(
                    f"the columns {names[found[field]]} and {name} both mean {field}; rename or remove one"
                )
            found[field] = position
        return found

    def _key_item(self, column: _Column, row: Sequence[Any]) -> Any:
        item = self._cell(column, row)
        if item is ABSENT or item is None:
            raise InvalidValue(f"column {column.name} is empty, but it has the key; fill it in")
        return item

    def _cell(self, column: _Column, row: Sequence[Any]) -> Any:
        cell = row[column.position]
        try:
            return column.read(cell)
        except InvalidValue as error:
            shown = f" has {quoted(cell)}" if self._shows_values else ""
            raise InvalidValue(f"column {column.name}{shown}: {error.describe('').removeprefix(': ')}") from None


def _field_types(table: StoredField) -> dict[str, tuple[list[Member], bool]]:
    """Returns the type of each field of the table's records, and whether a row may lack it."""
    types: dict[str, list[Member]] = {}
    always: Counter[str] = Counter()
    for record in table.records:
        own = {} if record.tag is None else {record.tag[0]: [Member(type(record.tag[1]).__name__)]}
        own |= {UNSET_KEY: [Member("list", [[Member("str")]])]} if record.is_model else {}
        own = {field.name: field.type for field in record.fields} | own
        for name, members in own.items():
            types[name] = [*types.get(name, []), *(one for one in members if one not in types.get(name, []))]
        always.update(field.name for field in record.fields if not field.is_optional)

    for name in types:
        if always[name] < len(table.records):  # an empty cell must not give another kind of record this field
            types[name] = [one for one in types[name] if one.kind != NONE or len(table.records) == 1]
    return {name: (members, always[name] < len(table.records)) for name, members in types.items()}
