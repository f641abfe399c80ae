"""Recognizes the values that msgspec encodes and decodes without any change.

Each type gets one check, which is built from its annotation and visits a value once. A value that
passes needs no conversion and no comparison with its decoded copy, and has the same encoding in
every library format. The same visit measures the value, because a large one must not reach
msgspec unchecked (`large_values.py`).

A check may reject a valid value, which only costs time. It must never accept one whose decoded
copy would not be `identical` (`compare.py`), because old entries must replay to the same results.
"""

import enum
from collections.abc import Callable, Collection
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property, partial, reduce
from math import inf
from typing import Annotated, Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.large_values import SMALL_SIZE, check_room, decimal_size
from ..._util.models import is_pydantic_utc
from ..._util.stored_objects import combined
from ..._util.wrapped_values import unwrapped
from ..types.added_values import types_within
from ..types.annotations import Kind
from ..types.converted_types import MemberLiteral, WrappedType
from ..types.json_type import JSON_SCALARS, MAX_ARGUMENT_DEPTH, JsonType, json_size
from ..types.records import class_of, is_plain_record
from ..types.type_info import FrozenDictType, ModelType, bare, constraints
from .coders import decoder, encoder, safe_encoder
from .compare import EXACT_EQUALITY_TYPES

_encode: Final = safe_encoder(models=False)
_encode_small: Final = encoder(models=False)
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

#: Returns the size of a value that passes, which is at least 1, and otherwise 0.
_Test = Callable[[Any], int]


class LosslessEncoder:
    """Encodes the lossless values of one type. `kinds` describe the type, or else its fields."""

    def __init__(self, annotation: Any, info: seen.Type, kinds: Collection[Kind]) -> None:
        self._annotation = annotation
        self._info = info
        has_models = combined(kind.models for kind in kinds)
        self._encode, self._encode_small = safe_encoder(models=has_models), encoder(models=has_models)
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
        """Returns the encoded value, or None if it may need a conversion or be invalid. Raises `MemoryError` if the
        process cannot afford it.
        """
        try:
            size = self.accepts(value)
            if not size:
                return None
            if size <= SMALL_SIZE:
                data = self._encode_small(value)
            else:
                check_room(size)
                data = self._encode(value)
            if self._has_hooks and not self._survives_hooks(data):
                return None
            return data
        except _CODEC_ERRORS:
            return None

    def _survives_hooks(self, data: bytes) -> bool:
        """Two accepted values are identical if their encodings are equal."""
        decoded = self._decode(data)
        return self.accepts(decoded) > 0 and self._encode(decoded) == data


def is_lossless(info: seen.Type, value: Any) -> bool:
    """Tests one scalar or empty container, and rejects any other value."""
    is_flat = type(value) in _SCALARS.values() or isinstance(value, enum.Enum)
    is_empty = type(value) in (list, tuple, dict, set, frozenset) and not value
    try:
        return (is_flat or is_empty) and _as_test(_check_of(info, 1))(value) > 0 and bool(_encode(value))
    except _CODEC_ERRORS:
        return False


def _reject(value: Any) -> int:
    return 0


class _Check(NamedTuple):
    """A value passes if its class is `text` or in `classes`, or else if it passes `test`. Containers
    and records look at the class themselves, which saves a call for most values.
    """

    #: Classes whose values are all small.
    classes: frozenset[type] = frozenset()
    test: _Test = _reject
    #: `str` or `bytes`.
    text: type[Any] | None = None
    #: Tests all items of a container without a call for each, if that is possible.
    test_of_all: _Test | None = None


def _as_test(check: _Check) -> _Test:
    classes, test, text, _ = check
    if text is None:
        return (lambda value: type(value) in classes or test(value)) if classes else test
    return lambda value: 1 + len(value) if type(value) is text else type(value) in classes or test(value)


