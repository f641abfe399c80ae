"""Lists what decides the outcome when a command creates a pydantic model. It is the same for each version of pydantic."""

import typing
from collections.abc import Iterator
from typing import Annotated, Any, Final

from ...._util.models import is_model
from ...._values.types.model_fields import LIMIT_NAMES, flat_metadata

#: The methods of a model's class that create one.
CREATING_METHODS: Final = ("model_validate", "model_validate_json", "model_validate_strings", "model_construct")
#: The attributes that only some versions of pydantic add to each model's class.
_GENERATED_PREFIXES: Final = ("model_fields", "model_computed_fields", "model_config", "__pydantic", "__fields")
_OPTIONS: Final = (
    "coerce_numbers_to_str",
    "extra",
    "frozen",
    "str_max_length",
    "str_min_length",
    "str_strip_whitespace",
    "str_to_lower",
    "str_to_upper",
    "strict",
    "validate_assignment",
    "validate_default",
)


def is_generated(cls: Any, name: str) -> bool:
    """Returns whether a model's class may have this attribute without the application having written it."""
    return name in cls.model_fields or name.startswith(_GENERATED_PREFIXES)


def options_of(cls: Any) -> list[tuple[str, Any]]:
    return [(name, cls.model_config[name]) for name in _OPTIONS if cls.model_config.get(name)]


def validators_of(cls: Any, fields: set[str]) -> Iterator[Any]:
    """Yields the methods that validate the whole model, or one of these fields."""
    decorators = cls.__pydantic_decorators__
    for one in (*decorators.validators.values(), *decorators.field_validators.values()):
        if "*" in one.info.fields or not fields.isdisjoint(one.info.fields):
            yield one.func
    for one in (*decorators.root_validators.values(), *decorators.model_validators.values()):
        yield one.func


def checks_within(annotation: Any) -> Iterator[tuple[str, Any]]:
    """Yields the constraints, validators and models within the annotation of a field, each with a name."""
    if is_model(annotation):
        yield "model", annotation
    elif typing.get_origin(annotation) is Annotated:
        yield from checks_within(annotation.__origin__)
        metadata = flat_metadata(annotation.__metadata__)
        for name in LIMIT_NAMES:
            limits = (getattr(one, name, None) for one in metadata)
            yield from ((name, limit) for limit in limits if limit is not None)
        yield from (
            ("validator", one.func)
            for one in metadata
            if type(one).__name__.endswith("Validator") and hasattr(one, "func")
        )
    else:
        for inner in typing.get_args(annotation):
            yield from checks_within(inner)
