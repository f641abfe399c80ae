"""Writes the source of a migration, for the error of a release that needs one.

The `before=` class has the recorded types. It uses the release's own classes wherever they can read the data.
"""

import itertools
import json
import math
import typing
from collections.abc import Collection
from typing import Any, Final, cast

from msgspec import inspect as seen
from msgspec import msgpack

from ..._classes.definition.interface import Interface
from ..._classes.versions.declarations import declarations_of
from ..._tables.index_markers import Index
from ..._util.models import EXTRA_FIELD, MODEL_KEY
from ..._util.wrapped_values import PATH_NAME
from ..._values.codec.compare import is_frozen
from ..._values.types.converted_types import WrappedType
from ..._values.types.records import class_of
from ..._values.types.stored_types import NONE, RECORD, TABLE, VALUES, VARIABLE_TUPLE, Field, Member
from ..._values.types.type_info import FrozenDictType, ModelType, bare, flattened
from ..._values.types.type_text import FLAG_NAME, SCALARS, WRAPPED_TYPES
from ..indexes.indexed_field import path_of
from ..indexes.row_reader import FieldPath
from ..indexes.sort_keys import value_codec
from ..rows.row_type import RowType
from ..state.schema import Schema, members_of, own_schema
from .merging import covers

#: Stands for a value that only the developer can supply.
PLACEHOLDER: Final = "..."

#: The module that has `NotRequired`.
_INDENT: Final = "    "
_COLLECTIONS: Final = {"list": "list", "set": "set", "frozenset": "frozenset", VARIABLE_TUPLE: "tuple"}
#: The containers whose first type must be hashable.
_KEYED: Final = (TABLE, "dict", "set", "frozenset")
#: The scalars that each of these types takes as its argument.
_CASTS: Final = {
    "str": ("int", "float", "Decimal", "UUID", "date", "time", "datetime", VALUES),
    "int": ("str", "bool"),
    "float": ("str", "int", "Decimal"),
    "Decimal": ("str", "int"),
    "UUID": ("str",),
}


def class_line(interface: Interface, active: int) -> str:
    """Returns the first line of the class that follows the version `active`."""
    cls = interface.cls
    words = [base.__name__ for base in cls.__bases__]
    if interface.name != cls.__name__:
        words.append(f"name={_literal(interface.name)}")
    words += [f"version={active + 1}", f"before={cls.__name__}V{active}"]
    return f"class {cls.__name__}({', '.join(words)}):"


def migration_source(interface: Interface, recorded: Schema) -> str:
    """Returns what to write in place of the first line of the class."""
    return _Writer(interface, recorded).source()


