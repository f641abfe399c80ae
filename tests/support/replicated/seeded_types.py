"""Generates types, values and encoded data from a seed, for comparing two codecs.

Unlike Hypothesis, whose examples depend on the imported source, a seed gives the same ones with
every release. Only the public API is used here.
"""

import collections
import dataclasses
import enum
import functools
import itertools
import random
import types
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, ClassVar, Generic, Literal, NamedTuple, TypedDict, TypeVar, Union
from uuid import UUID

import msgspec
from msgspec import Meta, msgpack

from raftify_ffi import Json, Since
from support.replicated.generated_types import (
    FIELD_NAMES,
    Colour,
    Level,
    Status,
    any_variants,
    lossy_variants,
    set_field,
)

T = TypeVar("T")


class Sample(NamedTuple):
    """A type, and a function that makes its values. They may violate its constraints."""

    annotation: Any
    make: Callable[[Values], Any]
    is_hashable: bool = True
    #: Whether `PYTHONHASHSEED` determines the hashes. Those of None, nan and Structs are addresses.
    has_stable_hash: bool = False

    def value(self, seed: int) -> Any:
        """An odd seed replaces about one part of the value by something that may not fit."""
        values = Values(seed)
        value = values.of(self)
        if seed % 2 == 0:
            return value
        return Values(seed, replaced=values.rng.randrange(values.count)).of(self)


class Values:
    def __init__(self, seed: int, replaced: int | None = None) -> None:
        self.rng = random.Random(seed)
        self.count = 0
        self._replaced = replaced

    def of(self, sample: Sample) -> Any:
        value = sample.make(self)
        is_replaced = self.count == self._replaced
        self.count += 1
        if is_replaced:
            with suppress(TypeError, ValueError):  # a constructor may reject the variant
                return self.rng.choice(_variants(value))()
        return value

    def several(self, sample: Sample, limit: int = 3) -> list[Any]:
        return [self.of(sample) for _ in range(self.rng.randint(0, limit))]

    def keys(self, sample: Sample) -> list[Any]:
        keys = [one for one in self.several(sample) if _is_hashable(one)]
        return keys if sample.has_stable_hash and None not in keys else keys[:1]


def _is_hashable(value: Any) -> bool:
    try:
        hash(value)
    except TypeError, AttributeError:
        return False
    return True


def _variants(value: Any) -> list[Callable[[], Any]]:
    variants = [*any_variants(value), *3 * lossy_variants(value), dict, list]
    if type(value) in (int, float, str, Decimal):
        variants.append(lambda: type("Subclass", (type(value),), {})(value))
    if type(value) is tuple:
        variants += [lambda: value[1:], lambda: (*value, 0)]
    if type(value) is dict:
        variants.append(lambda: dict(list(value.items())[1:]))
    if dataclasses.is_dataclass(value) and getattr(value, "__dict__", None):
        variants.append(lambda: _without_last_attribute(value))
    return variants


def _without_last_attribute(record: Any) -> Any:
    vars(record).popitem()
    return record


# ---- scalars ---------------------------------------------------------------------------------------------------------


class Open(enum.Enum):
    """Has a new instance for each unknown value."""

    KNOWN = "known"

    @classmethod
    def _missing_(cls, value: object) -> Open:
        member = object.__new__(cls)
        member._name_ = "UNKNOWN"
        member._value_ = value
        return member


class Labelled(str, enum.Enum):
    """Its members differ from their values."""

    def __new__(cls, value: str) -> Any:
        member = str.__new__(cls, value.upper())
        member._value_ = value
        return member

    ONE = "one"


def _one_of(annotation: Any, *choices: Any) -> Sample:
    has_stable_hash = all(one is not None and str(one).lower() != "nan" for one in choices)
    return Sample(annotation, lambda values: values.rng.choice(choices), True, has_stable_hash)


