"""Converts annotations to the trees of `msgspec.inspect`, and back. A pydantic model is one more kind of record in them."""

import copy
import dataclasses
import typing
from collections.abc import Callable, Iterator
from typing import Annotated, Any, Final, Literal, Union

import msgspec
from msgspec import inspect as seen

from ..._old_data.slow_patterns import is_slow
from ..._util.models import MODEL_KEY, allows_extra, is_model
from ..._util.stored_objects import Objects, StoredObjects
from .converted_types import (
    ANY_IS_JSON,
    ConvertedType,
    DefaultAsJson,
    JsonFromAny,
    LoadedType,
    WrappedType,
    converted_type,
    reject_ambiguous,
    with_merged_enums,
)
from .json_type import Json
from .model_fields import FieldTranslator, is_fixed_tuple, model_fields, prepare_model
from .model_unions import Tag, reject_maps_beside_models, tags_of
from .record_hints import is_record, mirror_of, record_hints
from .resolving import (
    PARAMETER_DEFAULT,
    UNIONS,
    resolved,
    union_members,
    with_arguments,
    with_metadata,
    without_metadata,
)
from .type_text import FLAG_NAME, SCALARS, WRAPPED_TYPES

SCALAR_NAMES: Final = {type(seen.type_info(scalar)): name for name, scalar in SCALARS.items()}
COLLECTION_TYPES: Final[dict[type[seen.Type], Any]] = {
    seen.ListType: list,
    seen.SetType: set,
    seen.FrozenSetType: frozenset,
}
#: The constraints that are part of a type's text. The list is fixed, because constraints added by a later msgspec would
#: otherwise change the text of every type.
_CONSTRAINT_NAMES: Final = ("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length", "tz")
#: The attributes in which a type holds other types, apart from the fields of a record.
_SINGLE_TYPES: Final = ("type", "item_type", "key_type", "value_type")
_TYPE_TUPLES: Final = ("types", "item_types")
#: The key in `Meta.extra` with the type that a placeholder stands for.
_CONVERTED: Final = "raftify_converted"


class ModelType(seen.DataclassType):
    """A pydantic model. Its `fields` do not include the reserved keys (`_util/models.py`)."""

    #: Only in a union of several models (`model_unions.py`). It is one of the fields, or else `MODEL_KEY`.
    tag_field: str | None = None
    tag: str | int | None = None


class FrozenDictType(seen.DictType):
    """Unlike msgspec's class of this name, it is a kind of dict."""


class MirroredField(seen.Field):
    """A field of a record whose annotations msgspec cannot read from the class."""


def type_info(annotation: Any, *, is_argument: bool = False) -> seen.Type:
    """Like msgspec's `type_info`, with a `ModelType` for each model. Only an argument has the models' constraints."""
    return _Inspection(is_argument).info_of(resolved(annotation))


def all_types(info: seen.Type) -> Iterator[Any]:
    """Yields a type and all types within it once, even if it is recursive."""
    visited: set[int] = set()
    pending: list[Any] = [info]
    while pending:
        one = pending.pop()
        if id(one) in visited:
            continue
        visited.add(id(one))
        yield one

        pending += [getattr(one, name) for name in _SINGLE_TYPES if hasattr(one, name)]
        pending += [inner for name in _TYPE_TUPLES for inner in getattr(one, name, ())]
        pending += [field.type for field in getattr(one, "fields", ())]


def needs_stand_ins(info: seen.Type) -> bool:
    """Whether the type has records or scalars that msgspec cannot decode and validate as their own classes."""
    has_any = False
    for one in all_types(info):
        if isinstance(one, (ModelType, LoadedType, ConvertedType)) or any(
            type(field) is MirroredField for field in getattr(one, "fields", ())
        ):
            return True
        has_any |= isinstance(one, JsonFromAny)
    return has_any and any(hasattr(one, "fields") for one in all_types(info))


def has_models(info: seen.Type) -> bool:
    return any(isinstance(one, ModelType) for one in all_types(info))


def objects_in(info: seen.Type) -> Objects:
    """Returns what the encoders need for the values of this type."""
    types = list(all_types(info))
    models = [one for one in types if isinstance(one, ModelType)]
    named = frozenset(one.cls for one in models if one.tag_field == MODEL_KEY)

    has_other_objects = any(isinstance(one, (WrappedType, FrozenDictType)) for one in types)
    if named or has_other_objects or any(allows_extra(one.cls) for one in models):
        return StoredObjects(named)
    return bool(models)


