"""Converts annotations to the trees of `msgspec.inspect`, and back. A pydantic model is one more kind of record in them."""

import copy
import dataclasses
import typing
from collections.abc import Callable, Iterator
from typing import Annotated, Any, Final, Literal, Union

import msgspec
from msgspec import inspect as seen

from ..._old_data.slow_patterns import is_slow
from ..._util.models import is_model
from .json_type import Json
from .model_fields import FieldTranslator, is_fixed_tuple, model_fields, prepare_model
from .record_hints import is_record, mirror_of, record_hints
from .resolving import PARAMETER_DEFAULT, UNIONS, resolved, union_members, with_arguments, without_metadata
from .type_text import SCALARS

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
#: The key in `Meta.extra` that makes `Any` mean `Json` within a type (`any_as_json.py`).
ANY_IS_JSON: Final = "raftify_any_is_json"


class JsonFromAny(seen.CustomType):
    """`Json` where a record's class says `Any`, which msgspec's own decoder of that class would not check."""


class ModelType(seen.DataclassType):
    """A pydantic model. Its `fields` do not include the reserved key (`_util/models.py`)."""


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
    """Whether the type has records that msgspec cannot decode and validate as their own classes."""
    has_any = False
    for one in all_types(info):
        if isinstance(one, ModelType) or any(type(field) is MirroredField for field in getattr(one, "fields", ())):
            return True
        has_any |= type(one) is JsonFromAny
    return has_any and any(hasattr(one, "fields") for one in all_types(info))


def has_models(info: seen.Type) -> bool:
    return any(isinstance(one, ModelType) for one in all_types(info))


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

    def info_of(self, annotation: Any) -> seen.Type:
        info = self._expanded(seen.type_info(self._with_placeholders(annotation)))
        marked = []
        for one in all_types(info):
            _convert_within(one, self._expanded)
            if type(one) is seen.Metadata and ANY_IS_JSON in (one.extra or ()):
                marked.append(one)

        for one in marked:  # its models have been expanded by now
            _replace_any(one)
        return info

    def _with_placeholders(self, annotation: Any) -> Any:
        """A placeholder is valid in the same unions as its class. That of a model is a dataclass."""
        if is_model(annotation):
            placeholder = dataclasses.make_dataclass(annotation.__name__, [])
            self._placeholders[placeholder] = annotation
            return placeholder
        if is_record(annotation):
            return self._record_placeholder(annotation)
        if typing.get_origin(annotation) in UNIONS:
            _reject_crashing_union(annotation)
            _reject_union_of_models(annotation)
        if _is_generic_class(annotation):
            return annotation  # the error that rejects it would name the placeholder
        return with_arguments(annotation, self._with_placeholders)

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

        original = self._placeholders.get(info.cls) if isinstance(getattr(info, "cls", None), type) else None
        if is_model(original):
            return self._model_type(original)
        if original is not None:
            info.cls = original
            info.fields = tuple(MirroredField(*msgspec.structs.astuple(field)) for field in info.fields)
        return typing.cast("seen.Type", info)

    def _model_type(self, cls: Any) -> ModelType:
        if cls in self._models:
            return self._models[cls]

        prepare_model(cls)
        model = self._models[cls] = ModelType(cls, ())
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
        model.fields = tuple(fields)
        return model


def _convert_within(info: Any, convert: Callable[[seen.Type], seen.Type]) -> None:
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
        _convert_within(one, _as_json)


def _as_json(info: seen.Type) -> seen.Type:
    """Recorded schemas have `Json` for a type parameter without an argument, whatever its default."""
    return JsonFromAny(Json) if isinstance(info, seen.AnyType) or is_parameter_default(info) else info


def is_parameter_default(info: seen.Type) -> bool:
    return isinstance(info, seen.Metadata) and PARAMETER_DEFAULT in (info.extra or ())


def _is_generic_class(annotation: Any) -> bool:
    return typing.Generic in getattr(typing.get_origin(annotation), "__mro__", ())


def recursion_error(cls: type[Any]) -> TypeError:
    return TypeError(
        f"{cls.__name__} is recursive, which is not supported because deep nesting would break snapshots; "
        "store the objects in one dict, and refer to children by key"
    )


def _reject_crashing_union(union: Any) -> None:
    """msgspec (up to 0.23 at least) corrupts memory while it builds a decoder for such a union, as `type_info` does."""
    members = union_members(union)
    metadata = [meta for one in members for meta in getattr(one, "__metadata__", ()) if isinstance(meta, msgspec.Meta)]
    if any(is_fixed_tuple(without_metadata(one)) for one in members) and any(map(constraints, metadata)):
        raise TypeError("a union cannot have both a fixed-length tuple and a type with limits; use a NamedTuple")


def _reject_union_of_models(union: Any) -> None:
    names = [one.__name__ for one in map(without_metadata, union_members(union)) if is_model(one)]
    if len(names) > 1:
        raise TypeError(
            f"{' | '.join(names)} is a union of models, which cannot be told apart once encoded; use a model with "
            f"one optional field for each, as in `{names[0].lower()}: {names[0]} | None = None`"
        )


def _reject_enums(info: seen.Type) -> None:
    """A nested record has its own options."""
    nested = {id(inner) for one in all_types(info) if isinstance(one, ModelType) for inner in all_types(one)}
    for one in all_types(info):
        if isinstance(one, seen.EnumType) and id(one) not in nested:
            raise TypeError(
                f"with use_enum_values=True, it holds plain values instead of members of {one.cls.__name__}; remove "
                "that option, or declare the field as a Literal of those values"
            )


def bare(kind: seen.Type) -> seen.Type:
    """Returns the type without the metadata of `Annotated`."""
    while isinstance(kind, seen.Metadata):
        kind = kind.type
    return kind


def rebuilt(kind: Any, inner: Callable[[seen.Type], Any]) -> Any:
    """Converts a result of `type_info` back to an annotation, without its constraints. `inner` converts the types
    within a container. The type must not be a union.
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
        return dict[inner(kind.key_type), inner(kind.value_type)]  # type: ignore[misc]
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
    base = rebuilt(info, annotation_of)
    return Annotated[base, msgspec.Meta(**limits)] if (limits := constraints(info)) else base
