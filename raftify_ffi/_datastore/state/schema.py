"""The types that a datastore's state records (docs/internals/objects-format.md, "Datastores").

A schema has no constraints, commands, or names of classes, so a release can change those freely.
"""

import dataclasses
import enum
import functools
from typing import Any, Final

import msgspec
from msgspec import NODEFAULT, msgpack
from msgspec import inspect as seen
from msgspec.structs import replace

from ..._classes.definition.layout import Layout
from ..._classes.definition.replicated import layout_of
from ..._context.moment import in_format
from ..._formats import DATASTORE_FORMAT
from ..._values.codec.lossless import is_lossless
from ..._values.codec.row_codec import RowEncoder
from ..._values.types.annotations import analyze_type
from ..._values.types.any_as_json import with_any_as_json
from ..._values.types.constant_factories import recorded_default
from ..._values.types.converted_types import MemberLiteral, WrappedType
from ..._values.types.json_type import JsonType
from ..._values.types.records import class_of
from ..._values.types.renamed_types import as_stored
from ..._values.types.stored_types import (
    NONE,
    OUTBOX,
    RECORD,
    TABLE,
    VALUES,
    VARIABLE_TUPLE,
    Field,
    Member,
    sorted_values,
)
from ..._values.types.type_info import COLLECTION_TYPES, SCALAR_NAMES, ModelType, annotation_of, flattened
from ..._values.types.type_text import FLAG_NAME


class Schema(msgspec.Struct, omit_defaults=True):
    fields: list[Field]
    #: They have no data in the datastore itself.
    outboxes: list[Field] = []


class OwnSchema(msgspec.Struct):
    """What one release declares."""

    class_name: str
    schema: Schema
    #: The entries of `retired=`.
    retired: frozenset[str]


encode_schema: Final = msgpack.Encoder().encode
decode_schema: Final = msgpack.Decoder(Schema).decode


# ---- describing a class ----------------------------------------------------------------------------------------------


def own_schema(cls: type[Any]) -> OwnSchema:
    layout = layout_of(cls)
    fields = {one.name: one for one in schema_of(layout, has_class_names=True).fields}

    # `@dataclass` runs after the layout is made.
    for name, declared in getattr(cls, "__dataclass_fields__", {}).items():
        if name in layout.fields and name not in layout.tables:
            default = NODEFAULT if declared.default is dataclasses.MISSING else declared.default
            default = recorded_default(default, declared.default_factory)
            data = _Describer(has_defaults=True).encoded(layout.fields[name].info, default)
            field = fields[layout.stored_names[name]]
            fields[field.name] = replace(field, default=field.default or data)

    describer = _Describer(has_defaults=True, has_class_names=True)
    outboxes = [
        describer.named(name, Field(layout.stored_names[name], [Member(OUTBOX, [describer.members(kind.stored)])]))
        for name, kind in layout.outboxes.items()
    ]
    return OwnSchema(cls.__name__, Schema(list(fields.values()), _by_name(outboxes)), cls.__raftify_retired__)


def _by_name(fields: list[Field]) -> list[Field]:
    return sorted(fields, key=lambda field: field.name)


def members_of(info: seen.Type) -> list[Member]:
    return _Describer(has_defaults=True).members(as_stored(info))


@functools.lru_cache(maxsize=256)
def schema_of(layout: Layout, *, has_defaults: bool = True, has_class_names: bool = False) -> Schema:
    """A default may differ between processes, as `datetime.now()` does. So only the leader records defaults."""
    describer = _Describer(has_defaults, has_class_names)
    fields = []
    for name, kind in layout.fields.items():
        stored_name, members = layout.stored_names[name], describer.members(kind.stored)
        if name in layout.tables:
            field = Field(stored_name, [Member(TABLE, members[0].items)])
        else:
            default = layout.marked[name].default() if name in layout.marked else layout.initial.get(name, NODEFAULT)
            field = Field(stored_name, members, describer.encoded(kind.info, default))
        fields.append(describer.named(name, field))
    return Schema(_by_name(fields))


class _Describer:
    def __init__(self, has_defaults: bool, has_class_names: bool = False) -> None:
        self._has_defaults = has_defaults
        self._has_class_names = has_class_names

    def named(self, name: str, field: Field) -> Field:
        return replace(field, declared_name=name) if self._has_class_names and name != field.name else field

    def members(self, info: seen.Type) -> list[Member]:
        found, choices = [], Member(VALUES)
        for one in flattened(info):
            if isinstance(one, seen.EnumType):
                members: dict[str, enum.Enum] = dict(one.cls.__members__)
                choices.values += [member.value for member in members.values()]
                choices.names |= {name: members[name].value for name in sorted(members)}
            elif isinstance(one, seen.LiteralType):
                choices.values += [value for value in one.values if value is not None]
                choices.names |= one.names if isinstance(one, MemberLiteral) else {}
                found += [Member(NONE)] if None in one.values else []
            else:
                found.append(self._member(one))

        if choices.values:
            found.append(replace(choices, values=sorted_values(choices.values)))
        by_identity = {one.identity: one for one in found}
        return [by_identity[identity] for identity in sorted(by_identity)]

    def _member(self, info: Any) -> Member:
        if type(info) in SCALAR_NAMES:
            return Member(SCALAR_NAMES[type(info)])
        if type(info) in COLLECTION_TYPES:
            return Member(COLLECTION_TYPES[type(info)].__name__, [self.members(info.item_type)])
        if isinstance(info, seen.VarTupleType):
            return Member(VARIABLE_TUPLE, [self.members(info.item_type)])
        if isinstance(info, seen.TupleType):
            return Member("tuple", [self.members(item) for item in info.item_types])
        if isinstance(info, seen.DictType):
            return Member("dict", [self.members(info.key_type), self.members(info.value_type)])
        if isinstance(info, WrappedType):
            flags = info.cls.__members__ if info.name == FLAG_NAME else {}
            return Member(info.name, names={name: flags[name].value for name in sorted(flags)})
        if isinstance(info.cls, JsonType):
            return Member("Json")
        return self._record(info)

    def _record(self, info: Any) -> Member:
        is_array = isinstance(info, seen.NamedTupleType) or getattr(info, "array_like", False)
        tag = None if getattr(info, "tag", None) is None else (info.tag_field, info.tag)

        fields = []
        for one in info.fields:
            default = recorded_default(one.default, one.default_factory)
            has_default = one.default is not NODEFAULT or one.default_factory is not NODEFAULT
            is_optional = not (one.required or has_default or is_array)
            field = Field(one.encode_name, self.members(one.type), self.encoded(one.type, default), is_optional)
            fields.append(self.named(one.name, field))
        fields = fields if is_array else _by_name(fields)
        record = Member(RECORD, fields=fields, tag=tag, is_array=is_array, is_model=isinstance(info, ModelType))
        return replace(record, class_name=class_of(info).__name__) if self._has_class_names else record

    def encoded(self, info: seen.Type, default: Any) -> bytes | None:
        """Returns None if there is no default, or if it is not a value of the type."""
        if default is NODEFAULT or not self._has_defaults:
            return None
        if is_lossless(info, default):
            return msgpack.encode(default)
        try:
            encode = RowEncoder(analyze_type(with_any_as_json(annotation_of(info)))).encode
            return bytes(in_format(DATASTORE_FORMAT, encode, default))
        except TypeError, ValueError, OverflowError, msgspec.MsgspecError:
            return None