def repeats(info: seen.Type, category: type[seen.Type]) -> bool:
    """Returns whether a value can contain any number of values of this category."""
    collections = (one for one in all_types(info) if isinstance(one, (seen.CollectionType, seen.DictType)))
    return any(isinstance(inner, category) for one in collections for inner in all_types(one))


def patterns_in_models(info: seen.Type) -> list[seen.StrType]:
    """Returns the strings within the models of a type that have a pattern."""
    within = [one for model in all_types(info) if isinstance(model, ModelType) for one in all_types(model)]
    return [one for one in within if isinstance(one, seen.StrType) and one.pattern is not None]


def slow_patterns_in(info: seen.Type) -> list[seen.StrType]:
    """Returns the strings within the models of a type that have a slow pattern (`patterns.py`)."""
    return [one for model in all_types(info) if isinstance(model, ModelType) for one in slow_strings(model)]


def slow_strings(info: seen.Type) -> list[seen.StrType]:
    strings = [one for one in all_types(info) if isinstance(one, seen.StrType)]
    return [one for one in strings if one.pattern is not None and is_slow(one.pattern)]


def without_patterns(info: Any, strings: list[seen.StrType]) -> Any:
    """Returns a copy of a type in which these strings have no pattern."""
    if not strings:
        return info

    copied = copy.copy(info)
    if any(info is one for one in strings):
        copied.pattern = None
    for name in _SINGLE_TYPES:
        if hasattr(info, name):
            setattr(copied, name, without_patterns(getattr(info, name), strings))
    for name in (*_TYPE_TUPLES, "fields"):
        if hasattr(info, name):
            setattr(copied, name, tuple(without_patterns(one, strings) for one in getattr(info, name)))
    return copied


