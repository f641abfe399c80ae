"""Finds the default factories and validators that run when a command creates a pydantic model, or assigns a field."""

import ast
import functools
import typing
from collections.abc import Iterator
from typing import Any, Final

from ..._replicated.codec.model_fields import model_fields
from ..._util.models import is_model
from .fallbacks import Arguments
from .findings import Check
from .names import Bound, Instance, Scope, class_of, is_a
from .passed_fields import Fields, Passed, is_of_model_library
from .silencing import is_field_silenced
from .sources import Source

#: The types that pydantic compares with the system's clock, each with the type of its values.
_CLOCK_TYPES: Final = {
    "PastDatetime": "datetime",
    "FutureDatetime": "datetime",
    "PastDate": "date",
    "FutureDate": "date",
}
#: `parse_obj` is the deprecated name of `model_validate`.
_CREATING_METHODS: Final = {
    "model_validate": "model_validate",
    "parse_obj": "model_validate",
    "model_construct": "model_construct",
}

_fields_of: Final = functools.lru_cache(maxsize=256)(model_fields)


def creating_method(function: Any) -> str | None:
    """Returns "model_validate" or "model_construct" if the function is that method of a model's class."""
    if not is_a(function, Bound) or not is_a(function.receiver, type) or not is_model(function.receiver):
        return None
    return _CREATING_METHODS.get(function.function.__name__) if is_of_model_library(function.function) else None


def omitted_model_factories(cls: Any, passed: Fields) -> list[tuple[str, Any]]:
    """Returns the name and the default factory of each field that is certainly not passed."""
    omitted = [one for one in _fields_of(cls) if passed is not None and passed.keys().isdisjoint(one.keywords)]
    return [(one.name, one.factory) for one in omitted if callable(one.factory)]


def validated_fields(cls: Any, passed: Fields) -> dict[str, Passed]:
    """Returns the fields that are validated when a model is created, by their names in the class."""
    if passed is None:
        return {name: Passed.OBJECT for name, field in cls.model_fields.items() if field.is_required()}
    return {one.name: passed[keyword] for one in _fields_of(cls) for keyword in one.keywords if keyword in passed}


def validators_of_creation(cls: Any, passed: Fields) -> Iterator[tuple[Any, Arguments]]:
    """Yields the validators that run, with their arguments. A field that may be passed is assumed to have a value."""
    validated = set(validated_fields(cls, passed))
    return _validators(cls, validated, with_value=set(cls.model_fields) if passed is None else validated)


def model_that_validates(target: ast.Attribute, scope: Scope) -> Any:
    """Returns the class of the model if this assignment to its field is validated, or else None."""
    cls = class_of(scope.resolve(target.value))
    is_validated = is_model(cls) and cls.model_config.get("validate_assignment") and target.attr in cls.model_fields
    return cls if is_validated else None


def validators_of_assignment(cls: Any, name: str) -> Iterator[tuple[Any, Arguments]]:
    return _validators(cls, validated={name}, with_value=set(cls.model_fields))


def _validators(cls: Any, validated: set[str], with_value: set[str]) -> Iterator[tuple[Any, Arguments]]:
    decorators = cls.__pydantic_decorators__
    for one in decorators.field_validators.values():
        if "*" in one.info.fields or not validated.isdisjoint(one.info.fields):
            yield one.func, Arguments(positional=(True,))

    # Any other model validator gets raw data, in which we cannot tell whether its fallbacks run.
    fields = frozenset(f"self.{name}" for name in with_value)
    for one in decorators.model_validators.values():
        if one.info.mode == "after":
            yield Bound(one.func, Instance(cls)), Arguments(fields=fields)


def clock_comparisons(cls: Any, validated: dict[str, Passed], outer: tuple[Any, ...] = ()) -> Iterator[Source]:
    """Yields the validated fields that have a type such as `FutureDatetime`. `outer` has the enclosing models."""
    for field in _fields_of(cls):
        passed = validated.get(field.name, Passed.NONE)
        if passed is Passed.NONE:
            continue

        for inner in _classes_in(field.annotation):
            if inner.__name__ in _CLOCK_TYPES and inner.__module__.startswith("pydantic."):
                if not is_field_silenced(Check.CALL, cls, field.name):
                    yield _clock_comparison(f"{cls.__name__}.{field.name}", inner.__name__)
            elif passed is Passed.DUMP and is_model(inner) and inner not in outer:
                yield from clock_comparisons(inner, dict.fromkeys(inner.model_fields, Passed.DUMP), (*outer, cls))


def _clock_comparison(field: str, type_name: str) -> Source:
    problem = (
        f"validates {field}, whose type {type_name} reads the clock, so the outcome can differ on each node and after "
        "each restart"
    )
    advice = (
        f"Declare {field} as {_CLOCK_TYPES[type_name]}. Keep {type_name} only in the model of an argument, which the "
        "caller validates, or compare the value with self.raft.now in the command"
    )
    return Source(field, problem, advice, needs_context=False)


def _classes_in(annotation: Any) -> list[type[Any]]:
    """Returns the classes within an annotation, and those of its metadata."""
    if type(annotation) is type:
        return [annotation]

    parts = [annotation]
    for part in parts:  # it grows meanwhile
        inner = [*typing.get_args(part), getattr(part, "__value__", None), getattr(part, "__supertype__", None)]
        parts += [one for one in inner if not any(one is seen for seen in parts)]
    return [part if is_a(part, type) and not typing.get_args(part) else type(part) for part in parts]
