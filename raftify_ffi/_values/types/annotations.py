"""Inspects the type annotations of a `Replicated` class. Checks that their values survive a round trip through the
codec, and builds the type text that nodes compare in a state's head.
"""

import collections
import dataclasses
import enum
import json
import typing
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from msgspec import inspect as seen

from ..._util.models import UNSET_KEY, is_model
from ..._util.stored_objects import Objects
from ..._util.wrapped_values import SECRET_NAMES
from ..codec.compare import is_frozen
from .added_values import AddedValue, added_values_in, marked_values
from .additions import Addition, additions_in, marked_fields, reject_misplaced
from .converted_types import MemberLiteral, WrappedType
from .generics import open_parameters
from .json_type import JsonType
from .model_fields import validated_type
from .renamed_types import as_stored, renamed_field_in
from .resolving import resolved
from .stored_as import reject_misplaced_marker
from .table_types import TableBacked
from .type_info import (
    COLLECTION_TYPES,
    SCALAR_NAMES,
    FrozenDictType,
    ModelType,
    all_types,
    bare,
    constraints,
    has_models,
    objects_in,
    recursion_error,
    type_info,
)
from .type_text import FLAG_NAME

#: The supported types, for messages.
SUPPORTED_TYPES: Final = (
    "bool, int, float, str, bytes, None, datetime, date, time, timedelta, Decimal, UUID, Path, Enum, Literal, list, set, frozenset, "
    "tuple, dict, frozendict, dataclasses, pydantic's models, URLs and secrets, NamedTuple, TypedDict, msgspec.Struct and raftify_ffi.Json"
)
NOT_STATE_ADVICE: Final = (
    "Whatever commands change must be a declared field to be replicated, such as `next_id: int` for a counter. "
    "Keep only what is not state, such as a logger, at module level or in a ClassVar"
)
_JSON_ADVICE: Final = "raftify_ffi.Json, as in `dict[str, Json]`"
_MODEL_FIELD_ADVICE: Final = "Declare the field with a supported type, such as str, and check it in a field_validator"
#: What to write instead of the common collections that are not supported.
_REPLACEMENTS: Final[dict[object, str]] = {
    collections.defaultdict: "Use a dict, with `setdefault` in commands and `get` in queries",
    collections.Counter: "Use a dict, and count with `counts[key] = counts.get(key, 0) + 1`",
    collections.OrderedDict: "Use a dict, which also keeps its order. To move a key to the end, pop it and assign it again",
    collections.deque: "Use a list, with `pop(0)` for `popleft()`",
}

#: The Python types that msgspec writes and reads without a loss if a value has exactly that type.
_LOSSLESS_TYPES: Final = {type(seen.type_info(cls)): cls for cls in (type(None), bool, int, float, str, bytes)}


