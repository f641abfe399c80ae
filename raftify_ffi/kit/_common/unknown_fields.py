"""Keeps the fields of a stored value that a handle's type does not declare, as after a newer release wrote it.

Everything here works on JSON-like data, and on msgspec's description of its type, with the stored names.
"""

from collections.abc import Hashable, Iterator
from typing import Any, Final

import msgspec
from msgspec import inspect

from ..._util.models import MODEL_KEY, UNSET_KEY
from ..._util.stored_objects import StoredObjects
from ..._values.codec.renaming import Renaming
from ..._values.types.type_info import ModelType
from .values import BINARY_TYPES

_RECORDS: Final = (inspect.DataclassType, inspect.NamedTupleType, inspect.StructType, inspect.TypedDictType)
_TAGGABLE: Final = (inspect.StructType, ModelType)
_SETS: Final = (inspect.SetType, inspect.FrozenSetType)

Record = inspect.DataclassType | inspect.NamedTupleType | inspect.StructType | inspect.TypedDictType
#: A key in a map, or an index in an array.
Position = str | int


class FieldWouldBeLost(Exception):
    """The unknown field has no certain place in the new value."""

    def __init__(self, record: Record, position: Position) -> None:
        name = getattr(record.cls, "__name__", record.cls)
        field = repr(position[:100]) if isinstance(position, str) else f"at index {position}"
        super().__init__(f"the field {field}, which {name} does not declare")


def has_records(kind: inspect.Type) -> bool:
    """Returns whether a value of this type can contain a record."""
    if isinstance(kind, _RECORDS):
        return True
    inner = [getattr(kind, name) for name in ("type", "item_type", "value_type") if hasattr(kind, name)]
    inner += getattr(kind, "types", getattr(kind, "item_types", ()))
    return any(map(has_records, inner))


def has_unknown_fields(kind: inspect.Type, data: Any) -> bool:
    return any(unknown for _, unknown in _records_in(kind, data))


def named_fields(kind: inspect.Type) -> dict[str, inspect.Type] | None:
    """Returns the types of a record's fields and reserved keys, or None unless the record is stored as a map."""
    if not isinstance(kind, _RECORDS) or _is_array(kind):
        return None
    fields = {field.encode_name: field.type for field in kind.fields}
    return fields | {str(key): inspect.AnyType() for key in _reserved_positions(kind)}


def with_unknown_fields(kind: inspect.Type, stored: Any, new: Any) -> Any:
    """Returns `new` with the unknown fields of the value that it replaces. Raises `FieldWouldBeLost`."""
    merge = _Merge()
    merged = merge.value(kind, stored, new)
    for cls, error in merge.removed.items():
        if cls in merge.added:
            raise error  # the added record may be the removed one, changed or moved
    return merged


def with_sorted_sets(declared: inspect.Type, data: Any) -> Any:
    kind = _type_of(declared, data)
    if kind is None:
        return data

    result = data.copy()
    for position, part in _parts(kind, data).items():
        result[position] = with_sorted_sets(part, data[position])
    return sorted(result, key=msgspec.msgpack.encode) if isinstance(kind, _SETS) else result


class _Merge:
    """Pairs the records of two values: by their field or key, and in a list or set by their declared fields."""

    def __init__(self) -> None:
        #: By class: the stored records that have unknown fields, and no counterpart.
        self.removed: dict[Any, FieldWouldBeLost] = {}
        #: The classes of the new records that have neither.
        self.added: set[Any] = set()

    def value(self, declared: inspect.Type, stored: Any, new: Any) -> Any:
        if not has_records(declared):
            return new

        kind = _type_of(declared, new)
        if kind is None or kind is not _type_of(declared, stored):
            self._remove(declared, stored)
            self._add(declared, new)
            return new
        if isinstance(kind, inspect.CollectionType):
            return self._items(kind.item_type, stored, new)

        merged, stored_parts = new.copy(), _parts(kind, stored)
        for position, part in _parts(kind, new).items():
            if stored_parts.pop(position, None) is None:
                self._add(part, new[position])
            else:
                merged[position] = self.value(part, stored[position], new[position])
        for position, part in stored_parts.items():
            self._remove(part, stored[position])

        if isinstance(kind, _RECORDS):
            _copy_unknown_fields(kind, stored, merged)
        return merged

    def _items(self, kind: inspect.Type, stored: list[Any], new: list[Any]) -> list[Any]:
        unpaired: dict[Hashable, list[Any]] = {}
        for item in reversed(stored):
            unpaired.setdefault(_declared_part(kind, item), []).append(item)

        merged = []
        paired: dict[Hashable, list[Any]] = {}
        for item in new:
            key = _declared_part(kind, item)
            if unpaired.get(key):
                paired.setdefault(key, []).append(counterpart := unpaired[key].pop())
                merged.append(self.value(kind, counterpart, item))
            else:
                self._add(kind, item)
                merged.append(item)

        for key, items in unpaired.items():
            for item in items:
                self._remove(kind, item)
            if items and key in paired:
                _check_interchangeable(kind, paired[key] + items)
        return merged

    def _remove(self, kind: inspect.Type, data: Any) -> None:
        for record, unknown in _records_in(kind, data):
            if unknown:
                self.removed.setdefault(record.cls, FieldWouldBeLost(record, unknown[0]))

    def _add(self, kind: inspect.Type, data: Any) -> None:
        self.added.update(record.cls for record, unknown in _records_in(kind, data) if not unknown)


def _check_interchangeable(kind: inspect.Type, items: list[Any]) -> None:
    """The writer has removed some of these items, which look equal to it."""
    if all(item == items[0] for item in items):
        return
    for item in items:
        for record, unknown in _records_in(kind, item):
            if unknown:
                raise FieldWouldBeLost(record, unknown[0])