def _json(values: Values) -> Any:
    rng = values.rng
    shape = rng.randrange(8)
    if shape == 0:
        return values.several(JSON)
    if shape in (1, 2):
        return dict(zip(["a", "é", 1], values.several(JSON)))
    if shape == 3:
        depth = rng.choice([7, 8, 9, 62, 63, 64, 65, 101])
        return functools.reduce(lambda inner, _: [inner], range(depth), 0)
    return rng.choice([None, True, 1, 1.0, "text", "", 2**64])


_UTC = UTC
_ZONES = (None, None, _UTC, _UTC, _UTC, timezone(timedelta(minutes=345)), timezone(timedelta(0), "GMT"))
_TIMES = [time(1, 2, 3, 4, zone) for zone in _ZONES] + [time(1, fold=1)]
_DATETIMES = [datetime.combine(day, one) for day in (date(1969, 7, 20), date.min) for one in _TIMES]

INT = _one_of(int, 0, 1, 7, 8, 16, -1, 300, -(2**63), 2**64 - 1, 2**64)
FLOAT = _one_of(float, 0.5, 1.0, 7.0, -0.0, 1e300, float("inf"), float("nan"), 3)
STR = _one_of(str, "", "x", "null", "5", "red", "true", "nan", "é😀", "2030-01-01", "\ud800")
JSON = Sample(Json, _json, is_hashable=False)
NONE = _one_of(None, None)
SCALARS = [
    NONE,
    INT,
    FLOAT,
    STR,
    JSON,
    _one_of(bool, False, True),
    _one_of(bytes, b"", b"x", bytes(16)),
    _one_of(datetime, *_DATETIMES, datetime.max.replace(tzinfo=_UTC)),
    _one_of(time, *_TIMES, time.max),
    _one_of(date, date.min, date.max),
    _one_of(timedelta, timedelta(0), timedelta(microseconds=-1), timedelta.min, timedelta.max),
    _one_of(Decimal, *map(Decimal, ["1.50", "7", "-0", "1E+40", "NaN", "-Infinity"]), 3),
    _one_of(UUID, UUID(int=0), UUID(int=2**128 - 1)),
    *(_one_of(cls, *cls) for cls in (Colour, Status, Level, Labelled)),
    _one_of(Open, Open.KNOWN, Open("other")),
    _one_of(Literal["x", 7], "x", 7),
    _one_of(Literal[0, 1, None], 0, 1, None, True),
    _one_of(Annotated[int, Meta(ge=2, multiple_of=2)], 2, 8, 2**63, 0, 3),
    _one_of(Annotated[float, Meta(gt=0, lt=2)], 0.5, 1.0, 1, 2.0, float("nan")),
    _one_of(Annotated[float, Meta(title="ratio")], 0.5, 1),
    _one_of(Annotated[str, Meta(min_length=2, pattern="^a")], "ab", "aé", "abc", "a", "ba"),
    _one_of(Annotated[bytes, Meta(max_length=1)], b"", b"x", b"xy"),
    _one_of(Annotated[datetime, Meta(tz=True)], *_DATETIMES),
    _one_of(Annotated[time, Meta(tz=False)], *_TIMES[:3]),
]


# ---- containers ------------------------------------------------------------------------------------------------------


def union(*members: Sample) -> Sample:
    annotation = Union[tuple(one.annotation for one in members)]  # noqa: UP007
    return _made_of(members, annotation, lambda values: values.rng.choice(members).make(values))


def _made_of(parts: Any, annotation: Any, make: Callable[[Values], Any], is_frozen: bool = True) -> Sample:
    is_hashable = is_frozen and all(one.is_hashable for one in parts)
    return Sample(annotation, make, is_hashable, all(one.has_stable_hash for one in parts))


def collection(cls: Any, item: Sample) -> Sample:
    annotation = tuple[item.annotation, ...] if cls is tuple else cls[item.annotation]
    items = Values.keys if cls in (set, frozenset) else Values.several
    return _made_of([item], annotation, lambda values: cls(items(values, item)), cls in (tuple, frozenset))


