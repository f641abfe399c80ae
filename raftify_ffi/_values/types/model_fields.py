"""Translates the fields of a pydantic model to the annotations that msgspec understands.

It imports from pydantic only once it has been given a model, so the application has imported it already.
"""

import enum
import functools
import re
import typing
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, date, datetime
from typing import Annotated, Any, Final, Literal, NamedTuple, Optional, Union

import msgspec
lazy import pydantic

from ..._util.models import EXTRA_FIELD, allows_extra
from .converted_types import text_type
from .defaults import is_constant_factory
from .generics import filled
from .json_type import Json
from .resolving import UNIONS, resolved, with_arguments, with_metadata, without_metadata
from .since import Since

#: Constraints by their names, and two facts that cancel some of them: the field's "default", and `_CASE_OPTIONS`.
_Limits = dict[str, Any]

_BOUNDS: Final = ("gt", "ge", "lt", "le")
_LENGTHS: Final = ("min_length", "max_length")
LIMIT_NAMES: Final = (*_BOUNDS, *_LENGTHS, "multiple_of", "pattern")
#: pydantic changes the case of a string after it has matched the pattern.
_CASE_OPTIONS: Final = ("to_lower", "to_upper")
#: pydantic's names for plain types with a validator, with the part of the validator that msgspec can check.
VALIDATED_TYPES: Final[dict[str, tuple[type, _Limits]]] = {
    "EmailStr": (str, {}),
    "AwareDatetime": (datetime, {"tz": True}),
    "NaiveDatetime": (datetime, {"tz": False}),
    "PastDatetime": (datetime, {}),
    "FutureDatetime": (datetime, {}),
    "PastDate": (date, {}),
    "FutureDate": (date, {}),
}
#: The syntax that Python reads differently than pydantic's regular expressions, or only in some of its versions.
_UNPORTABLE_PATTERN: Final = re.compile(r"\\[pPwWbBz<>]|\[\^?[^\]]*(\[|&&|--|~~|\|\|)|[*+?}]\+|.\(\?[a-zA-Z]+\)")


class ModelField(NamedTuple):
    """A field as its model declares it. `default` and `factory` are `msgspec.NODEFAULT` if it has none."""

    name: str
    #: With all its metadata, such as constraints and `Since`.
    annotation: Any
    #: The same without aliases (`resolving.py`).
    resolved: Any
    default: Any
    factory: Any
    #: The keywords by which the constructor may accept it.
    keywords: tuple[str, ...]

    @property
    def has_constant_default(self) -> bool:
        """Whether the data of another class version may lack the field. `Since` verifies that a default is constant."""
        is_added = any(isinstance(one, Since) for one in getattr(self.resolved, "__metadata__", ()))
        return is_added or self.default is not msgspec.NODEFAULT or is_constant_factory(self.factory)


def model_fields(cls: Any) -> tuple[ModelField, ...]:
    """Returns the fields of a model in the order of their declaration."""
    return _fields_of(cls, cls.__pydantic_complete__)


@functools.lru_cache(maxsize=1024)
def _fields_of(cls: Any, is_complete: bool) -> tuple[ModelField, ...]:
    """The fields change when the model's forward references are resolved."""
    parameters = cls.__pydantic_generic_metadata__["parameters"]
    type_defaults = {one: one.__default__ for one in parameters if one.has_default()}

    fields = []
    for name, field in cls.model_fields.items():
        annotation = with_metadata(field.annotation, field.metadata)
        try:
            meaning = resolved(filled(annotation, type_defaults))
        except TypeError as error:
            raise TypeError(f"{cls.__name__}.{name}: {error}") from None

        factory = field.default_factory or msgspec.NODEFAULT
        default = msgspec.NODEFAULT if field.is_required() or field.default_factory else field.default
        if type(default) in (list, dict, set) and not default:
            default, factory = msgspec.NODEFAULT, type(default)

        aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
        aliases = [getattr(one, "path", [one])[0] for one in aliases]
        keywords = (name, *(one for one in aliases if isinstance(one, str)))
        fields.append(ModelField(name, annotation, meaning, default, factory, keywords))
    return (*fields, _extra_field(cls)) if allows_extra(cls) else tuple(fields)


def _extra_field(cls: Any) -> ModelField:
    """A model may declare the type of its extra attributes, as `__pydantic_extra__: dict[str, int]`."""
    annotation = getattr(cls.__pydantic_extra_info__, "annotation", None)
    if annotation is None or annotation == dict[str, Any]:
        annotation = dict[str, Json]
    return ModelField(EXTRA_FIELD, annotation, resolved(annotation), msgspec.NODEFAULT, dict, ())