class Kind(NamedTuple):
    """Information about an annotated type."""

    annotation: Any
    #: Its `type_info`. The names in string annotations may later be gone, or refer to other classes.
    info: seen.Type
    #: The same with the names of `StoredAs`, which rows, calls and results have. Without a marker, it is `info`.
    stored: seen.Type
    #: The stored type as text. It is identical in every release and on every Python version.
    text: str
    #: Whether values of the type are deeply immutable, so that a reference is as good as a copy.
    fixed: bool
    #: Whether it contains a set, whose order differs between processes.
    sets: bool
    #: Whether it contains an int. An int beyond 64 bits is encoded as text.
    ints: bool
    #: Whether it contains a float, for which Python also accepts an int.
    floats: bool
    #: Whether a value may be or hold a nan, which is not equal to itself.
    nans: bool
    #: Whether it contains a class. The codec ignores unknown fields of a class, and fills in defaults.
    records: bool
    #: Whether it contains a dataclass. Decoded instances lack the attributes that were not sent.
    dataclasses: bool
    #: Whether it contains a `datetime`. Encoding converts its time zone to UTC.
    dates: bool
    #: Whether it contains a `datetime` or a `time`, which may have a time zone.
    times: bool
    #: Whether it contains a class with `__post_init__`, which msgspec calls on each object that it decodes.
    hooks: bool
    #: Whether it contains a dataclass field with `init=False`. msgspec leaves out such a field while only the class
    #: holds its default.
    unassigned: bool
    #: Whether it contains a NamedTuple, whose decoder rejects the fields of a later version.
    named_tuples: bool
    #: Whether it contains `Json`.
    json: bool
    #: The enums in it, by their path within the type. Each maps member names to values as JSON.
    enums: dict[str, dict[str, str]]
    #: What a node logs about the type when it starts. A rejected activation logs this text, so it must not change.
    warnings: tuple[str, ...]
    #: Whether it is a plain scalar or a union of them, with or without limits.
    scalar: bool
    #: The classes of such a scalar's values, if it has no limits. Empty for any other type.
    exact: frozenset[type]
    #: The classes whose fields are all plain scalars other than float.
    flat: frozenset[type]
    #: The container type (dict, list or set) if a field of this type is written in pieces, otherwise None.
    container: type | None
    #: The class version that `text` describes, or None for the newest.
    version: int | None = None
    #: The fields of records in it that are marked with `Since`, and the subset that this version lacks.
    additions: tuple[Addition, ...] = ()
    hidden: tuple[Addition, ...] = ()
    #: The same for enum members and `Literal` values.
    added_values: tuple[AddedValue, ...] = ()
    hidden_values: tuple[AddedValue, ...] = ()
    #: The text and the class of each record and enum in it, for messages.
    classes: tuple[tuple[str, Any], ...] = ()
    #: Whether it contains a pydantic model or another object that msgspec does not support. The encoders take it.
    models: Objects = False
    #: Whether it is the type of an argument. Only then do `info` and `text` have the constraints of models.
    is_argument: bool = False

    @property
    def declared_text(self) -> str:
        """Like `text`, with the names that the application uses, for messages."""
        return self.text if self.stored is self.info else _TypeWalk(self.version).text(self.info)

    @property
    def marks(self) -> dict[int, str]:
        """The versions that have added something to the type, each with the name of one such thing."""
        return {one.version: one.name for one in self.added_values} | {one.version: one.name for one in self.additions}


_RECORD_KINDS: Final = (seen.StructType, seen.DataclassType, seen.NamedTupleType)


