"""Builds, for a resolved annotation, a function that visits each constrained place within a decoded value."""

import dataclasses
import functools
import operator
import typing
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Annotated, Any, Final, Literal, NamedTuple

import msgspec
from msgspec import NODEFAULT

from ..._util.models import EXTRA_FIELD, generic_origin, is_model
from ..types.converted_types import text_type
from ..types.defaults import constant_default, equals_default
from ..types.json_type import JsonType
from ..types.model_fields import VALIDATED_TYPES, model_fields
from ..types.record_hints import is_record, record_hints
from ..types.resolving import UNIONS, union_members, with_metadata, without_metadata
from .declared import UNION, Scope, configured_for, declared_in
from .rule import Rule, pydantic_type_of

#: Returns the problem of one value, or None.
type Judge = Callable[[Rule, Any], str | None]
#: Returns the first problem that the judge finds within a value.
type Visitor = Callable[[Any, Judge], str | None]

#: No constraint applies to these members of a union.
_ABSENT: Final = (None, type(None), msgspec.UnsetType)


class Place(NamedTuple):
    """What a type inherits from the record or the parameter that has it."""

    name: str
    scope: Scope
    #: The configuration of the enclosing model.
    config: Mapping[str, Any] = frozendict()
    is_in_model: bool = False


class _Field(NamedTuple):
    name: str
    annotation: Any
    default: Any = NODEFAULT
    factory: Any = NODEFAULT


def visitor_for(annotation: Any, place: Place, metadata: tuple[Any, ...] = ()) -> Visitor | None:
    """Returns None if the type has no constraints. `metadata` applies to it from outside, the innermost first."""
    origin = typing.get_origin(annotation)
    if origin is Annotated:
        return visitor_for(annotation.__origin__, place, (*annotation.__metadata__, *metadata))
    if origin in UNIONS:
        return _union(annotation, place, metadata)
    if annotation in _ABSENT:
        return None
    return all_of([*_own_rules(annotation, place, metadata), _contents(annotation, place)])


def all_of(visitors: list[Visitor | None]) -> Visitor | None:
    present = [one for one in visitors if one is not None]
    if len(present) < 2:
        return present[0] if present else None

    def visit(value: Any, judge: Judge) -> str | None:
        for visitor in present:
            if problem := visitor(value, judge):
                return problem
        return None

    return visit


def part_of(
    get: Callable[[Any], Any], visitor: Visitor | None, default: Any, factory: Any = NODEFAULT
) -> Visitor | None:
    """Visits one field of a value. pydantic does not validate a default, and models rely on that."""
    if visitor is None:
        return None
    constant = constant_default(default, factory)

    def visit(value: Any, judge: Judge) -> str | None:
        part = get(value)
        if part is NODEFAULT or (constant is not NODEFAULT and equals_default(part, constant)):
            return None
        problem = visitor(part, judge)
        return None if problem is None or _comes_from(factory, part) else problem

    return visit


def _comes_from(factory: Any, value: Any) -> bool:
    if factory is not NODEFAULT:
        with suppress(TypeError):  # a model's factory may need the other fields
            return equals_default(value, factory())
    return False


def _own_rules(annotation: Any, place: Place, metadata: tuple[Any, ...]) -> Iterator[Visitor]:
    cls = _class_of(annotation)
    has_own_validator = place.scope is Scope.ALL and pydantic_type_of(cls) is not None
    checked_class = cls if has_own_validator else _class_of_values(cls)

    for declared in declared_in(metadata, configured_for(_class_of_values(cls), place.config), place.is_in_model):
        declared = declared.in_scope(place.scope)
        if declared or has_own_validator:
            yield _judging(Rule(place.name, checked_class, declared, place.config.get("regex_engine")))


def _judging(rule: Rule) -> Visitor:
    return lambda value, judge: judge(rule, value)


def _class_of(annotation: Any) -> type[Any]:
    cls = typing.get_origin(annotation) or annotation
    return cls if isinstance(cls, type) and cls is not Any and not isinstance(cls, JsonType) else object


def _class_of_values(cls: type[Any]) -> type[Any]:
    own_type = pydantic_type_of(cls)
    if own_type is not None and own_type.__name__ in VALIDATED_TYPES:
        return VALIDATED_TYPES[own_type.__name__][0]
    return dict if issubclass(cls, dict) else generic_origin(cls)