def mapping(key: Sample, item: Sample) -> Sample:
    annotation = dict[key.annotation, item.annotation]
    return Sample(annotation, lambda values: {one: values.of(item) for one in values.keys(key)}, False)


def fixed_tuple(*items: Sample) -> Sample:
    annotation = tuple[tuple(one.annotation for one in items)]
    return _made_of(items, annotation, lambda values: tuple(map(values.of, items)))


def limited(container: Sample) -> Sample:
    return container._replace(annotation=Annotated[container.annotation, Meta(min_length=1, max_length=2)])


# ---- records ---------------------------------------------------------------------------------------------------------

#: The name and annotation of each field, and the default of the last one.
_Fields = list[tuple[Any, ...]]


def _validate(self: Any) -> None:
    if not self.a:
        raise ValueError("a is empty")


def _double(self: Any) -> None:
    if type(self.a) in (int, float, str, list):
        set_field(self, "a", self.a * 2)


def _derive(self: Any) -> None:
    self.derived = 5


def _dataclass(fields: _Fields, hook: Any = None, **options: Any) -> Any:
    namespace = {"__post_init__": hook} if hook else {}
    return dataclasses.make_dataclass("Data", fields, namespace=namespace, **options)


def _struct(fields: _Fields, hook: Any = None, **options: Any) -> Any:
    return msgspec.defstruct("Item", fields, namespace={"__post_init__": hook} if hook else {}, **options)


def _named_tuple(fields: _Fields) -> Any:
    cls = collections.namedtuple("Row", [one[0] for one in fields], defaults=fields[-1][2:])
    cls.__annotations__ = {one[0]: one[1] for one in fields}
    return cls


def _typed_dict(fields: _Fields, total: bool) -> Any:
    return TypedDict("Entry", {one[0]: one[1] for one in fields}, total=total)


def _generic(fields: _Fields) -> Any:
    (name, annotation), *others = fields
    return _dataclass([(name, T), *others], bases=(Generic[T],))[annotation]


def _with_unassigned_field(fields: _Fields, **default: Any) -> Any:
    return _dataclass([*fields, ("count", int, dataclasses.field(init=False, **default))])


def _with_descriptor(fields: _Fields) -> Any:
    def store(self: Any, value: Any) -> None:
        vars(self)["a"] = value * 2 if type(value) in (int, list) else value

    cls = _dataclass(fields)
    cls.a = property(lambda self: vars(self).get("a"), store)
    return cls


def _with_annotated_property(fields: _Fields) -> Any:
    return _dataclass([*fields, ("total", ClassVar[int], property(lambda _: 1))])


def _with_extra_slot(fields: _Fields) -> Any:
    return _dataclass(fields, _derive, slots=True, bases=(type("Base", (), {"__slots__": ("derived",)}),))