class _Inspection:
    """Inspects one resolved annotation. msgspec sees a placeholder for each class that it cannot inspect itself."""

    def __init__(self, is_argument: bool) -> None:
        self._is_argument = is_argument
        self._models: dict[type, ModelType] = {}
        #: The records whose fields are being visited, and what msgspec sees for each finished one.
        self._within: list[Any] = []
        self._records: dict[Any, Any] = {}
        #: The model or the record that each placeholder stands for.
        self._placeholders: dict[type, Any] = {}
        self._converted: list[seen.Type] = []

    def info_of(self, annotation: Any) -> seen.Type:
        info = self._expanded(seen.type_info(self._with_placeholders(annotation)))
        marked = []
        for one in all_types(info):
            convert_within(one, self._expanded)
            if type(one) is seen.Metadata and ANY_IS_JSON in (one.extra or ()):
                marked.append(one)

        for one in all_types(info) if self._converted else ():
            reject_ambiguous(flattened(one))
        for one in marked:  # its models have been expanded by now
            _replace_any(one)
            if is_parameter_default(one):
                one.type, one.extra = _as_json(one), None
        return info

    def _with_placeholders(self, annotation: Any, tags: dict[type, Tag] | None = None) -> Any:
        """A placeholder is valid in the same unions as its class. `tags` belong to the enclosing union."""
        origin = typing.get_origin(annotation)
        if is_model(annotation):
            return self._model_placeholder(annotation, (tags or {}).get(annotation))
        if is_record(annotation):
            return self._record_placeholder(annotation)
        if (converted := converted_type(annotation)) is not None:
            self._converted.append(converted)
            marker = msgspec.Meta(extra={_CONVERTED: len(self._converted) - 1})
            return with_metadata(_stored_type(converted), [marker, *getattr(annotation, "__metadata__", ())])
        if _is_generic_class(annotation):
            return annotation  # the error that rejects it would name the placeholder

        if origin in UNIONS:
            _reject_crashing_union(annotation)
            reject_maps_beside_models(annotation)
            annotation = with_merged_enums(annotation)
            if typing.get_origin(annotation) is Literal:
                return self._with_placeholders(annotation)
            tags = tags or tags_of(annotation)
        elif origin is not Annotated:
            tags = None
        return with_arguments(annotation, lambda inner: self._with_placeholders(inner, tags))

    def _model_placeholder(self, cls: Any, tag: Tag | None) -> type:
        if tag is None:
            placeholder = dataclasses.make_dataclass(cls.__name__, [], module=cls.__module__)
        else:
            placeholder = msgspec.defstruct(cls.__name__, [], module=cls.__module__, tag_field=tag[0], tag=tag[1])
        self._placeholders[placeholder] = cls
        return placeholder

    def _record_placeholder(self, record: Any) -> Any:
        """Returns the record itself if msgspec can inspect it. Its own decoder is faster than one with stand-ins."""
        cls = typing.get_origin(record) or record
        if record in self._within:
            raise recursion_error(cls)
        if cls in self._records and record is cls:  # type arguments need not be hashable
            return self._records[cls]

        hints = record_hints(record)
        self._within.append(record)
        types = {name: self._with_placeholders(hint) for name, hint in hints.types.items()}
        self._within.pop()

        placeholder = record
        if hints.differs_from_msgspec or any(types[name] is not hint for name, hint in hints.types.items()):
            placeholder = mirror_of(cls, types)
            self._placeholders[placeholder] = record
        if record is cls:
            self._records[cls] = placeholder
        return placeholder

    def _expanded(self, info: Any) -> seen.Type:
        if isinstance(info, seen.CustomType) and is_model(info.cls):
            return self._model_type(info.cls)  # within a record whose annotations only msgspec can evaluate

        if isinstance(info, seen.FrozenDictType):
            return FrozenDictType(*msgspec.structs.astuple(info))
        if isinstance(info, seen.Metadata) and _CONVERTED in (info.extra or ()):
            return self._converted_type(info)

        original = self._placeholders.get(info.cls) if isinstance(getattr(info, "cls", None), type) else None
        if is_model(original):
            model = self._model_type(original)
            is_tagged = isinstance(info, seen.StructType)
            return ModelType(model.cls, model.fields, info.tag_field, info.tag) if is_tagged else model
        if original is not None:
            info.cls = original
            info.fields = tuple(MirroredField(*msgspec.structs.astuple(field)) for field in info.fields)
        return typing.cast("seen.Type", info)

    def _converted_type(self, placeholder: Any) -> seen.Type:
        converted = self._converted[placeholder.extra.pop(_CONVERTED)]
        if constraints(placeholder.type):
            raise TypeError("msgspec.Meta cannot constrain a path, a URL, a secret or a Flag; remove it")
        return seen.Metadata(converted, extra=placeholder.extra) if placeholder.extra else converted

    def _model_type(self, cls: Any) -> ModelType:
        if cls in self._within:
            raise recursion_error(cls)
        if cls in self._models:
            return self._models[cls]

        prepare_model(cls)
        self._within.append(cls)
        translator = FieldTranslator(cls, keeps_limits=self._is_argument)
        fields = []
        for field in model_fields(cls):
            try:
                info = self.info_of(translator.translate_field(field))
                if cls.model_config.get("use_enum_values"):
                    _reject_enums(info)
            except TypeError as error:
                raise TypeError(f"{cls.__name__}.{field.name}: {error}") from None

            is_required = field.default is msgspec.NODEFAULT and field.factory is msgspec.NODEFAULT
            fields.append(seen.Field(field.name, field.name, info, is_required, field.default, field.factory))

        self._within.pop()
        self._models[cls] = ModelType(cls, tuple(fields))
        return self._models[cls]


def convert_within(info: Any, convert: Callable[[seen.Type], seen.Type]) -> None:
    """Replaces the types directly within a type."""
    for name in _SINGLE_TYPES:
        if hasattr(info, name):
            setattr(info, name, convert(getattr(info, name)))
    for name in _TYPE_TUPLES:
        if hasattr(info, name):
            setattr(info, name, tuple(map(convert, getattr(info, name))))
    for field in getattr(info, "fields", ()):
        field.type = convert(field.type)


def _replace_any(info: seen.Type) -> None:
    for one in all_types(info):
        if isinstance(one, seen.DictType) and _as_json(one.key_type) is not one.key_type:
            one.key_type = seen.StrType()
        convert_within(one, _as_json)


def _as_json(info: seen.Type) -> seen.Type:
    """Recorded schemas have `Json` for a type parameter without an argument, whatever its default."""
    if is_parameter_default(info):
        return DefaultAsJson(Json)
    return JsonFromAny(Json) if isinstance(info, seen.AnyType) else info


def is_parameter_default(info: seen.Type) -> bool:
    return isinstance(info, seen.Metadata) and PARAMETER_DEFAULT in (info.extra or ())


def _is_generic_class(annotation: Any) -> bool:
    return typing.Generic in getattr(typing.get_origin(annotation), "__mro__", ())