def _as_test_of_all(check: _Check, cls: type[Any]) -> _Test:
    """Returns a test for a container of exactly this class. It tests the items that iteration yields."""
    classes, test, text, test_of_all = check
    if test_of_all is not None:
        return lambda values: type(values) is cls and test_of_all(values)
    if test is _reject and text is None:
        return lambda values: type(values) is cls and classes.issuperset(map(type, values)) and 1 + len(values)

    def all_pass(values: Any) -> int:
        if type(values) is not cls:
            return 0
        size = 1 + len(values)
        for item in values:
            if type(item) is text:
                size += len(item)
            elif type(item) not in classes:
                if not (inner := test(item)):
                    return 0
                size += inner
        return size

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
        return _literal_check(_exact_members(info) if isinstance(info, MemberLiteral) else info.values)
    if isinstance(info, WrappedType):
        return _Check(test=_wrapped_test(info))
    if isinstance(getattr(info, "cls", None), JsonType):
        return _Check(JSON_SCALARS - {str}, partial(json_size, depth=min(depth, info.cls.depth)), str)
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
    texts = list(dict.fromkeys(check.text for check in checks if check.text is not None))
    tests += [_as_test(_Check(text=text)) for text in texts[1:]]
    return _Check(classes, reduce(_either, tests) if tests else _reject, texts[0] if texts else None)


def _either(first: _Test, second: _Test) -> _Test:
    return lambda value: first(value) or second(value)


# ---- scalars ---------------------------------------------------------------------------------------------------------


def _scalar_check(cls: type, limits: dict[str, Any]) -> _Check:
    if cls in (str, bytes):
        check = _Check(text=cls)
    elif cls is Decimal:
        check = _Check(test=decimal_size)
    else:
        check = _Check(frozenset((cls,)))
    if not limits:
        return check

    constrained: Any = Annotated[cls, msgspec.Meta(**limits)]
    decode = msgpack.Decoder(list[constrained]).decode
    have_class = _as_test_of_all(check, tuple)

    def meet_constraints(values: tuple[Any, ...]) -> int:
        size = have_class(values)
        if size > SMALL_SIZE:
            check_room(size)
        try:
            if size:
                decode(_encode_small(values) if size <= SMALL_SIZE else _encode(values))
        except _CODEC_ERRORS:
            return 0
        return size

    return _Check(
        test=lambda value: type(value) is cls and meet_constraints((value,)),
        test_of_all=lambda values: meet_constraints(tuple(values)),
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
        test_of_all=lambda values: members.issuperset(map(id, values)) and 1 + len(values),
    )


def _exact_members(info: MemberLiteral) -> tuple[Any, ...]:
    """Leaves out the members that `_enum_check` would."""
    return tuple(member for member, value in zip(info.members, info.values) if _encode(member) == _encode(value))


def _wrapped_test(info: WrappedType) -> _Test:
    (stored_class,) = info.stored_classes
    cls: Any = str if info.to_text else info.cls

    def is_restored(value: Any) -> int:
        if not isinstance(value, cls):
            return 0
        stored = value.value if stored_class is int else unwrapped(value)
        try:
            restored = info.load(stored)
        except _CODEC_ERRORS:
            return 0
        is_equal = type(stored) is stored_class and type(restored) is type(value) and restored == value
        return is_equal and 1 + (0 if stored_class is int else len(stored))

    return is_restored


def _literal_check(literals: tuple[Any, ...]) -> _Check:
    by_class = {cls: {one for one in literals if type(one) is cls} for cls in set(map(type, literals))}

    def is_allowed(value: Any) -> bool:
        return value in by_class.get(type(value), ())

    def are_allowed(values: Collection[Any]) -> int:
        size = 1 + len(values)
        if len(set(map(type, values))) == 1 and is_allowed(next(iter(values))):
            values = set(values)
        return all(map(is_allowed, values)) and size

    return _Check(test=is_allowed, test_of_all=are_allowed)


# ---- containers and records ------------------------------------------------------------------------------------------


def _container_test(info: Any, depth: int, in_model: bool) -> _Test:
    if type(info) in _SEQUENCES:
        items = _check_of(info.item_type, depth, in_model)
        return _with_length_limits(info, _as_test_of_all(items, _SEQUENCES[type(info)]))
    if type(info) in _SETS:
        items = _set_item_check(_check_of(info.item_type, depth, in_model))
        return _with_length_limits(info, _as_test_of_all(items, _SETS[type(info)]))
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

    def has_allowed_length(value: Any) -> int:
        size = test(value)
        return size if size and shortest <= len(value) <= longest else 0

    return has_allowed_length


