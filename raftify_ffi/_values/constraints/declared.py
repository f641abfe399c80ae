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


class Scope(enum.Enum):
    """Which constraints are checked."""

    PATTERNS = enum.auto()
    ALL = enum.auto()


class Declared(NamedTuple):
    """The constraints of one value."""

    limits: Mapping[str, Any] = frozendict()
    markers: tuple[Any, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.markers) or any(name not in _CONVERSIONS for name in self.limits)

    def within(self, outer: Declared) -> Declared:
        """As in pydantic, the outer one of two equal limits counts."""
        return Declared({**self.limits, **outer.limits}, (*self.markers, *outer.markers))

    def in_scope(self, scope: Scope) -> Declared:
        if scope is Scope.ALL:
            return self
        return Declared({name: limit for name, limit in self.limits.items() if name in ("pattern", *_CONVERSIONS)})


def declared_in(metadata: Iterable[Any], is_in_model: bool) -> Declared:
    """msgspec checks its own `Meta`, except for a pattern within a model."""
    limits, markers = {}, []
    for one in flat_metadata(metadata):
        packages = {base.__module__.partition(".")[0] for base in type(one).__mro__}
        if isinstance(one, msgspec.Meta) and is_in_model and one.pattern is not None:
            limits["pattern"] = one.pattern
        elif packages.isdisjoint(("pydantic", "annotated_types")):
            continue
        elif type(one).__name__ in _MARKERS:
            markers.append(one)
        else:
            limits |= {name: limit for name in _NAMES if (limit := getattr(one, name, None)) is not None}
    return Declared(limits, tuple(markers))


def configured_for(cls: type[Any], config: Mapping[str, Any]) -> Declared:
    """Returns the constraints that the configuration of a model gives all values of a class."""
    if cls is str:
        return Declared({name: limit for name in _NAMES if (limit := config.get(f"str_{name}")) is not None})
    if cls is float and config.get("allow_inf_nan") is False:
        return Declared({"allow_inf_nan": False})
    return Declared()
