"""Recognizes the values that msgspec encodes and decodes without any change.

Each type gets one check, which is built from its annotation and visits a value once. A value that
passes needs no conversion and no comparison with its decoded copy, and has the same encoding in
every library format.

A check may reject a valid value, which only costs time. It must never accept one whose decoded
copy would not be `identical` (`compare.py`), because old entries must replay to the same results.
"""

import enum
from collections.abc import Callable, Collection, Iterable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property, partial, reduce
from math import inf
from typing import Annotated, Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.models import is_pydantic_utc
from ..types.added_values import types_within
from ..types.annotations import Kind
from ..types.json_type import JSON_SCALARS, MAX_ARGUMENT_DEPTH, JsonType, is_json
from ..types.records import class_of, is_plain_record
from ..types.type_info import ModelType, bare, constraints
from .coders import decoder, encoder
from .compare import EXACT_EQUALITY_TYPES

_encode: Final = msgpack.Encoder().encode
#: Besides constraints and `__post_init__`, large integers and lone surrogates cause these.
_CODEC_ERRORS: Final = (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)

_SCALARS: Final[dict[type, type]] = {
    seen.NoneType: type(None),
    seen.BoolType: bool,
    seen.IntType: int,
    seen.FloatType: float,
    seen.StrType: str,
    seen.BytesType: bytes,
    seen.DateType: date,
    seen.TimeDeltaType: timedelta,
    seen.DecimalType: Decimal,
    seen.UUIDType: UUID,
}
_TIMES: Final[dict[type, type]] = {seen.DateTimeType: datetime, seen.TimeType: time}
_SEQUENCES: Final[dict[type, type]] = {seen.ListType: list, seen.VarTupleType: tuple}
_SETS: Final[dict[type, type]] = {seen.SetType: set, seen.FrozenSetType: frozenset}

_Test = Callable[[Any], bool]


class LosslessEncoder:
    """Encodes the lossless values of one type. `kinds` describe the type, or else its fields."""

    def __init__(self, annotation: Any, info: seen.Type, kinds: Collection[Kind]) -> None:
        self._annotation = annotation
        self._info = info
        self._encode = encoder(models=any(kind.models for kind in kinds))
        self._has_hooks = any(kind.hooks for kind in kinds)
        #: A type with an `init=False` field is encoded through `ordered`, which also sorts its sets.
        self._sorts_sets = any(kind.unassigned for kind in kinds) and any(kind.sets for kind in kinds)

    @cached_property
    def accepts(self) -> _Test:
        """Tests whether a value is lossless, apart from `__post_init__` and the encoder's errors."""
        if self._sorts_sets:
            return _reject
        return _as_test(_check_of(self._info, MAX_ARGUMENT_DEPTH))

    @cached_property
    def _decode(self) -> Callable[[bytes], Any]:
        return decoder(self._annotation, self._info)

    def encode(self, value: Any) -> bytes | None:
        """Returns the encoded value, or None if it may need a conversion or be invalid."""
        try:
            if not self.accepts(value):
                return None
            data = self._encode(value)
            if self._has_hooks and not self._survives_hooks(data):
                return None
            return data
        except _CODEC_ERRORS:
            return None

    def _survives_hooks(self, data: bytes) -> bool:
        """Two accepted values are identical if their encodings are equal."""
        decoded = self._decode(data)
        return self.accepts(decoded) and self._encode(decoded) == data


def is_lossless(info: seen.Type, value: Any) -> bool:
    """Tests one scalar or empty container, and rejects any other value."""
    is_flat = type(value) in _SCALARS.values() or isinstance(value, enum.Enum)
    is_empty = type(value) in (list, tuple, dict, set, frozenset) and not value
    try:
        return (is_flat or is_empty) and _as_test(_check_of(info, 1))(value) and bool(_encode(value))
    except _CODEC_ERRORS:
        return False


def _reject(value: Any) -> bool:
    return False


class _Check(NamedTuple):
    """A value passes if its class is in `classes`, or else if it passes `test`. Containers and
    records look at `classes` themselves, which saves a call for most values.
    """

    classes: frozenset[type] = frozenset()
    test: _Test = _reject
    #: Tests all items of a container without a call for each, if that is possible.
    test_of_all: _Test | None = None


def _as_test(check: _Check) -> _Test:
    classes, test, _ = check
    if not classes:
        return test
    return lambda value: type(value) in classes or test(value)