def recursion_error(cls: type[Any]) -> TypeError:
    return TypeError(
        f"{cls.__name__} is recursive, which is not supported because deep nesting would break snapshots; "
        "store the objects in one dict, and refer to children by key"
    )


def reject_crashing_unions(annotation: Any) -> None:
    """For a type that msgspec gets without `type_info`."""
    for one in annotations_in(annotation):
        if typing.get_origin(one) in UNIONS:
            _reject_crashing_union(one)


def annotations_in(annotation: Any) -> Iterator[Any]:
    """Yields an annotation and those within it, but does not enter models. It accepts recursive records."""
    pending, records = [resolved(annotation)], []
    while pending:
        one = pending.pop()
        yield one
        if is_record(one) and one not in records:
            records.append(one)
            pending += record_hints(one).types.values()
        pending += typing.get_args(one)


def _reject_crashing_union(union: Any) -> None:
    """msgspec (up to 0.23 at least) corrupts memory while it builds a decoder for such a union, as `type_info` does."""
    members = union_members(union)
    metadata = [meta for one in members for meta in getattr(one, "__metadata__", ()) if isinstance(meta, msgspec.Meta)]
    if any(is_fixed_tuple(without_metadata(one)) for one in members) and any(map(constraints, metadata)):
        raise TypeError("a union cannot have both a fixed-length tuple and a type with limits; use a NamedTuple")


def _reject_enums(info: seen.Type) -> None:
    """A nested record has its own options."""
    nested = {id(inner) for one in all_types(info) if isinstance(one, ModelType) for inner in all_types(one)}
    for one in all_types(info):
        is_enum = isinstance(one, seen.EnumType) or (isinstance(one, WrappedType) and one.name == FLAG_NAME)
        if is_enum and id(one) not in nested:
            raise TypeError(
                f"with use_enum_values=True, it holds plain values instead of members of {one.cls.__name__}; remove "
                "that option, or declare the field as a Literal of those values"
            )


def bare(kind: seen.Type) -> seen.Type:
    """Returns the type without the metadata of `Annotated`."""
    while isinstance(kind, seen.Metadata):
        kind = kind.type
    return kind


def flattened(info: seen.Type) -> list[seen.Type]:
    """Returns the members of a union and of the unions within it, or else the type, without metadata."""
    info = bare(info)
    return [member for one in info.types for member in flattened(one)] if isinstance(info, seen.UnionType) else [info]


def _stored_type(info: ConvertedType) -> Any:
    return WRAPPED_TYPES[info.name] if isinstance(info, WrappedType) else Literal[info.values]


def rebuilt(kind: Any, inner: Callable[[seen.Type], Any]) -> Any:
    """Converts a result of `type_info` back to an annotation, without its constraints. `inner` converts the types
    within a container. The type must not be a union. For a converted type, it returns what is stored.
    """
    if type(kind) in SCALAR_NAMES:
        return SCALARS[SCALAR_NAMES[type(kind)]]
    if type(kind) in COLLECTION_TYPES:
        return COLLECTION_TYPES[type(kind)][inner(kind.item_type)]
    if isinstance(kind, seen.VarTupleType):
        return tuple[inner(kind.item_type), ...]  # type: ignore[misc]
    if isinstance(kind, seen.TupleType):
        return tuple[tuple(map(inner, kind.item_types))]  # type: ignore[misc]
    if isinstance(kind, seen.DictType):
        cls: Any = frozendict if isinstance(kind, FrozenDictType) else dict
        return cls[inner(kind.key_type), inner(kind.value_type)]
    if isinstance(kind, WrappedType):
        return _stored_type(kind)
    return Literal[kind.values] if isinstance(kind, seen.LiteralType) else kind.cls


def constraints(kind: object) -> dict[str, Any]:
    return {name: limit for name in _CONSTRAINT_NAMES if (limit := getattr(kind, name, None)) is not None}


def annotation_of(info: Any) -> Any:
    """Converts the result of `type_info`, in which generics and forward references are resolved, to an annotation."""
    if isinstance(info, seen.Metadata) and info.extra:
        return Annotated[annotation_of(info.type), msgspec.Meta(extra=info.extra)]
    info = bare(info)
    if isinstance(info, seen.UnionType):
        return Union[tuple(map(annotation_of, info.types))]  # noqa: UP007  (the members are only known at run time)
    if isinstance(info, ConvertedType):
        return info.annotation
    base = rebuilt(info, annotation_of)
    return Annotated[base, msgspec.Meta(**limits)] if (limits := constraints(info)) else base
