"""`Rule`: the constraints of one place in a type, as a validator of pydantic."""

import re
from collections.abc import Hashable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Final
from uuid import UUID

lazy import pydantic
lazy import pydantic_core

from .declared import FIELD_LIMITS, Declared

#: pydantic validates any other value as `Any`, so that it neither visits nor converts the contents.
_SCALARS: Final = (str, bytes, int, float, Decimal, UUID, datetime, date, time, timedelta)
_CONTAINERS: Final = (list, tuple, set, frozenset, dict, frozendict)
_RUST_ENGINE: Final = "rust-regex"
_PYTHON_ENGINE: Final = "python-re"


def pydantic_type_of(cls: type[Any]) -> type[Any] | None:
    """Returns pydantic's own type, such as `EmailStr`. A subclass of it may have a validator of the application."""
    return next((base for base in cls.__mro__ if base.__module__ in ("pydantic.types", "pydantic.networks")), None)


class Rule:
    """Raises `TypeError` if pydantic cannot check these constraints. `place` is a name such as `User.age`."""

    def __init__(self, place: str, cls: type[Any], declared: Declared, regex_engine: str | None) -> None:
        self.place = place
        self._limits = limits = declared.limits
        own_type = pydantic_type_of(cls)
        #: Whether it runs Python code that takes longer than decoding a row.
        self.is_slow = own_type is not None and own_type.__name__ == "EmailStr"
        #: pydantic accepts any instance of a URL's class, and checks `UrlConstraints` only for text.
        self._is_url = own_type is not None and hasattr(own_type, "scheme")

        base = own_type or (cls if cls in _SCALARS else Any)
        self._validator = _validator(place, base, declared, regex_engine)
        #: pydantic changes the case after it has matched the pattern.
        self._any_case_validator = None
        if "pattern" in limits and (limits.get("to_lower") or limits.get("to_upper")):
            in_any_case = declared._replace(limits={**limits, "pattern": _in_any_case(limits["pattern"])})
            self._any_case_validator = _validator(place, base, in_any_case, regex_engine)
        self._strips = bool(limits.get("strip_whitespace"))

    def problem(self, value: Any) -> str | None:
        """The text does not quote the value, which may be a secret."""
        problem = _problem(self._validator, str(value) if self._is_url else value)
        if problem is not None and self._any_case_validator is not None:
            return problem if _problem(self._any_case_validator, value) else None
        if problem is None and self._strips and isinstance(value, str):
            return _problem(self._validator, value.strip())
        return problem

    def marks(self, value: Any) -> set[Hashable]:
        """Identifies a value. A container of the wrong length has a mark for each item that it has too many or too few,
        so that it has a subset of them once it is closer to its limit.
        """
        if isinstance(value, _CONTAINERS):
            too_short = range(len(value), self._limits.get("min_length", 0))
            too_long = range(len(value), self._limits.get("max_length", len(value)), -1)
            if too_short or too_long:
                return {*too_short, *too_long}
        return {repr(value.get_secret_value() if hasattr(value, "get_secret_value") else value)}


def _validator(place: str, base: Any, declared: Declared, regex_engine: str | None) -> Any:
    try:
        field = pydantic.Field(**{name: limit for name, limit in declared.limits.items() if name in FIELD_LIMITS})
    except ImportError:
        raise TypeError(
            f"{place} has a constraint that pydantic checks; install pydantic, or use msgspec.Meta"
        ) from None

    annotation: Any = Annotated[base, field, *declared.markers]
    if declared.limits.get("ascii_only"):
        annotation = Annotated[annotation, pydantic.StringConstraints(ascii_only=True)]

    # Outside a model, nothing can choose the engine for a pattern that needs backtracking.
    for engine in (regex_engine or _RUST_ENGINE, _PYTHON_ENGINE):
        config: Any = {"regex_engine": engine}
        try:
            return pydantic.TypeAdapter(annotation, config=config).validator
        except (TypeError, ValueError, RuntimeError, pydantic_core.SchemaError) as error:
            reason = error
    raise TypeError(f"{place} has a constraint that pydantic cannot check: {reason}; correct it, or remove it")


def _in_any_case(pattern: str | re.Pattern[str]) -> str | re.Pattern[str]:
    return f"(?i){pattern}" if isinstance(pattern, str) else re.compile(pattern.pattern, pattern.flags | re.IGNORECASE)


def _problem(validator: Any, value: Any) -> str | None:
    try:
        validator.validate_python(value)
    except pydantic.ValidationError as error:
        return str(error.errors()[0]["msg"])
    except TypeError:
        return f"Its constraints do not apply to {type(value).__name__}"
    return None