def _copy_unknown_fields(record: Record, stored: Any, new: Any) -> None:
    unknown = _unknown_positions(record, stored)
    if not unknown:
        return
    if isinstance(record, inspect.NamedTupleType) or getattr(record, "forbid_unknown_fields", False):
        raise FieldWouldBeLost(record, unknown[0])  # the writer could not read its own value

    if isinstance(new, dict):
        for name in unknown:
            new.setdefault(name, stored[name])
        if isinstance(record, ModelType):
            _keep_unset(unknown, stored, new)
    else:
        omitted = [field for index, field in _fields(record).items() if isinstance(index, int) and index >= len(new)]
        new += map(_default_of, omitted)
        new += stored[len(new) :]


def _keep_unset(unknown: list[Position], stored: dict[str, Any], new: dict[str, Any]) -> None:
    """An unknown field that is not in a model's `model_fields_set` stays out of it."""
    unset = stored.get(UNSET_KEY)
    if isinstance(unset, list) and (kept := [name for name in unknown if name in unset]):
        new[UNSET_KEY] = sorted({*new.get(UNSET_KEY, ()), *kept})


def _records_in(declared: inspect.Type, data: Any) -> Iterator[tuple[Record, list[Position]]]:
    """Yields each record in the data, with the positions of its unknown fields."""
    if not isinstance(data, (dict, list)) or not has_records(declared):
        return
    kind = _type_of(declared, data)
    if kind is None:
        return
    if isinstance(kind, _RECORDS):
        yield kind, _unknown_positions(kind, data)
    for position, part in _parts(kind, data).items():
        yield from _records_in(part, data[position])  # type: ignore[index]


def _declared_part(declared: inspect.Type, data: Any) -> Hashable:
    """Returns a key that is equal for data that is read as equal values."""
    kind = _type_of(declared, data)
    if kind is None:
        return (
            msgspec.msgpack.encode(data) if isinstance(data, (dict, list)) or not isinstance(data, Hashable) else data
        )

    parts = {position: _declared_part(part, data[position]) for position, part in _parts(kind, data).items()}
    if isinstance(kind, _SETS):
        return frozenset(parts.values())
    if isinstance(kind, _RECORDS):
        for position, field in _fields(kind).items():
            if position not in parts:
                parts[position] = _declared_part(field.type, _default_of(field))
    return id(kind), frozenset(parts.items())


def _default_of(field: inspect.Field) -> Any:
    try:
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if default is msgspec.NODEFAULT or default is msgspec.UNSET:
            return msgspec.UNSET
        plain = msgspec.to_builtins(default, builtin_types=BINARY_TYPES, str_keys=True, enc_hook=StoredObjects())
    except TypeError:  # a model's factory may take the other fields, and its default may be any object
        return msgspec.UNSET
    return msgspec.msgpack.decode(Renaming(field.type).to_stored(msgspec.msgpack.encode(plain)))  # tuples become lists


def _type_of(declared: inspect.Type, data: Any) -> inspect.Type | None:
    """Returns the record or collection type that the data has, or None if it is any other value."""
    if isinstance(declared, inspect.Metadata):
        return _type_of(declared.type, data)
    if isinstance(declared, inspect.UnionType):
        return next(filter(None, (_type_of(member, data) for member in declared.types)), None)

    if isinstance(declared, _RECORDS):
        matches = _is_record(declared, data)
    elif isinstance(declared, (inspect.CollectionType, inspect.TupleType)):
        matches = isinstance(data, list)
    else:
        matches = isinstance(data, dict) and hasattr(declared, "value_type")
    return declared if matches else None


def _is_record(record: Record, data: Any) -> bool:
    if not isinstance(data, list if _is_array(record) else dict):
        return False
    present = _positions(data)
    tag = _tag_position(record)
    if tag is not None and (tag not in present or data[tag] != getattr(record, "tag", None)):  # type: ignore[index]
        return False
    return all(position in present for position, field in _fields(record).items() if field.required)


def _parts(kind: inspect.Type, data: Any) -> dict[Position, inspect.Type]:
    """Returns the types of the items and declared fields that the data has."""
    present = _positions(data)
    if isinstance(kind, _RECORDS):
        return {position: field.type for position, field in _fields(kind).items() if position in present}
    if isinstance(kind, inspect.TupleType):
        return dict(zip(present, kind.item_types))
    if isinstance(kind, inspect.CollectionType):
        return dict.fromkeys(present, kind.item_type)
    value_type: inspect.Type = kind.value_type  # type: ignore[attr-defined]
    return dict.fromkeys(present, value_type)


def _unknown_positions(record: Record, data: Any) -> list[Position]:
    fields = _fields(record)
    others = [position for position in _positions(data) if position not in fields]
    return others and [position for position in others if position not in _reserved_positions(record)]


def _reserved_positions(record: Record) -> list[Position]:
    tag = _tag_position(record)
    tags = [] if tag is None else [tag]
    return [*tags, MODEL_KEY, UNSET_KEY] if isinstance(record, ModelType) else tags


def _positions(data: Any) -> Any:
    return data.keys() if isinstance(data, dict) else range(len(data))


def _fields(record: Record) -> dict[Position, inspect.Field]:
    if _is_array(record):
        return dict(enumerate(record.fields, start=0 if _tag_position(record) is None else 1))
    return {field.encode_name: field for field in record.fields}


def _is_array(record: Record) -> bool:
    return isinstance(record, inspect.NamedTupleType) or getattr(record, "array_like", False)


def _tag_position(record: Record) -> Position | None:
    if not isinstance(record, _TAGGABLE) or record.tag_field is None:
        return None
    return 0 if _is_array(record) else record.tag_field
