"""Converts annotations to the trees of `msgspec.inspect`, and back. A pydantic model is one more kind of record in them."""

import copy
import dataclasses
import typing
from collections.abc import Callable, Iterator
from typing import Annotated, Any, Final, Literal, Union

import msgspec
from msgspec import inspect as seen

from ..._util.models import is_model
from .json_type import Json
from .model_fields import UNIONS, FieldTranslator, is_json_value, model_fields, prepare_model, with_arguments
from .slow_patterns import is_slow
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


def type_info(annotation: Any, *, is_argument: bool = False) -> seen.Type:
    """Like msgspec's `type_info`, with a `ModelType` for each model. Only an argument has the models' constraints."""
    return _ModelExpansion(is_argument).info_of(annotation)


def with_json(annotation: Any) -> Any:
    """Replaces pydantic's `JsonValue` by `Json`."""
    return Json if is_json_value(annotation) else with_arguments(annotation, with_json)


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
        if isinstance(one, ModelType):
            return True
        has_any |= type(one) is JsonFromAny
    return has_any and any(hasattr(one, "fields") for one in all_types(info))


def has_models(info: seen.Type) -> bool:
    return any(isinstance(one, ModelType) for one in all_types(info))


def repeats(info: seen.Type, category: type[seen.Type]) -> bool:
    """Returns whether a value can contain any number of values of this category."""
    collections = (one for one in all_types(info) if isinstance(one, (seen.CollectionType, seen.DictType)))
    return any(isinstance(inner, category) for one in collections for inner in all_types(one))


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


class _ModelExpansion:
    """Inspects one annotation. msgspec sees a placeholder for each model, or else a class that it does not know."""

    def __init__(self, is_argument: bool) -> None:
        self._is_argument = is_argument
        self._models: dict[type, ModelType] = {}
        #: The model that each placeholder stands for.
        self._placeholders: dict[type, type] = {}

    def info_of(self, annotation: Any) -> seen.Type:
        info = self._expanded(seen.type_info(self._with_placeholders(with_json(annotation))))
        marked = []
        for one in all_types(info):
            _convert_within(one, self._expanded)
            if type(one) is seen.Metadata and ANY_IS_JSON in (one.extra or ()):
                marked.append(one)

        for one in marked:  # its models have been expanded by now
            _replace_any(one)
        return info

    def _with_placeholders(self, annotation: Any) -> Any:
        """A placeholder is a dataclass, so it is valid in the same unions."""
        if is_model(annotation):
            placeholder = dataclasses.make_dataclass(annotation.__name__, [])
            self._placeholders[placeholder] = annotation
            return placeholder
        if typing.get_origin(annotation) in UNIONS:
            _reject_union_of_models(annotation)
        if _is_generic_record(annotation):
            return annotation  # its `type_info` would name the placeholder
        return with_arguments(annotation, self._with_placeholders)

    def _expanded(self, info: seen.Type) -> seen.Type:
        if isinstance(info, seen.CustomType) and is_model(info.cls):
            return self._model_type(info.cls)
        if isinstance(info, seen.DataclassType) and info.cls in self._placeholders:
            return self._model_type(self._placeholders[info.cls])
        return info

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
        if isinstance(one, seen.DictType) and isinstance(one.key_type, seen.AnyType):
            one.key_type = seen.StrType()
        _convert_within(one, lambda inner: JsonFromAny(Json) if isinstance(inner, seen.AnyType) else inner)


def _is_generic_record(annotation: Any) -> bool:
    return typing.Generic in getattr(typing.get_origin(annotation), "__mro__", ())


def _reject_union_of_models(union: Any) -> None:
    members = [one.__origin__ if typing.get_origin(one) is Annotated else one for one in typing.get_args(union)]
    names = [one.__name__ for one in members if is_model(one)]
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