class _Writer:
    def __init__(self, interface: Interface, recorded: Schema) -> None:
        self._interface = interface
        self._suffix = f"V{interface.version}"
        self._old = {one.name: one for one in recorded.fields}
        self._outboxes = recorded.outboxes
        self._new = {one.name: one for one in own_schema(interface.cls).schema.fields}
        self._retired = interface.cls.__raftify_retired__
        #: The old field that each new one gets its value from.
        self._sources = _sources([name for name in self._old if name not in self._retired], self._new)
        self._declarations = declarations_of(interface)

        self._imports = {"from raftify_ffi import Datastore, Table"}
        #: The definitions of the old records by their names, inner ones first.
        self._records: dict[str, str] = {}

    def source(self) -> str:
        interface = self._interface
        before = f"{interface.cls.__name__}{self._suffix}"
        version = f", version={interface.version}" if interface.version > 1 else ""
        old_fields = [self._old_field(field) for field in self._old.values()]
        old_fields += map(self._old_outbox, self._outboxes)
        old_class = _block(
            f"class {before}(Datastore, name={_literal(interface.name)}{version}):",
            "# Copy the previous commands and queries here, or calls will fail until the activation.",
            *[f"# In them, use the old records: {', '.join(self._records)}."] * bool(self._records),
            *(old_fields or ["pass"]),
        )

        statements = [line for field in self._new.values() for line in self._assignment(field)]
        upgrade = _block(f"def upgrade(self, old: {before}) -> None:", *(statements or ["pass"]))
        new_class = _block(class_line(interface, interface.version), upgrade, "", "# The fields and methods stay here.")
        return "\n\n".join(["\n".join(sorted(self._imports)), *self._records.values(), old_class, new_class])

    def _own_type(self, name: str) -> seen.Type:
        """A table is described as a dict."""
        return self._interface.layout.fields[name].info

    def _record_sources(self, old: Member, own: Any) -> dict[str, str | None]:
        own_fields = _fields_of(own)
        prefix = f"{class_of(own).__name__}." if own_fields else ""
        return _sources([one.name for one in old.fields if prefix + one.name not in self._retired], own_fields)

    def _is_unchanged(self, name: str) -> bool:
        return name in self._old and name in self._new and covers(self._old[name].type, self._new[name].type)

    # ---- the old types -----------------------------------------------------------------------------------------------

    def _old_field(self, field: Field) -> str:
        target = next((name for name, source in self._sources.items() if source == field.name), None)
        own = None if target is None else self._own_type(target)
        default = _default_text(field, own)

        written = self._declarations.get(f"{self._interface.name}.{field.name}")
        if written and self._is_unchanged(field.name):
            return f"{written} = {default}" if default else written
        if not field.is_table:
            return _declaration(field.name, self._old_type(field.type, own, needs_frozen=True), default)

        text = f"Table[{', '.join(self._old_items(field.type[0], own, needs_frozen=False))}]"
        if target is not None and (indexes := self._old_indexes(field, target)):
            self._imports |= {"import typing", *(f"from raftify_ffi import {type(one).__name__}" for one in indexes)}
            text = f"typing.Annotated[{text}, {', '.join(map(repr, indexes))}]"
        return f"{field.name}: {text}"

    def _old_outbox(self, field: Field) -> str:
        self._imports.add("from raftify_ffi import Outbox")
        line = f"{field.name}: Outbox[{self._old_type(field.type[0].items[0], None, needs_frozen=False)}]"
        own = repr(getattr(self._interface.cls, field.name)) if field.name in self._interface.layout.outboxes else ""
        return line if own in ("", f"Outbox({field.name!r})") else f"{line} = {own}"

    def _old_indexes(self, table: Field, target: str) -> list[Index]:
        """No indexes are recorded in the schema, so these are the release's own, as far as the old rows can have them."""
        declared = cast("RowType | None", self._interface.layout.tables.get(target))
        if declared is None or declared.indexes is None:
            return []
        recorded, own = table.type[0].items[1], _items_of(self._own_type(target))[1]
        if covers(recorded, members_of(own)):
            return declared.indexes.markers

        indexes = []
        for marker in declared.indexes.markers:
            names = [self._old_indexed_name(path_of(own, name), recorded, own) for name in marker.fields]
            if all(names):
                indexes.append(type(marker)(*names))
        return indexes

    def _old_indexed_name(self, path: FieldPath, recorded: list[Member], own: seen.Type) -> str:
        """Returns the old name of an indexed field, or `""` if some old rows lack it, or its type cannot be indexed."""
        own_fields = [field for one in flattened(own) for field in _fields_of(one).values()]
        own_field = next(field for field in own_fields if field.name == path[0])
        name = own_field.encode_name
        records = [member for member in recorded if member.kind != NONE]
        if (counterpart := _counterpart(recorded, own)) is not None:
            name = self._record_sources(records[0], counterpart).get(name) or ""

        found = [field for record in records for field in record.fields if field.name == name]
        if not found or len(found) < len(records):
            return ""

        members = [member for field in found for member in field.type]
        if len(path) > 1:
            inner = self._old_indexed_name(path[1:], members, own_field.type)
            return inner and f"{name}.{inner}"
        try:
            value_codec(members)
        except TypeError:
            return ""
        return name

    def _old_type(self, recorded: list[Member], own: seen.Type | None, needs_frozen: bool) -> str:
        if own is not None and covers(recorded, members_of(own)):
            return self._own_text(own)
        members = sorted(recorded, key=lambda member: member.kind == NONE)
        return " | ".join(self._old_member(member, _counterpart(recorded, own), needs_frozen) for member in members)

    def _old_items(self, member: Member, own: Any, needs_frozen: bool) -> list[str]:
        own_items: list[Any] = _items_of(own)
        if len(own_items) != len(member.items):
            own_items = [None] * len(member.items)
        return [
            self._old_type(item, own_item, needs_frozen or (number == 0 and member.kind in _KEYED))
            for number, (item, own_item) in enumerate(zip(member.items, own_items, strict=True))
        ]

    def _old_member(self, member: Member, own: Any, needs_frozen: bool) -> str:
        if member.kind == RECORD:
            return self._old_record(member, own, needs_frozen)
        prefix = "frozen" * (needs_frozen and member.kind == "dict")
        return prefix + self._member_text(member, self._old_items(member, own, needs_frozen))

    def _old_record(self, record: Member, own: Any, needs_frozen: bool) -> str:
        """Freezes the record only with a reason, because the previous commands may change it in place."""
        own_fields = _fields_of(own)
        has_class = hasattr(own, "fields") and not isinstance(own, seen.TypedDictType)
        frozen = needs_frozen or (has_class and is_frozen(class_of(own)))
        targets = {source: name for name, source in self._record_sources(record, own).items()}
        lines = []
        for field in record.fields:
            own_type = own_fields[targets[field.name]].type if field.name in targets else None
            text = self._old_type(field.type, own_type, needs_frozen)
            default = _default_text(field, own_type)
            if field.is_optional and _is_typed_dict(record, own):
                self._imports.add("import typing")
                text = f"typing.NotRequired[{text}]"
            elif field.is_optional:
                self._imports.add("import msgspec")
                text, default = f"{text} | msgspec.UnsetType", "msgspec.UNSET"

            if default in ("list()", "dict()", "set()") and _is_dataclass(record):
                default = f"dataclasses.field(default_factory={default.removesuffix('()')})"
            lines.append((field.name, text, default))

        stem = class_of(own).__name__ if hasattr(own, "fields") else "Record"
        names = (f"{stem}{number if number > 1 else ''}{self._suffix}" for number in itertools.count(1))
        while True:
            name = next(names)
            definition = _block(
                self._record_line(name, record, own, frozen), *(_record_body(record, lines) or ["pass"])
            )
            if self._records.setdefault(name, definition) == definition:
                return name

    def _record_line(self, name: str, record: Member, own: Any, frozen: bool) -> str:
        options = ["frozen=True"] * frozen
        if record.is_model:
            self._imports.add("import pydantic")
            options += ['extra="allow"'] * any(field.name == EXTRA_FIELD for field in record.fields)
            return f"class {name}({', '.join(['pydantic.BaseModel', *options])}):"
        if _is_typed_dict(record, own):
            return f"class {name}(typing.TypedDict):"
        if _is_dataclass(record):
            self._imports.add("import dataclasses")
            return f"@dataclasses.dataclass{'(frozen=True)' * frozen}\nclass {name}:"

        self._imports.add("import msgspec")
        options += ["array_like=True"] * record.is_array
        if record.tag is not None:
            options += [f"tag_field={_literal(record.tag[0])}", f"tag={_literal(record.tag[1])}"]
        return f"class {name}({', '.join(['msgspec.Struct', *options])}):"

    def _own_text(self, info: seen.Type) -> str:
        texts = []
        for one in flattened(info):
            if hasattr(one, "fields") or isinstance(one, seen.EnumType) or _is_flag(one):
                texts.append(_class_text(one.cls))  # type: ignore[attr-defined]
            else:
                items = list(map(self._own_text, _items_of(one)))
                prefix = "frozen" * isinstance(one, FrozenDictType)
                texts += [prefix + self._member_text(member, items) for member in members_of(one)]
        return " | ".join(texts)

    def _member_text(self, member: Member, items: list[str]) -> str:
        if member.kind == VALUES:
            self._imports.add("import typing")
            return f"typing.Literal[{', '.join(map(_literal, member.values))}]"
        if member.kind == VARIABLE_TUPLE:
            return f"tuple[{items[0]}, ...]"
        return f"{member.kind}[{', '.join(items)}]" if member.items else self._scalar_text(member.kind)

    def _scalar_text(self, kind: str) -> str:
        if kind == "Json":
            self._imports.add("from raftify_ffi import Json")
        if kind == FLAG_NAME:
            self._imports.add("import enum")
            return 'enum.IntFlag("Flags", {})'
        if kind in WRAPPED_TYPES:
            module = "pathlib" if kind == PATH_NAME else "pydantic"
            self._imports.add(f"import {module}")
            return f"{module}.{kind}"
        module = getattr(SCALARS.get(kind), "__module__", "builtins")
        if module == "builtins":
            return kind
        alias = "dt" if module == "datetime" else module  # the application may import the class under that name
        self._imports.add(f"import {module}" if alias == module else f"import {module} as {alias}")
        return f"{alias}.{kind}"

    # ---- `upgrade` ---------------------------------------------------------------------------------------------------

    def _assignment(self, field: Field) -> list[str]:
        target, source = f"self.{field.name}", self._sources.get(field.name)
        if self._is_unchanged(field.name):
            return []
        if field.name not in self._sources and field.is_table:
            return [f"{target} = Table()"]
        if field.name not in self._sources and field.default is not None:
            return []
        if source is None:
            return [f"{target} = {PLACEHOLDER}"]

        old, own = self._old[source], self._own_type(field.name)
        if covers(old.type, field.type):
            return [f"{target} = old.{source}"]
        if not (old.is_table and field.is_table):
            return [f"{target} = {self._converted(f'old.{source}', old.type, own)}"]

        key, row = map(self._converted, ("key", "row"), old.type[0].items, _items_of(own))
        return [f"{target} = Table()", _block(f"for key, row in old.{source}.items():", f"{target}[{key}] = {row}")]

    def _converted(self, value: str, recorded: list[Member], own: seen.Type) -> str:
        """Returns an expression of the new type for an expression of the old one."""
        if covers(recorded, members_of(own)):
            return value
        present = [member for member in recorded if member.kind != NONE]
        target = _counterpart(recorded, own)
        if target is None:
            return PLACEHOLDER

        converted = value if covers(present, members_of(own)) else self._converted_member(value, present[0], target)
        if present == recorded:
            return converted
        is_optional = any(member.kind == NONE for member in members_of(own))
        return f"({None if is_optional else PLACEHOLDER} if {value} is None else {converted})"

    def _converted_member(self, value: str, old: Member, own: Any) -> str:
        new = members_of(own)[-1]
        if old.kind == new.kind == RECORD:
            return self._converted_record(value, old, own)
        if new.kind == VALUES:
            return _converted_value(value, old, new, own)
        if isinstance(own, WrappedType) and old.kind == WRAPPED_TYPES[own.name].__name__:
            return f"{_class_text(own.cls) if _is_flag(own) else self._scalar_text(own.name)}({value})"
        if old.kind in _CASTS.get(new.kind, ()):
            return f"{self._scalar_text(new.kind)}({value})"

        if old.kind in _COLLECTIONS and new.kind in _COLLECTIONS:
            item = self._converted("item", old.items[0], own.item_type)
            return f"{_COLLECTIONS[new.kind]}({item} for item in {value})"
        if old.kind == new.kind == "dict":
            key, item = map(self._converted, ("name", "item"), old.items, _items_of(own))
            entries = f"{{{key}: {item} for name, item in {value}.items()}}"
            return f"frozendict({entries})" if isinstance(own, FrozenDictType) else entries
        return PLACEHOLDER

    def _converted_record(self, value: str, old: Member, own: Any) -> str:
        if _is_typed_dict(old, own):
            return PLACEHOLDER
        old_fields, own_fields = {one.name: one for one in old.fields}, _fields_of(own)
        sources = self._record_sources(old, own)

        arguments = []
        for name, field in own_fields.items():
            if old.is_model and name == EXTRA_FIELD:
                arguments += [f"**{value}.{EXTRA_FIELD}"] * (name in old_fields)
            elif (source_name := sources.get(name)) is not None:
                source = old_fields[source_name]
                converted = self._converted(read := f"{value}.{source.name}", source.type, field.type)
                cannot_be_unset = converted != read or field.required
                arguments.append(f"{field.name}={PLACEHOLDER if source.is_optional and cannot_be_unset else converted}")
            elif field.required or name in sources:
                arguments.append(f"{field.name}={PLACEHOLDER}")

        model_fields = class_of(own).model_fields.values() if isinstance(own, ModelType) else ()
        has_aliases = any(one.validation_alias for one in model_fields)
        return f"{_class_text(own.cls)}{'.model_construct' * has_aliases}({', '.join(arguments)})"