def prepare_model(cls: Any) -> None:
    """Resolves a model's forward references. Raises `TypeError` unless its instances are nothing but their fields."""
    name = cls.__name__
    if cls is pydantic.BaseModel:
        raise TypeError("BaseModel has no fields to store; name your own model")
    if not all(one.has_default() for one in cls.__pydantic_generic_metadata__["parameters"]):
        raise TypeError(f"{name} is generic; give it concrete type arguments, as in `{name.partition('[')[0]}[int]`")
    if cls.model_config.get("table"):
        raise TypeError(f"{name} is a database table, whose rows belong to a session; use a model without table=True")

    for attribute in cls.__private_attributes__:
        raise TypeError(
            f"{name}.{attribute} is a private attribute, which would not be stored; make it a field, or compute it "
            "in a property"
        )
    if hasattr(cls, "__post_init__"):
        raise TypeError(
            f"{name}.__post_init__ is not supported, because pydantic does not call it; set fields in a "
            '`@model_validator(mode="after")`, and compute anything else in a property'
        )

    if not cls.__pydantic_complete__:
        cls.model_rebuild()


class FieldTranslator:
    """Translates the annotations of one model. Only with `keeps_limits` do its constraints become `msgspec.Meta`."""

    def __init__(self, cls: Any, keeps_limits: bool) -> None:
        self._keeps_limits = keeps_limits
        self._uses_enum_values = bool(cls.model_config.get("use_enum_values"))
        options = {name: cls.model_config.get(f"str_{name}") for name in (*_LENGTHS, *_CASE_OPTIONS)}
        self._string_limits = {name: option for name, option in options.items() if option is not None}

    def translate_field(self, field: ModelField) -> Any:
        """Returns a type that includes the field's default. pydantic does not validate defaults, and models rely on that:
        `name: str = Field(None, min_length=1)` is a field that a request may omit, but not clear.
        """
        default = field.factory() if is_constant_factory(field.factory) else field.default
        annotation = self.translate(field.resolved, {"default": default})
        if default is None and not _allows_none(annotation):
            return Optional[annotation]  # noqa: UP045  (not every annotation supports `|`)
        return annotation

    def translate(self, annotation: Any, limits: _Limits | None = None) -> Any:
        """`limits` are the constraints that apply to the annotation from outside."""
        limits = limits or {}
        origin = typing.get_origin(annotation)
        if origin is Annotated:
            return self._annotated(annotation, limits)
        if origin in UNIONS:
            return self._union(annotation, limits)

        if self._uses_enum_values:
            annotation = _as_values(annotation)
        if (validated := validated_type(annotation)) is not None:
            annotation, implied = validated
            limits = implied | limits
        elif annotation is str:
            limits = self._string_limits | limits

        annotation = with_arguments(annotation, self.translate)
        default = limits.get("default")
        limits = _expressible(annotation, limits) if self._keeps_limits else {}
        limits = {name: limit for name, limit in limits.items() if not _violates(default, annotation, {name: limit})}
        return Annotated[annotation, msgspec.Meta(**limits)] if limits else annotation

    def _annotated(self, annotation: Any, outer: _Limits) -> Any:
        own = [one for one in annotation.__metadata__ if isinstance(one, msgspec.Meta)]
        limits = _limits_in(annotation.__metadata__) | outer
        overridden = {name for name in limits for one in own if getattr(one, name, None) is not None}
        limits = {name: limit for name, limit in limits.items() if name not in overridden}

        text = text_type(annotation)
        inner = self.translate(annotation.__origin__, limits) if text is None else text.annotation
        return with_metadata(inner, own)

    def _union(self, annotation: Any, limits: _Limits) -> Any:
        members = [self.translate(one, limits) for one in typing.get_args(annotation)]

        # msgspec cannot apply one member's limits beside these, or beside another member of the same type.
        plain = list(map(without_metadata, members))
        has_conflict = any(is_fixed_tuple(one) or typing.get_origin(one) is Literal for one in plain)
        if self._keeps_limits and (has_conflict or any(plain.count(one) > 1 for one in plain)):
            keeps_limits, self._keeps_limits = self._keeps_limits, False
            members = [self.translate(one) for one in typing.get_args(annotation)]
            self._keeps_limits = keeps_limits
        return Union[tuple(members)]  # noqa: UP007  (the members are only known at run time)


def validated_type(annotation: Any) -> tuple[type, _Limits] | None:
    """Returns the plain type of the values, if this class only names their validator."""
    if not isinstance(annotation, type):
        return None
    for base in annotation.__mro__:
        if base.__module__.startswith("pydantic.") and base.__name__ in VALIDATED_TYPES:
            return VALIDATED_TYPES[base.__name__]

    if issubclass(annotation, datetime) and hasattr(annotation, "__get_pydantic_core_schema__"):
        with suppress(ValueError):
            sample = pydantic.TypeAdapter(annotation).validate_python(datetime(2000, 1, 1, tzinfo=UTC))
            return (datetime, {}) if type(sample) is datetime else None
    return None