def _union(union: Any, place: Place, metadata: tuple[Any, ...]) -> Visitor | None:
    """A value is valid if any member of its class accepts it."""
    if sum(one not in _ABSENT for one in typing.get_args(union)) > 1:
        metadata = (UNION, *metadata)
    members = [(_test_for(one), visitor_for(one, place, metadata)) for one in typing.get_args(union)]
    if not any(visitor for _, visitor in members):
        return None

    def visit(value: Any, judge: Judge) -> str | None:
        problem = None
        for is_member, visitor in members:
            if is_member(value) and (visitor is None or not (problem := visitor(value, judge))):
                return None
        return problem

    return visit


def _test_for(annotation: Any) -> Callable[[Any], bool]:
    members = [str if text_type(one) else without_metadata(one) for one in union_members(annotation)]
    literals = [one for one in members if typing.get_origin(one) is Literal]
    values = [value for one in literals for value in typing.get_args(one)]
    classes = tuple(_class_of_values(_class_of(one)) for one in members if one not in literals)
    return lambda value: isinstance(value, classes) or any(type(value) is type(one) and value == one for one in values)


def _contents(annotation: Any, place: Place) -> Visitor | None:
    cls, arguments = _class_of(annotation), typing.get_args(annotation)
    if is_model(cls):
        return _model(annotation, place.scope)
    if is_record(annotation):
        config = getattr(cls, "__pydantic_config__", place.config)
        return _record(cls, _fields_of(annotation), place._replace(config=config))

    if not arguments:
        return None
    if cls is tuple and ... not in arguments:
        items = [visitor_for(one, place) for one in arguments]
        return all_of([part_of(operator.itemgetter(number), one, NODEFAULT) for number, one in enumerate(items)])
    if issubclass(cls, Mapping):
        key, value = (visitor_for(one, place) for one in arguments)
        return all_of([_each(iter, key), _each(operator.methodcaller("values"), value)])
    return _each(iter, visitor_for(arguments[0], place)) if cls in (list, tuple, set, frozenset) else None


def _each(items_of: Callable[[Any], Iterator[Any]], visitor: Visitor | None) -> Visitor | None:
    if visitor is None:
        return None

    def visit(container: Any, judge: Judge) -> str | None:
        for item in items_of(container):
            if problem := visitor(item, judge):
                return problem
        return None

    return visit


@functools.lru_cache(maxsize=1024)
def _model(cls: Any, scope: Scope) -> Visitor | None:
    fields = [_Field(one.name, one.resolved, one.default, one.factory) for one in model_fields(cls)]
    return _record(cls, fields, Place("", scope, cls.model_config, is_in_model=True))


def _record(cls: type[Any], fields: list[_Field], place: Place) -> Visitor | None:
    visitors = []
    for name, annotation, default, factory in fields:
        config = {} if name == EXTRA_FIELD else place.config  # it does not limit the names of extra attributes
        visitor = visitor_for(annotation, place._replace(name=f"{cls.__name__}.{name}", config=config))
        get = operator.methodcaller("get", name, NODEFAULT) if issubclass(cls, dict) else operator.attrgetter(name)
        visitors.append(part_of(get, visitor, default, factory))
    return all_of(visitors)


def _fields_of(record: Any) -> list[_Field]:
    cls, types = _class_of(record), record_hints(record).types
    defaults: dict[str, tuple[Any, ...]] = {name: (one,) for name, one in getattr(cls, "_field_defaults", {}).items()}
    if issubclass(cls, msgspec.Struct):
        defaults = {one.name: (one.default, one.default_factory) for one in msgspec.structs.fields(cls)}
    elif dataclasses.is_dataclass(cls):
        for one in dataclasses.fields(cls):
            pair = one.default, one.default_factory
            defaults[one.name] = tuple(NODEFAULT if part is dataclasses.MISSING else part for part in pair)

    for name, field in getattr(cls, "__pydantic_fields__", {}).items():  # a pydantic dataclass, with `= Field(…)`
        types[name] = with_metadata(types.get(name, Any), field.metadata)
        defaults[name] = field.default, field.default_factory or NODEFAULT
    return [_Field(name, annotation, *defaults.get(name, ())) for name, annotation in types.items()]