def _is_typed_dict(record: Member, own: Any) -> bool:
    """Whether the old record is written as one. In any other class, an optional field has the default `UNSET`."""
    is_now_a_class = isinstance(own, (seen.StructType, seen.DataclassType))
    has_defaults = any(field.default is not None for field in record.fields)
    has_optional_fields = any(field.is_optional for field in record.fields)
    return has_optional_fields and _is_dataclass(record) and not (is_now_a_class or has_defaults)


def _is_dataclass(record: Member) -> bool:
    """Whether the old record is written as one. That of a `TypedDict` has no defaults."""
    return record.tag is None and not (record.is_array or record.is_model)


def _declaration(name: str, annotation: str, default: str) -> str:
    if default == "dict()" and annotation.startswith("frozendict"):
        default = "frozendict()"
    return f"{name}: {annotation} = {default}" if default else f"{name}: {annotation}"


def _record_body(record: Member, fields: list[tuple[str, str, str]]) -> list[str]:
    """Takes the arguments of `_declaration`. A field without a default must not follow one that has a default."""
    if record.is_model:
        fields = [field for field in fields if field[0] != EXTRA_FIELD]
    if not record.is_array:
        fields = sorted(fields, key=lambda field: bool(field[2]))
    last_required = max((number for number, field in enumerate(fields) if not field[2]), default=-1)
    tag_field, tag = record.tag or ("", "")
    name_line = [f"{MODEL_KEY} = {_literal(tag)}"] if tag_field == MODEL_KEY else []
    return name_line + [
        _declaration(name, annotation, default if number > last_required else "")
        for number, (name, annotation, default) in enumerate(fields)
    ]