class _TypeWalk:
    """Walks a type once. Raises `TypeError` if a value would not survive a round trip through the codec."""

    def __init__(self, version: int | None = None) -> None:
        self._version = version
        self.has_additions = self.named_tuples = self.times = self.json = False
        self.fixed = True
        self.sets = self.ints = self.floats = self.nans = self.records = self.dataclasses = self.dates = self.hooks = (
            self.unassigned
        ) = False
        self.enums: dict[str, dict[str, str]] = {}
        self.warnings: list[str] = []
        self.has_added_values = False
        self.classes: list[tuple[str, Any]] = []
        #: The classes whose fields are currently being inspected.
        self._within: list[Any] = []

    def text(self, kind: seen.Type, path: str = "") -> str:
        marked = marked_values(kind) or marked_values(bare(kind))
        self.has_added_values |= bool(marked)
        hidden = [value for value, version in marked.items() if self._version is not None and version > self._version]
        kind = bare(kind)
        if (name := SCALAR_NAMES.get(type(kind))) is not None:
            self.ints |= isinstance(kind, seen.IntType)
            self.floats |= isinstance(kind, seen.FloatType)
            self.nans |= isinstance(kind, (seen.FloatType, seen.DecimalType))
            self.dates |= isinstance(kind, seen.DateTimeType)
            self.times |= isinstance(kind, (seen.DateTimeType, seen.TimeType))
            return name + _limits(kind)
        if (collection := COLLECTION_TYPES.get(type(kind))) is not None:
            self.sets |= not isinstance(kind, seen.ListType)
            self.fixed &= isinstance(kind, seen.FrozenSetType)
            item: seen.Type = kind.item_type  # type: ignore[attr-defined]
            text = self.text(item, path) if collection is list else self._hashable(item, path)
            return f"{collection.__name__}[{text}]{_limits(kind)}"
        if isinstance(kind, seen.VarTupleType):
            return f"tuple[{self.text(kind.item_type, path)}, ...]{_limits(kind)}"
        if isinstance(kind, seen.TupleType):
            items = (self.text(one, f"{path}[{number}]") for number, one in enumerate(kind.item_types))
            return f"tuple[{', '.join(items)}]"
        if isinstance(kind, seen.DictType):
            if isinstance(kind.key_type, (seen.StructType, seen.DataclassType, seen.TypedDictType, seen.DictType)):
                raise TypeError(
                    "dict keys must be scalars, tuples or NamedTuples, so that clients in any language can read them; "
                    "make the key's class a NamedTuple"
                )
            if has_models(kind.key_type):
                raise TypeError("a dict key cannot contain a pydantic model; use a NamedTuple")
            if any(isinstance(one, WrappedType) and one.name in SECRET_NAMES for one in all_types(kind.key_type)):
                raise TypeError("a dict key cannot contain a secret, because keys are not masked; make it a value")
            is_frozendict = isinstance(kind, FrozenDictType)
            self.fixed &= is_frozendict
            key, value = self._hashable(kind.key_type, f"{path}[key]"), self.text(kind.value_type, f"{path}[value]")
            return f"{'frozendict' if is_frozendict else 'dict'}[{key}, {value}]{_limits(kind)}"
        if isinstance(kind, seen.UnionType):
            return " | ".join(sorted(filter(None, (self.text(one, path + _member_path(one)) for one in kind.types))))
        if isinstance(kind, seen.EnumType):
            members = {name: one.value for name, one in kind.cls.__members__.items() if one.value not in hidden}
            self.enums[path] = {name: json.dumps(value) for name, value in members.items()}
            text = _values(one.value for one in kind.cls if one.value not in hidden)
            self.classes.append((text, kind.cls))
            return text
        if isinstance(kind, WrappedType):
            return self._flag(kind.cls, path) if kind.name == FLAG_NAME else kind.name
        if isinstance(kind, MemberLiteral):
            names = {name: json.dumps(value) for name, value in kind.names.items() if value not in hidden}
            self.enums[path] = self.enums.get(path, {}) | names
        if isinstance(kind, seen.LiteralType):
            return _values(value for value in kind.values if value not in hidden)
        if isinstance(kind, (seen.StructType, seen.DataclassType, seen.TypedDictType, seen.NamedTupleType)):
            text = self._class(kind, path)
            self.classes.append((text, typing.get_origin(kind.cls) or kind.cls))
            return text
        is_in_model = bool(self._within) and is_model(self._within[-1])
        if isinstance(kind, seen.AnyType):
            json_type = "pydantic.JsonValue, as in `dict[str, JsonValue]`" if is_in_model else _JSON_ADVICE
            raise TypeError(
                "Any is not supported, nor is a list or dict without item types; write list[int], for example. "
                f"For any JSON value, use {json_type}. "
                f"Supported types: {SUPPORTED_TYPES}"
            )
        named = getattr(kind, "cls", None)
        if isinstance(named, JsonType):
            self.json, self.fixed = True, False
            return "Json"
        name = named.__name__ if isinstance(named, type) else type(kind).__name__.removesuffix("Type")
        if isinstance(origin := typing.get_origin(named) or named, type) and issubclass(origin, TableBacked):
            raise TypeError("a Table can only be the type of a field; use a dict here")
        if isinstance(named, type) and hasattr(named, "__raftify__"):
            if open_parameters(named):
                raise TypeError(
                    f"{name} is generic; define a subclass with concrete type arguments, and use that here: "
                    f"`class Numbers({name}[int])`"
                )
            raise TypeError(
                f"{name} derives from Replicated, so it can only be the type of a field or of a dict's values: "
                f"`one: {name}`, `many: dict[str, {name}]`"
            )
        if not is_in_model and (validated := validated_type(named)) is not None:
            raise TypeError(
                f"{name} is supported only within a pydantic model; make it the field of a model, or declare "
                f"{validated[0].__name__}"
            )
        advice = _REPLACEMENTS.get(origin, _MODEL_FIELD_ADVICE if is_in_model else NOT_STATE_ADVICE)
        raise TypeError(
            f"{name} is not supported, because it cannot be serialized and restored unchanged. {advice}. "
            f"Supported types: {SUPPORTED_TYPES}"
        )

    def _flag(self, cls: type[enum.Flag], path: str) -> str:
        """Its bits are part of the text, because a node that lacks one may reject a value."""
        self.enums[path] = {name: json.dumps(one.value) for name, one in cls.__members__.items()}
        return f"{FLAG_NAME}[{_values({one.value for one in cls.__members__.values()})}]"

    def _hashable(self, kind: seen.Type, path: str) -> str:
        had_json, self.json = self.json, False
        text = self.text(kind, path)
        if self.json:
            raise TypeError("Json cannot be a dict key or a set item, because it may be a list or a dict; use str")
        self.json = had_json
        return text

    def _class(
        self, kind: seen.StructType | seen.DataclassType | seen.TypedDictType | seen.NamedTupleType, path: str
    ) -> str:
        """Describes a class by its fields. Its name is left out, because that is private to the application."""
        cls: Any = typing.get_origin(kind.cls) or kind.cls
        if kind.cls in self._within:
            raise recursion_error(cls)
        ordered = isinstance(kind, seen.NamedTupleType)
        self.named_tuples |= ordered
        tag = "" if getattr(kind, "tag", None) is None else f"{kind.tag_field}={json.dumps(kind.tag)}"  # type: ignore[union-attr]
        self.records = True
        self.hooks |= isinstance(kind, (seen.StructType, seen.DataclassType)) and hasattr(cls, "__post_init__")
        if isinstance(kind, seen.StructType):
            if cls.__struct_config__.omit_defaults:
                raise TypeError(
                    f"{cls.__name__} has omit_defaults=True, so stored values would change whenever its defaults do; "
                    "remove that option"
                )
            self.fixed &= cls.__struct_config__.frozen
            ordered = kind.array_like
        elif isinstance(kind, ModelType):
            self.fixed &= is_frozen(cls)
        elif isinstance(kind, seen.DataclassType):
            if not hasattr(cls, "__dataclass_params__"):
                raise TypeError(
                    f"{cls.__name__} is an attrs class, which is not supported; use a dataclass or a msgspec.Struct"
                )
            if hasattr(cls, "__pydantic_validator__"):
                self.warnings.append(
                    f"{cls.__name__} is a pydantic dataclass, whose validators and constraints do not run on the nodes; use a "
                    "plain dataclass, with Annotated[..., msgspec.Meta(...)] for constraints"
                )
            self.dataclasses = True
            self.unassigned |= not all(field.init for field in dataclasses.fields(cls))
            self.fixed &= cls.__dataclass_params__.frozen
        elif isinstance(kind, seen.TypedDictType):
            self.fixed = False
        self._within.append(kind.cls)
        # Defaults do not count, because every field is written.
        absent = isinstance(kind, seen.TypedDictType)
        marked = marked_fields(cls)
        self.has_additions |= bool(marked)
        fields = [f"{UNSET_KEY}?: list[str]"] if isinstance(kind, ModelType) else []
        for one in kind.fields:
            enums = dict(self.enums)
            text = self._field(cls, one, path)
            if one.name in marked and self._version is not None and marked[one.name][1] > self._version:
                self.enums = enums
            else:
                fields.append(f"{one.encode_name}{'?' if absent and not one.required else ''}: {text}")
        self._within.pop()
        named = ", ".join(filter(None, [tag, *(fields if ordered else sorted(fields))]))
        return f"({named})" if ordered else f"{{{named}}}"

    def _field(self, cls: type[Any], field: seen.Field, path: str) -> str:
        try:
            return self.text(field.type, f"{path}.{field.encode_name}")
        except TypeError as error:
            if not is_model(cls):
                raise
            raise TypeError(f"{cls.__name__}.{field.name}: {error}") from None