def _as_test_of_all(check: _Check) -> Callable[[Iterable[Any]], bool]:
    classes, test, test_of_all = check
    if test_of_all is not None:
        return test_of_all
    if test is _reject:
        return lambda values: classes.issuperset(map(type, values))

    def all_pass(values: Iterable[Any]) -> bool:
        for value in values:  # noqa: SIM110  (a loop is faster than `all`)
            if type(value) not in classes and not test(value):
                return False
        return True

    return all_pass


def _check_of(info: Any, depth: int, in_model: bool = False) -> _Check:
    """Builds the check for a result of `type_info`. Its values may have `depth` levels."""
    info = bare(info)
    if isinstance(info, seen.UnionType):
        return _union_check(info, depth, in_model)
    if type(info) in _SCALARS:
        return _scalar_check(_SCALARS[type(info)], constraints(info))
    if type(info) in _TIMES:
        return _Check(test=_time_test(_TIMES[type(info)], info.tz, in_model))
    if isinstance(info, seen.EnumType):
        return _enum_check(info.cls)
    if isinstance(info, seen.LiteralType):
        return _literal_check(info.values)
    if isinstance(getattr(info, "cls", None), JsonType):
        return _Check(JSON_SCALARS, partial(is_json, depth=min(depth, info.cls.depth)))
    if depth == 0:
        return _Check()
    return _Check(test=_container_test(info, depth - 1, in_model or isinstance(info, ModelType)))


def _union_check(info: seen.UnionType, depth: int, in_model: bool) -> _Check:
    members = [bare(one) for one in info.types]
    constrained = {type(one) for one in members if constraints(one)}
    kinds = list(map(type, members))
    if any(kinds.count(kind) > 1 or seen.LiteralType in kinds for kind in constrained):
        return _Check()  # the decoder may apply one member's constraints to the values of another

    checks = [_check_of(one, depth, in_model) for one in members]
    classes = frozenset(cls for check in checks for cls in check.classes)
    tests = [check.test for check in checks if check.test is not _reject]
    if not tests:
        return _Check(classes)
    return _Check(classes, reduce(_either, tests))


def _either(first: _Test, second: _Test) -> _Test:
    return lambda value: first(value) or second(value)


# ---- scalars ---------------------------------------------------------------------------------------------------------


def _scalar_check(cls: type, limits: dict[str, Any]) -> _Check:
    if not limits:
        return _Check(frozenset((cls,)))
    constrained: Any = Annotated[cls, msgspec.Meta(**limits)]
    decode = msgpack.Decoder(list[constrained]).decode

    def meet_constraints(values: tuple[Any, ...]) -> bool:
        try:
            decode(_encode(values))
        except _CODEC_ERRORS:
            return False
        return True

    return _Check(
        test=lambda value: type(value) is cls and meet_constraints((value,)),
        test_of_all=lambda values: {cls}.issuperset(map(type, values)) and meet_constraints(tuple(values)),
    )


def _time_test(cls: type[Any], requires_zone: bool | None, in_model: bool) -> _Test:
    """pydantic parses UTC to a zone of its own, which behaves like `timezone.utc`."""
    allows_utc = requires_zone is not False
    allows_naive = requires_zone is not True

    def is_utc_or_naive(value: Any) -> bool:
        if type(value) is not cls or value.fold:
            return False
        if value.tzinfo is UTC:
            return allows_utc
        if value.tzinfo is None:
            return allows_naive
        return in_model and allows_utc and is_pydantic_utc(value.tzinfo)

    return is_utc_or_naive


def _enum_check(cls: type[enum.Enum]) -> _Check:
    """`_missing_` can create further instances, and a mixed-in `str` or `int` can differ from the
    member's value. So the class alone proves nothing.
    """
    try:
        members = {id(one) for one in cls if _encode(one) == _encode(one._value_)}
    except _CODEC_ERRORS:
        return _Check()
    return _Check(
        test=lambda value: id(value) in members,
        test_of_all=lambda values: members.issuperset(map(id, values)),
    )


def _literal_check(literals: tuple[Any, ...]) -> _Check:
    by_class = {cls: {one for one in literals if type(one) is cls} for cls in set(map(type, literals))}

    def is_allowed(value: Any) -> bool:
        return value in by_class.get(type(value), ())

    def are_allowed(values: Collection[Any]) -> bool:
        if len(set(map(type, values))) == 1 and is_allowed(next(iter(values))):
            values = set(values)
        return all(map(is_allowed, values))

    return _Check(test=is_allowed, test_of_all=are_allowed)


# ---- containers and records ------------------------------------------------------------------------------------------