#: The kinds of record whose valid values need no conversion.
ORDINARY_RECORDS: dict[str, Callable[[_Fields], Any]] = {
    "dataclass": _dataclass,
    "frozen dataclass": functools.partial(_dataclass, frozen=True),
    "dataclass with slots": functools.partial(_dataclass, slots=True),
    "validated dataclass": functools.partial(_dataclass, hook=_validate),
    "generic dataclass": _generic,
    "Struct": _struct,
    "frozen Struct": functools.partial(_struct, frozen=True),
    "validated Struct": functools.partial(_struct, hook=_validate),
    "renamed Struct": functools.partial(_struct, rename="camel", kw_only=True),
    "tagged Struct": functools.partial(_struct, tag="one"),
    "Struct with another tag": functools.partial(_struct, tag="other"),
    "array Struct": functools.partial(_struct, array_like=True),
    "tagged array Struct": functools.partial(_struct, tag=1, array_like=True),
    "array Struct with another tag": functools.partial(_struct, tag=2, array_like=True),
    "NamedTuple": _named_tuple,
    "TypedDict": functools.partial(_typed_dict, total=True),
    "partial TypedDict": functools.partial(_typed_dict, total=False),
}
RECORDS: dict[str, Callable[[_Fields], Any]] = {
    **ORDINARY_RECORDS,
    "dataclass that changes a field": functools.partial(_dataclass, hook=_double),
    "dataclass that derives an attribute": functools.partial(_dataclass, hook=_derive),
    "dataclass with a class default": functools.partial(_with_unassigned_field, default=0),
    "dataclass with a field outside of __init__": functools.partial(_with_unassigned_field, default_factory=int),
    "dataclass with a descriptor": _with_descriptor,
    "dataclass with an annotated property": _with_annotated_property,
    "dataclass with an extra slot": _with_extra_slot,
    "dataclass with slots and a dict": functools.partial(_dataclass, slots=True, bases=(type("Base", (), {}),)),
    "Struct that changes a field": functools.partial(_struct, hook=_double),
    "Struct with a dict": functools.partial(_struct, hook=_derive, dict=True),
    "NamedTuple with a dict": lambda fields: types.new_class("Row", (_named_tuple(fields),)),
}
_TAGGED_PAIRS = [("tagged Struct", "Struct with another tag"), ("tagged array Struct", "array Struct with another tag")]
_NOTE = _one_of(str, "", "", "note")
_ADDED_NOTE = _NOTE._replace(annotation=Annotated[str, Since(2)])


def record(kind: str, *required: Sample, optional: Sample | None = _NOTE) -> Sample:
    samples = dict(zip(FIELD_NAMES, required))
    fields: _Fields = [(name, one.annotation) for name, one in samples.items()]
    if optional is not None:
        samples["name"] = optional
        fields.append(("name", optional.annotation, ""))
    annotation = RECORDS[kind](fields)
    cls = getattr(annotation, "__origin__", annotation)

    def make(values: Values) -> Any:
        contents = {name: values.of(one) for name, one in samples.items()}
        if not kind.startswith("validated"):
            return cls(**contents)
        made = cls(**{**contents, "a": True})
        set_field(made, "a", contents["a"])
        return made

    is_frozen = kind.startswith(("frozen", "NamedTuple")) and optional is _NOTE
    return Sample(annotation, make, is_frozen and all(one.is_hashable for one in required))


# ---- whole types -----------------------------------------------------------------------------------------------------


def scalar_unions() -> list[Sample]:
    """Returns all pairs of scalars, many of which the library rejects."""
    return list(itertools.starmap(union, itertools.combinations(SCALARS, 2)))


def basic_types() -> list[Sample]:
    """Returns each scalar, container and record in a small type."""
    return [
        *(record("dataclass", one) for one in SCALARS),
        *(record("Struct", collection(set, one)) for one in SCALARS if one.is_hashable),
        *(record("Struct", mapping(one, FLOAT)) for one in SCALARS if one.is_hashable),
        *(record(kind, INT) for kind in RECORDS),
        *(record(kind, collection(set, _one_of(int, 6, 7, 8, 16))) for kind in RECORDS),
        *(union(record(one, INT), record(other, FLOAT)) for one, other in _TAGGED_PAIRS),
        limited(collection(list, FLOAT)),
        limited(mapping(STR, INT)),
        fixed_tuple(INT, FLOAT),
        fixed_tuple(_one_of(int, 2**64), _one_of(Decimal, Decimal("-0"), Decimal("1.50"))),
        JSON,
    ]