def _set_item_check(check: _Check) -> _Check:
    """Narrows a check to the sets that `identical` compares. A caller sorts any other set."""
    return _Check((check.classes & EXACT_EQUALITY_TYPES) - {bool}, text=check.text)


def _dict_test(info: seen.DictType, depth: int, in_model: bool) -> _Test:
    key_types = (one for one, _, _ in types_within(info.key_type))
    if any(isinstance(one, (seen.DataclassType, seen.StructType)) for one in key_types):
        return _reject  # a map in a key cannot be decoded without its type

    cls: Any = frozendict if isinstance(info, FrozenDictType) else dict
    keys_pass = _as_test_of_all(_check_of(info.key_type, depth, in_model), cls)
    values_pass = _as_test_of_all(_check_of(info.value_type, depth, in_model), type(cls().values()))

    def entries_pass(value: Any) -> int:
        keys = keys_pass(value)
        values = keys and values_pass(value.values())
        return values and keys + values

    return entries_pass


def _tuple_test(cls: type[Any], checks: list[_Check]) -> _Test:
    positions = [(index, check.classes, check.test, check.text) for index, check in enumerate(checks)]
    count = len(positions)

    def items_pass(value: Any) -> int:
        if type(value) is not cls or len(value) != count:
            return 0
        size = 1 + count
        for index, classes, test, text in positions:
            item = value[index]
            if type(item) is text:
                size += len(item)
            elif type(item) not in classes:
                if not (inner := test(item)):
                    return 0
                size += inner
        return size

    return items_pass


def _typed_dict_test(checks: dict[str, _Check], required: set[str]) -> _Test:
    fields = {name: (check.classes, check.test, check.text) for name, check in checks.items()}

    def entries_pass(value: Any) -> int:
        if type(value) is not dict:
            return 0
        size = 1 + len(value)
        for key, item in value.items():
            if type(key) is not str or key not in fields:
                return 0
            classes, test, text = fields[key]
            if type(item) is text:
                size += len(item)
            elif type(item) not in classes:
                if not (inner := test(item)):
                    return 0
                size += inner
        return size if len(value) == len(fields) or required <= value.keys() else 0

    return entries_pass


def _attributes_test(cls: type[Any], checks: dict[str, _Check]) -> _Test:
    """The `__dict__` must have exactly the fields. msgspec omits a default that only the class has."""
    fields = [(name, check.classes, check.test, check.text) for name, check in checks.items()]
    count = len(fields)

    def attributes_pass(value: Any) -> int:
        if type(value) is not cls:
            return 0
        attributes, size = value.__dict__, 1 + count
        try:
            for name, classes, test, text in fields:
                item = attributes[name]
                if type(item) is text:
                    size += len(item)
                elif type(item) not in classes:
                    if not (inner := test(item)):
                        return 0
                    size += inner
        except KeyError:
            return 0
        return size if len(attributes) == count else 0

    return attributes_pass


def _model_test(cls: type[Any], checks: dict[str, _Check]) -> _Test:
    attributes_pass = _attributes_test(cls, checks)
    names = set(checks)

    def model_passes(value: Any) -> int:
        size = attributes_pass(value)
        return size if size and value.__pydantic_fields_set__ <= names and not value.__pydantic_extra__ else 0

    return model_passes


def _slots_test(cls: type[Any], checks: dict[str, _Check]) -> _Test:
    fields = [(name, check.classes, check.test, check.text) for name, check in checks.items()]
    empty_size = 1 + len(fields)

    def slots_pass(value: Any) -> int:
        if type(value) is not cls:
            return 0
        size = empty_size
        try:
            for name, classes, test, text in fields:
                item = getattr(value, name)
                if type(item) is text:
                    size += len(item)
                elif type(item) not in classes:
                    if not (inner := test(item)):
                        return 0
                    size += inner
        except AttributeError:
            return 0
        return size

    return slots_pass