def _member_path(kind: seen.Type) -> str:
    """Distinguishes the members of a union that could otherwise contain enums at the same path."""
    kind = bare(kind)
    if isinstance(kind, (seen.StructType, ModelType)) and kind.tag is not None:
        return f"[{kind.tag}]"
    if isinstance(kind, seen.EnumType):
        return "[str]" if any(isinstance(one.value, str) for one in kind.cls) else "[int]"
    return "[item]" if type(kind) in COLLECTION_TYPES or isinstance(kind, seen.VarTupleType) else ""


def _values(values: Iterable[Any]) -> str:
    return " | ".join(sorted(json.dumps(value) for value in values))


def _limits(kind: seen.Type) -> str:
    """Returns the text for constraints such as `Annotated[int, msgspec.Meta(ge=0)]`."""
    said = [f"{name}={json.dumps(limit)}" for name, limit in constraints(kind).items()]
    return f"({', '.join(said)})" if said else ""


def analyze_type(annotation: Any, version: int | None = None, *, is_argument: bool = False) -> Kind:
    """Inspects an annotation. Raises `TypeError` for an unsupported type."""
    annotation = resolved(annotation)
    reject_misplaced(annotation)
    reject_misplaced_marker(annotation)
    info = type_info(annotation, is_argument=is_argument)
    stored = as_stored(info)
    kind = bare(info)
    objects = objects_in(info)
    found = _TypeWalk(version)
    text = found.text(stored)
    if found.has_additions and stored is not info:
        raise since_beside_stored_as(renamed_field_in(stored))

    values = tuple(added_values_in(info)) if found.has_added_values else ()
    additions = tuple(sorted(additions_in(kind), key=lambda one: one.version)) if found.has_additions else ()
    parts = kind.types if isinstance(kind, seen.UnionType) else (kind,)
    plain = all(type(part) in _LOSSLESS_TYPES and not _limits(part) for part in parts)
    containers: dict[type[seen.Type], type] = {seen.DictType: dict, seen.ListType: list, seen.SetType: set}
    return Kind(
        annotation=annotation,
        info=info,
        stored=stored,
        text=text,
        fixed=found.fixed,
        sets=found.sets,
        ints=found.ints,
        floats=found.floats,
        nans=found.nans,
        records=found.records,
        dataclasses=found.dataclasses,
        dates=found.dates,
        times=found.times,
        hooks=found.hooks,
        unassigned=found.unassigned,
        named_tuples=found.named_tuples,
        json=found.json,
        enums=found.enums,
        warnings=tuple(found.warnings),
        scalar=all(type(bare(part)) in _LOSSLESS_TYPES for part in parts),
        exact=frozenset(_LOSSLESS_TYPES[type(part)] for part in parts) if plain else frozenset(),
        flat=frozenset(
            part.cls
            for part in parts
            if isinstance(part, _RECORD_KINDS) and not objects and all(map(_is_plain, part.fields))
        ),
        container=containers.get(type(kind)) if not _limits(kind) else None,
        version=version,
        additions=additions,
        hidden=tuple(one for one in additions if version is not None and one.version > version),
        added_values=values,
        hidden_values=tuple(one for one in values if version is not None and one.version > version),
        classes=tuple(found.classes),
        models=objects,
        is_argument=is_argument,
    )


def since_beside_stored_as(renamed: str) -> TypeError:
    """`Since` converts encoded values by their declared keys."""
    return TypeError(
        f"{renamed} has StoredAs, which cannot be combined with Since; remove Since, because a datastore does not need it"
    )


def kind_at(kind: Kind, version: int) -> Kind:
    """Returns the type as a class version sees it: without the fields and values that were added later."""
    if max(kind.marks, default=0) <= version:
        return kind
    return analyze_type(kind.annotation, version, is_argument=kind.is_argument)


class OlderKinds:
    """Shares the results of `kind_at`, because many commands of a class use the same types."""

    def __init__(self) -> None:
        self._known: dict[object, Kind] = {}

    def at(self, kind: Kind, version: int) -> Kind:
        if not (kind.additions or kind.added_values):
            return kind

        key = kind.text, kind.classes, kind.is_argument, version  # an annotation need not be hashable
        known = self._known.get(key)
        if known is None or known.annotation != kind.annotation:
            known = self._known[key] = kind_at(kind, version)
        return known


def _is_plain(field: seen.Field) -> bool:
    kind = bare(field.type)
    return type(kind) in _LOSSLESS_TYPES and not isinstance(kind, seen.FloatType)
