"""Collects the constraints of pydantic and annotated-types from the metadata of an annotation."""

import enum
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from ..types.model_fields import LIMIT_NAMES, flat_metadata

#: The arguments of pydantic's `Field` that limit a value.
FIELD_LIMITS: Final = (*LIMIT_NAMES, "allow_inf_nan", "max_digits", "decimal_places")
#: These change a string, so they only decide how its limits apply.
_CONVERSIONS: Final = ("strip_whitespace", "to_lower", "to_upper")
_NAMES: Final = (*FIELD_LIMITS, "ascii_only", *_CONVERSIONS)
#: The constraints that are passed to pydantic as they are.
_MARKERS: Final = ("Predicate", "Not", "UuidVersion", "UrlConstraints")
#: pydantic checks a limit that follows one of these in addition to the earlier ones, instead of replacing them.
_VALIDATORS: Final = ("AfterValidator", "BeforeValidator", "WrapValidator", "Predicate", "Not")
#: Metadata that stands for a union of several types, which has the same effect.
UNION: Final = object()


class Scope(enum.Enum):
    """Which constraints are checked."""

    PATTERNS = enum.auto()
    ALL = enum.auto()


class Declared(NamedTuple):
    """Constraints of one value, with at most one limit of each kind."""

    limits: Mapping[str, Any] = frozendict()
    markers: tuple[Any, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.markers) or any(name not in _CONVERSIONS for name in self.limits)

    def in_scope(self, scope: Scope) -> Declared:
        if scope is Scope.ALL:
            return self
        return Declared({name: limit for name, limit in self.limits.items() if name in ("pattern", *_CONVERSIONS)})


def declared_in(metadata: Iterable[Any], configured: Declared, is_in_model: bool) -> list[Declared]:
    """Takes the innermost metadata first. A value must meet each of the results.

    msgspec checks its own `Meta`, except for a pattern within a model.
    """
    limits, markers = dict(configured.limits), []
    further: list[tuple[str, Any]] = []
    replaces = True
    for one in flat_metadata(metadata):
        packages = {base.__module__.partition(".")[0] for base in type(one).__mro__}
        if one is UNION:
            replaces = False
        elif isinstance(one, msgspec.Meta) and is_in_model and one.pattern is not None:
            further.append(("pattern", one.pattern))
        elif packages.isdisjoint(("pydantic", "annotated_types")):
            continue
        elif type(one).__name__ in _MARKERS:
            markers.append(one)
        else:
            own = {name: limit for name in _NAMES if (limit := getattr(one, name, None)) is not None}
            if replaces:
                limits |= own
            else:
                further += own.items()
        replaces &= type(one).__name__ not in _VALIDATORS

    repeated = [(name, limit) for name, limit in further if limits.setdefault(name, limit) != limit]
    conversions = {name: limits[name] for name in _CONVERSIONS if name in limits}
    return [Declared(limits, tuple(markers)), *(Declared(conversions | {name: limit}) for name, limit in repeated)]


def configured_for(cls: type[Any], config: Mapping[str, Any]) -> Declared:
    """Returns the constraints that the configuration of a model gives all values of a class."""
    if cls is str:
        return Declared({name: limit for name in _NAMES if (limit := config.get(f"str_{name}")) is not None})
    if cls is float and config.get("allow_inf_nan") is False:
        return Declared({"allow_inf_nan": False})
    return Declared()