def _default_text(field: Field, own: seen.Type | None) -> str:
    """Returns the recorded default if it is simple, or `""`. With it, the class also fits a backup from before the field."""
    if field.default is None:
        return ""
    value = msgpack.decode(field.default)
    if value is None:
        return "None"

    present = [member for member in field.type if member.kind != NONE]
    kind = present[0].kind if len(present) == 1 else ""
    if kind == VALUES:
        target = _counterpart(field.type, own)
        uses_enum = isinstance(target, seen.EnumType) and own is not None and covers(field.type, members_of(own))
        return f"{_class_text(target.cls)}({_literal(value)})" if uses_enum else _literal(value)  # type: ignore[union-attr]
    if kind in (*_COLLECTIONS, "dict"):
        return "" if value else f"{_COLLECTIONS.get(kind, kind)}()"
    if kind == "float":
        return repr(value) if math.isfinite(value) else ""
    return _literal(value) if kind == type(value).__name__ and kind in ("bool", "int", "str", "bytes") else ""


def _converted_value(value: str, old: Member, new: Member, own: Any) -> str:
    """An enum member keeps its name if it can, and otherwise its value."""
    targets = {source: target for target, source in _sources(old.values, new.values).items()}
    targets |= {old.names[name]: target for name, target in new.names.items() if name in old.names}
    pairs = [
        f"{_literal(one)}: {_literal(targets[one]) if one in targets else PLACEHOLDER}"
        for one in old.values
        if targets.get(one) != one
    ]

    converted = f"{{{', '.join(pairs)}}}.get({value}, {value})" if pairs else value
    return f"{_class_text(own.cls)}({converted})" if isinstance(own, seen.EnumType) else converted