def nested_type(seed: int, version: int = 2) -> Sample:
    """Returns a type as this class version declares it. Version 2 adds fields to some records."""
    rng = random.Random(seed)

    def any_record(kind: str, depth: int) -> Sample:
        required = [any_type(depth) for _ in range(rng.randint(1, 2))]
        if rng.random() < 0.7 or kind == "TypedDict":
            return record(kind, *required)
        return record(kind, *required, optional=_ADDED_NOTE if version == 2 else None)

    def any_key(depth: int) -> Sample:
        key = any_type(depth)
        return key if key.is_hashable else rng.choice([INT, STR])

    def any_container(depth: int) -> Sample:
        cls = rng.choice([list, list, tuple, set, frozenset, dict, dict])
        if cls is dict:
            return mapping(any_key(depth), any_type(depth))
        return collection(cls, any_key(depth) if cls in (set, frozenset) else any_type(depth))

    def any_composite(depth: int) -> Sample:
        weighted = {
            lambda: any_record(rng.choice(list(ORDINARY_RECORDS)), depth): 4,
            lambda: any_record(rng.choice(list(RECORDS)), depth): 4,
            lambda: any_container(depth): 4,
            lambda: limited(any_container(depth)): 1,
            lambda: fixed_tuple(any_type(depth), any_type(depth)): 1,
            lambda: union(any_type(depth), rng.choice([NONE, FLOAT, any_type(depth)])): 2,
            lambda: union(*(any_record(kind, depth) for kind in rng.choice(_TAGGED_PAIRS))): 1,
        }
        return rng.choices(list(weighted), list(weighted.values()))[0]()

    def any_type(depth: int) -> Sample:
        return any_composite(depth - 1) if depth and rng.random() < 0.5 else rng.choice(SCALARS)

    return any_composite(2)


# ---- data from other callers -----------------------------------------------------------------------------------------

_OTHER_SCALARS = [None, True, 0, 7, 1.0, "5", "x", b"x", [], {}, str(2**70), msgpack.Ext(1, b"")]


def mutated(rng: random.Random, data: bytes) -> bytes:
    """Changes one place in MessagePack data. Its maps and arrays must have fewer than 16 entries."""
    is_map = data[0] >> 4 == 0x8
    if not is_map and data[0] >> 4 != 0x9:
        return _respelled(rng, data)

    width = 2 if is_map else 1
    as_array = bytes([0xDC, 0, width * (data[0] & 0xF)]) + data[1:]
    items = list(map(bytes, msgpack.decode(as_array, type=list[msgspec.Raw])))
    entries = [items[at : at + width] for at in range(0, len(items), width)]
    unknown = [msgpack.encode("unknown")] * width
    entries = _mutated_entries(rng, entries, unknown) if entries else [unknown]
    return bytes([0xDE if is_map else 0xDC, 0, len(entries)]) + b"".join(itertools.chain(*entries))


def _mutated_entries(rng: random.Random, entries: list[list[bytes]], unknown: list[bytes]) -> list[list[bytes]]:
    at = rng.choices(range(len(entries)), [len(one[-1]) + 4 for one in entries])[0]
    entry = entries[at]
    changed = [*entry[:-1], mutated(rng, entry[-1])]
    if rng.random() < 0.45:
        return [*entries[:at], changed, *entries[at + 1 :]]

    without = entries[:at] + entries[at + 1 :]
    with_other_key = [_respelled(rng, entry[0]), *entry[1:]]
    return rng.choice(
        [
            without,
            entries[:-1],
            entries[::-1],
            [*entries, unknown],
            [*entries[:-1], unknown],
            [*entries[:-1], entry],
            [*entries, entry],
            [*entries, changed],
            [changed, *entries],
            [*entries, with_other_key],
        ]
    )


def _respelled(rng: random.Random, data: bytes) -> bytes:
    """Returns another encoding of a similar value, or any other scalar."""
    value = None if data[0] >> 5 == 0b100 else msgpack.decode(data)
    others: list[Any] = []
    if type(value) is int:
        others = [float(value), str(value), msgspec.Raw(b"\xcf" + abs(value).to_bytes(8, "big"))]
    elif type(value) is float:
        others = [1, 2**53 + 1, msgspec.Raw(b"\xca\x3f\x80\x00\x00")]
    elif type(value) is str:
        others = [value.upper(), value.replace("-", ""), value + "0", value + "Z", value.encode(), 3]
    elif type(value) is datetime:
        others = [value.isoformat(), value.isoformat().replace("+00:00", "+09:00")]
    return msgpack.encode(rng.choice(others if others and rng.random() < 0.8 else _OTHER_SCALARS))
