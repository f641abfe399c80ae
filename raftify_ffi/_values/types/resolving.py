"""Resolves what only concerns type checkers: aliases, `NewType`, qualifiers and the defaults of type parameters.

Every annotation passes through `resolved` when it is read from a class or a method, so no other module meets these.
"""

import dataclasses
import sys
import types
import typing
from collections.abc import Callable, Sequence
from typing import Annotated, Any, Final, Literal, Union

import msgspec

from .generics import filled
from .json_type import Json

UNIONS: Final = (Union, types.UnionType)
#: The key in `Meta.extra` that marks the default of a type parameter that has no argument.
PARAMETER_DEFAULT: Final = "raftify_parameter_default"

_QUALIFIERS: Final = (typing.Final, typing.ReadOnly, typing.Required, typing.NotRequired)


@dataclasses.dataclass(frozen=True)
class Alias:
    """The metadata of a type that an alias or a `NewType` stood for.

    It keeps a union within a union apart. A type's text sorts the inner one as a single member, and must never change.
    """

    written: Any


def resolved(annotation: Any) -> Any:
    """Returns the type that an annotation means. Raises `TypeError` for a recursive alias."""
    return Resolver().resolve(annotation)


class Resolver:
    def __init__(self) -> None:
        #: Whether it has met something that msgspec would reject, or would read as another type.
        self.differs_from_msgspec = False
        #: The aliases that are being expanded.
        self._expanding: list[typing.TypeAliasType] = []

    def resolve(self, annotation: Any) -> Any:
        origin = typing.get_origin(annotation)
        if annotation is object:
            return self._replaced_by(Any)
        if _is_json_value(annotation):
            return self._replaced_by(Json)
        if origin in _QUALIFIERS:
            self.differs_from_msgspec |= origin is typing.ReadOnly
            return self.resolve(annotation.__args__[0])
        if isinstance(annotation, typing.NewType):
            return Annotated[self.resolve(annotation.__supertype__), Alias(annotation)]
        if isinstance(origin or annotation, typing.TypeAliasType):
            return Annotated[self._expand(origin or annotation, typing.get_args(annotation)), Alias(annotation)]
        if isinstance(annotation, typing.TypeVar) and annotation.has_default() and annotation.__bound__ is None:
            marker = msgspec.Meta(extra={PARAMETER_DEFAULT: True})
            return self._replaced_by(Annotated[self.resolve(annotation.__default__), marker])

        annotation = with_arguments(annotation, self.resolve)
        return self._replaced_by(Any) if origin in UNIONS and _is_any_value(annotation) else annotation

    def _replaced_by(self, annotation: Any) -> Any:
        self.differs_from_msgspec = True
        return annotation

    def _expand(self, alias: typing.TypeAliasType, arguments: tuple[Any, ...]) -> Any:
        if alias in self._expanding:
            raise TypeError(
                f"{alias.__name__} is recursive, which is not supported because deep nesting would break snapshots; for "
                "any JSON value, use raftify_ffi.Json or pydantic.JsonValue"
            )

        value = alias.__value__
        if arguments:
            # msgspec passes the arguments in the order in which the value uses the parameters.
            self.differs_from_msgspec |= getattr(value, "__parameters__", ()) != alias.__type_params__
            value = _with_type_arguments(alias, tuple(map(self.resolve, arguments)))

        self._expanding.append(alias)
        expanded = self.resolve(value)
        self._expanding.pop()
        return expanded


def _with_type_arguments(alias: typing.TypeAliasType, arguments: tuple[Any, ...]) -> Any:
    parameters = alias.__type_params__
    if not all(isinstance(one, typing.TypeVar) for one in parameters):
        return alias.__value__[arguments]  # `*Ts` takes any number of them

    omitted = parameters[len(arguments) :]
    if len(arguments) > len(parameters) or not all(one.has_default() for one in omitted):
        raise TypeError(f"{alias.__name__} takes {len(parameters)} type arguments, not {len(arguments)}")

    given = dict(zip(parameters, arguments))
    for parameter in omitted:
        given[parameter] = filled(parameter.__default__, given)
    return filled(alias.__value__, given)


def _is_any_value(union: Any) -> bool:
    """`Any` includes the other members. The text of `Any | None` has both, and must not change."""
    members = [one for one in map(without_metadata, union_members(union)) if one is not type(None)]
    return any(one is Any for one in members) and any(one is not Any for one in members)


def _is_json_value(annotation: Any) -> bool:
    """Returns whether this is `pydantic.JsonValue`."""
    module = sys.modules.get("pydantic.types")
    return module is not None and annotation is getattr(module, "JsonValue", Json)


def as_written(annotation: Any) -> Any:
    """Returns the outermost alias that a resolved type stands for, or else the type."""
    aliases = [one.written for one in _metadata_of(annotation) if isinstance(one, Alias)]
    return aliases[-1] if aliases else annotation


def without_alias(annotation: Any) -> Any:
    """Returns a resolved type as if it had been spelled out. The types within it stay as they are."""
    metadata = _metadata_of(annotation)
    kept = [one for one in metadata if not isinstance(one, Alias)]
    return annotation if len(kept) == len(metadata) else with_metadata(annotation.__origin__, kept)


def without_metadata(annotation: Any) -> Any:
    return annotation.__origin__ if typing.get_origin(annotation) is Annotated else annotation


def with_metadata(annotation: Any, metadata: Sequence[Any]) -> Any:
    arguments = (annotation, *metadata)
    return Annotated[arguments] if metadata else annotation


def _metadata_of(annotation: Any) -> tuple[Any, ...]:
    return annotation.__metadata__ if typing.get_origin(annotation) is Annotated else ()


def union_members(annotation: Any) -> list[Any]:
    """Returns the members of a union and of the unions within it, with their metadata."""
    union = without_metadata(annotation)
    if typing.get_origin(union) not in UNIONS:
        return [annotation]
    return [member for one in typing.get_args(union) for member in union_members(one)]


def with_arguments(annotation: Any, convert: Callable[[Any], Any]) -> Any:
    """Converts the types directly within an annotation. Returns the same object if none of them changes."""
    origin = typing.get_origin(annotation)
    if origin is None or origin is Literal:
        return annotation

    arguments = (annotation.__origin__,) if origin is Annotated else typing.get_args(annotation)
    converted = tuple(map(convert, arguments))
    if all(new is old for new, old in zip(converted, arguments)):
        return annotation

    if origin is Annotated:
        return with_metadata(converted[0], annotation.__metadata__)
    if origin in UNIONS:
        return Union[converted]  # noqa: UP007  (the members are only known at run time)
    return origin[converted if len(converted) > 1 else converted[0]]