def _as_values(annotation: Any) -> Any:
    """With `use_enum_values`, a field holds the values of its enum."""
    if isinstance(annotation, type) and issubclass(annotation, enum.Enum) and not issubclass(annotation, enum.Flag):
        return Literal[tuple(member.value for member in annotation)]
    if typing.get_origin(annotation) is Literal:
        return Literal[tuple(one.value if isinstance(one, enum.Enum) else one for one in annotation.__args__)]
    return annotation


def flat_metadata(metadata: Iterable[Any]) -> list[Any]:
    """Replaces each `Field(…)` by the metadata that it holds."""
    flat: list[Any] = []
    for one in metadata:
        is_field = type(one).__module__.startswith("pydantic.") and hasattr(one, "metadata")
        flat += one.metadata if is_field else [one]
    return flat


def fields_overriding_aliases(cls: Any) -> list[str]:
    """Returns the fields whose `= Field(…)` changes a constraint of a `Field` in their annotation. pydantic 2.9 then
    takes the former, and 2.14 the latter.
    """
    hints: dict[str, Any] = {}
    with suppress(Exception):  # it only serves an explanation
        hints = typing.get_type_hints(cls, include_extras=True)

    found = []
    for name, field in cls.model_fields.items():
        metadata = getattr(hints.get(name), "__metadata__", ())
        aliased = _limits_in(one for one in metadata if hasattr(one, "metadata"))
        annotated = [_limits_in([one]) for one in flat_metadata(metadata)]
        assigned = [limits for one in field.metadata if (limits := _limits_in([one])) not in annotated]
        if any(aliased.get(key, limit) != limit for limits in assigned for key, limit in limits.items()):
            found.append(name)
    return found


def _limits_in(metadata: Iterable[Any]) -> _Limits:
    limits: _Limits = {}
    for one in flat_metadata(metadata):
        if type(one).__module__.partition(".")[0] in ("pydantic", "annotated_types"):
            names = (*LIMIT_NAMES, *_CASE_OPTIONS)
            limits |= {name: limit for name in names if (limit := getattr(one, name, None)) is not None}
    return limits


def _allows_none(annotation: Any) -> bool:
    origin, inner = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is Annotated:
        return _allows_none(inner[0])
    if origin is Literal or origin in UNIONS:
        return any(map(_allows_none, inner))
    return any(annotation is one for one in (None, type(None), Json))


def _violates(value: Any, annotation: Any, limits: _Limits) -> bool:
    """Returns whether the value has this type, but is outside the limits."""
    cls = typing.get_origin(annotation) or annotation
    return _is_valid(value, cls) and not _is_valid(value, Annotated[cls, msgspec.Meta(**limits)])


def _is_valid(value: Any, annotation: Any) -> bool:
    try:
        msgspec.convert(value, annotation)
    except msgspec.ValidationError:
        return False
    return True


def is_fixed_tuple(annotation: Any) -> bool:
    return typing.get_origin(annotation) is tuple and ... not in typing.get_args(annotation)


def _expressible(annotation: Any, limits: _Limits) -> _Limits:
    """Returns the limits that msgspec checks for this type as pydantic does."""
    cls = typing.get_origin(annotation) or annotation
    lengths: _Limits = {name: limits[name] for name in _LENGTHS if name in limits}

    if cls is int or cls is float:
        return _number_limits(cls, limits)
    if cls is str:
        changes_case = any(map(limits.get, _CASE_OPTIONS))
        pattern = None if changes_case else _portable_pattern(limits.get("pattern"))
        return lengths if pattern is None else lengths | {"pattern": pattern}
    if cls is datetime:
        return {"tz": limits["tz"]} if "tz" in limits else {}
    has_length = cls in (bytes, list, set, frozenset, tuple, dict) and not is_fixed_tuple(annotation)
    return lengths if has_length else {}


def _number_limits(cls: type, limits: _Limits) -> _Limits:
    # pydantic allows a rounding error in a multiple of a float.
    names = (*_BOUNDS, "multiple_of") if cls is int else _BOUNDS
    found = {}
    for name in names:
        limit: Any = limits.get(name)
        if type(limit) in (int, float) and abs(limit) < (1 << 63) - 1 and cls(limit) == limit:
            found[name] = cls(limit)

    # msgspec takes only one bound on each side.
    if "gt" in found and "ge" in found:
        del found["ge" if found["gt"] >= found["ge"] else "gt"]
    if "lt" in found and "le" in found:
        del found["le" if found["lt"] <= found["le"] else "lt"]
    return found


def _portable_pattern(pattern: Any) -> str | None:
    if isinstance(pattern, re.Pattern) and pattern.flags == re.UNICODE:
        pattern = pattern.pattern
    if not isinstance(pattern, str) or _UNPORTABLE_PATTERN.search(pattern):
        return None
    try:
        re.compile(pattern)
    except re.error:
        return None
    return pattern