def _sources(old: Collection[Any], new: Collection[Any]) -> dict[Any, Any]:
    """Returns the old name of each new one that may have one. It is None if there are several candidates.

    A default must not stand in for such a value, because the migration would then drop the data without an error.
    """
    sources: dict[Any, Any] = {name: name for name in new if name in old}
    added = [name for name in new if name not in old]
    missing = [name for name in old if name not in new]
    if len(added) == len(missing) == 1:
        sources[added[0]] = missing[0]
    elif missing:
        sources |= dict.fromkeys(added)
    return sources


def _counterpart(recorded: list[Member], own: seen.Type | None) -> seen.Type | None:
    """Returns the release's type without None, unless either type is a union of several others."""
    if own is None or sum(member.kind != NONE for member in recorded) != 1:
        return None
    present = [one for one in flattened(own) if not isinstance(one, seen.NoneType)]
    return present[0] if len(present) == 1 else None


def _is_flag(info: seen.Type) -> bool:
    return isinstance(info, WrappedType) and info.name == FLAG_NAME


def _items_of(info: Any) -> list[seen.Type]:
    info = None if info is None else bare(info)
    if isinstance(info, seen.DictType):
        return [info.key_type, info.value_type]
    if isinstance(info, seen.CollectionType):
        return [info.item_type]
    return list(getattr(info, "item_types", ()))


def _fields_of(info: Any) -> dict[str, seen.Field]:
    return {field.encode_name: field for field in getattr(info, "fields", ())}


def _class_text(cls: Any) -> str:
    if arguments := typing.get_args(cls):
        return f"{cls.__name__}[{', '.join(map(_class_text, arguments))}]"
    return str(getattr(cls, "__qualname__", cls)).rpartition("<locals>.")[2]


def _literal(value: str | int) -> str:
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str) else repr(value)


def _block(first: str, *body: str) -> str:
    lines = "\n".join(body).split("\n")
    return "\n".join([first, *(f"{_INDENT}{line}" if line else "" for line in lines)])
