"""Finds the field that an index names, which may belong to a nested record, as in `"address.city"`."""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec import inspect as seen

from ..._values.types.declared_members import Members, members_held_as_values, members_in
from ..._values.types.records import class_of
from ..._values.types.renamed_types import as_stored
from ..._values.types.stored_types import RECORD, Member, type_text
from ..._values.types.type_info import ModelType, flattened
from ..state.schema import members_of
from .row_reader import FieldPath
from .sort_keys import ValueCodec, value_codec

_SUPPORTED_TYPES: Final = (
    "str, bytes, int, bool, float, Decimal, UUID, datetime, date, an enum, a Literal or a fixed-length tuple of those, "
    "with or without None"
)


class IndexedField(NamedTuple):
    path: FieldPath
    stored_path: FieldPath
    #: For each name of the path, whether existing rows may lack it. A new default for any other one changes no entry.
    is_optional: tuple[bool, ...]
    #: The types that it has in any of the records.
    type: list[Member]
    codec: ValueCodec
    #: The members of its enums, whose values are all that the index has.
    enum_members: Members

    def places_in(self, members: list[Member]) -> Iterator[Any]:
        """Yields the position in an array and the default, for each field on the path through a stored type."""
        for name, is_optional in zip(self.stored_path, self.is_optional):
            records, members = members, []
            for record in records:
                for position, field in enumerate(record.fields):
                    if field.name == name:
                        yield position if record.is_array else None, field.default if is_optional else None
                        members += field.type


def indexed_field(where: str, row: seen.Type, name: str) -> IndexedField:
    """Raises `TypeError` unless all rows of this type have such a field, and it can be indexed."""
    path = path_of(row, name)
    types, stored_path, is_optional = [as_stored(row)], [], []
    for depth in range(len(path)):
        fields = _fields_at(where, types, path[: depth + 1])
        records, types = types, [field.type for field in fields]
        stored_path.append(fields[0].encode_name)
        is_optional.append(not all(field.required for field in fields))

    enum_members = [member for info in types for member in members_in(info)]
    for record in (one for info in records for one in flattened(info) if isinstance(one, ModelType)):
        enum_members += members_held_as_values(record.cls).get(path[-1], ())

    members: list[Member] = []
    for info in types:
        members += [member for member in members_of(info) if member not in members]
    try:
        codec = value_codec(members)
    except TypeError:
        raise TypeError(
            f"{where} names {name}, which is {type_text(members)}; an indexed field must be {_SUPPORTED_TYPES}"
        ) from None
    return IndexedField(path, tuple(stored_path), tuple(is_optional), members, codec, tuple(enum_members))


def path_of(row: seen.Type, name: str) -> FieldPath:
    """The key of a `TypedDict` may itself contain a dot."""
    is_own_field = any(field.name == name for record in flattened(row) for field in getattr(record, "fields", ()))
    return (name,) if is_own_field else tuple(name.split("."))


def _fields_at(where: str, types: list[seen.Type], path: FieldPath) -> list[seen.Field]:
    """Returns the last field of the path, from each record of these types."""
    name, parent = ".".join(path), ".".join(path[:-1])
    records: list[Any] = [one for info in types for one in flattened(info) if not isinstance(one, seen.NoneType)]
    if not records or not all(hasattr(one, "fields") for one in records):
        if parent:
            raise TypeError(
                f"{where} names {name}, but {parent} is not a record; store that value in a field of its own"
            )
        raise TypeError(f"{where} needs rows with named fields; store a dataclass, a model or another record")

    if len({one.is_array for info in types for one in members_of(info) if one.kind == RECORD}) > 1:
        raise TypeError(
            f"{where} names {name}, but only some of its records are stored as arrays; make the records of the union "
            "tagged Structs"
        )

    fields = []
    for record in records:
        by_name = {field.name: field for field in record.fields}
        if path[-1] not in by_name:
            raise TypeError(
                f"{where} names {name}, which is not a field of {class_of(record).__name__}; use one of "
                f"{', '.join(by_name)}. To index a computed value, store it in a field of its own"
            )
        fields.append(by_name[path[-1]])

    if len({field.encode_name for field in fields}) > 1:
        raise TypeError(f"{where} names {name}, which the records of the union store under different names; use one")
    return fields