def _container_test(info: Any, depth: int, in_model: bool) -> _Test:
    if type(info) in _SEQUENCES:
        items = _check_of(info.item_type, depth, in_model)
        return _with_length_limits(info, _items_test(_SEQUENCES[type(info)], items))
    if type(info) in _SETS:
        items = _set_item_check(_check_of(info.item_type, depth, in_model))
        return _with_length_limits(info, _items_test(_SETS[type(info)], items))
    if isinstance(info, seen.DictType):
        return _with_length_limits(info, _dict_test(info, depth, in_model))
    if isinstance(info, seen.TupleType):
        return _tuple_test(tuple, [_check_of(one, depth, in_model) for one in info.item_types])

    fields = {one.name: _check_of(one.type, depth, in_model) for one in info.fields}
    if isinstance(info, seen.TypedDictType):
        return _typed_dict_test(fields, {one.name for one in info.fields if one.required})

    cls = class_of(info)
    if not is_plain_record(cls):
        return _reject
    if isinstance(info, seen.NamedTupleType):
        return _tuple_test(cls, list(fields.values()))
    if isinstance(info, ModelType):
        return _model_test(cls, fields)
    return _attributes_test(cls, fields) if cls.__dictoffset__ else _slots_test(cls, fields)


def _with_length_limits(info: Any, test: _Test) -> _Test:
    limits = constraints(info)
    if not limits:
        return test
    shortest = limits.get("min_length", 0)
    longest = limits.get("max_length", inf)
    return lambda value: test(value) and shortest <= len(value) <= longest


def _set_item_check(check: _Check) -> _Check:
    """Narrows a check to the sets that `identical` compares. A caller sorts any other set."""
    return _Check((check.classes & EXACT_EQUALITY_TYPES) - {bool})


def _items_test(cls: type[Any], item_check: _Check) -> _Test:
    all_pass = _as_test_of_all(item_check)
    return lambda value: type(value) is cls and all_pass(value)


def _dict_test(info: seen.DictType, depth: int, in_model: bool) -> _Test:
    key_types = (one for one, _, _ in types_within(info.key_type))
    if any(isinstance(one, (seen.DataclassType, seen.StructType)) for one in key_types):
        return _reject  # a map in a key cannot be decoded without its type

    keys_pass = _as_test_of_all(_check_of(info.key_type, depth, in_model))
    values_pass = _as_test_of_all(_check_of(info.value_type, depth, in_model))
    return lambda value: type(value) is dict and keys_pass(value) and values_pass(value.values())


def _tuple_test(cls: type[Any], checks: list[_Check]) -> _Test:
    positions = [(index, check.classes, check.test) for index, check in enumerate(checks)]

    def items_pass(value: Any) -> bool:
        if type(value) is not cls or len(value) != len(positions):
            return False
        for index, classes, test in positions:
            item = value[index]
            if type(item) not in classes and not test(item):
                return False
        return True

    return items_pass


def _typed_dict_test(checks: dict[str, _Check], required: set[str]) -> _Test:
    def entries_pass(value: Any) -> bool:
        if type(value) is not dict:
            return False
        for key, item in value.items():
            if type(key) is not str or key not in checks:
                return False
            classes, test, _ = checks[key]
            if type(item) not in classes and not test(item):
                return False
        return len(value) == len(checks) or required <= value.keys()

    return entries_pass


def _attributes_test(cls: type[Any], checks: dict[str, _Check]) -> _Test:
    """The `__dict__` must have exactly the fields. msgspec omits a default that only the class has."""
    fields = [(name, check.classes, check.test) for name, check in checks.items()]
    count = len(fields)

    def attributes_pass(value: Any) -> bool:
        if type(value) is not cls:
            return False
        attributes = value.__dict__
        try:
            for name, classes, test in fields:
                item = attributes[name]
                if type(item) not in classes and not test(item):
                    return False
        except KeyError:
            return False
        return len(attributes) == count

    return attributes_pass


def _model_test(cls: type[Any], checks: dict[str, _Check]) -> _Test:
    attributes_pass = _attributes_test(cls, checks)
    names = set(checks)

    def model_passes(value: Any) -> bool:
        return attributes_pass(value) and value.__pydantic_fields_set__ <= names and not value.__pydantic_extra__

    return model_passes


def _slots_test(cls: type[Any], checks: dict[str, _Check]) -> _Test:
    fields = [(name, check.classes, check.test) for name, check in checks.items()]

    def slots_pass(value: Any) -> bool:
        if type(value) is not cls:
            return False
        try:
            for name, classes, test in fields:
                item = getattr(value, name)
                if type(item) not in classes and not test(item):
                    return False
        except AttributeError:
            return False
        return True

    return slots_pass
