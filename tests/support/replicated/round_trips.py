"""Generates types and values from a seed, and describes values so that only indistinguishable ones compare equal.

To cover a new type, add it to `LEAVES`, or to `WRAPPERS` if it contains others.
"""

import dataclasses
import enum
import random
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path, PurePosixPath
from typing import Any, Literal, NamedTuple, NewType, ReadOnly, TypeAliasType, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytz
from dateutil import tz
from pydantic import AnyUrl, HttpUrl, SecretBytes, SecretStr

from raftify_ffi import Json


class Draw(random.Random):
    """The choices for one value."""

    #: Whether the value may be rejected.
    is_doubtful = False
    #: Whether a result may convert it.
    may_be_converted = False

    def one_of(self, valid, doubtful=()):
        if doubtful and self.random() < 0.1:
            self.is_doubtful = True
            return self.choice(doubtful)
        return self.choice(valid)

    def several(self, make):
        return [make(self) for _ in range(self.randrange(4))]


class Sample(NamedTuple):
    annotation: Any
    make: Callable[[Draw], Any]
    #: Whether it can be the key of a dict, or the item of a set.
    is_key: bool = False


def choice(annotation, *valid, doubtful=(), is_key=True):
    return Sample(annotation, lambda draw: draw.one_of(valid, doubtful), is_key)


# ---- types without parts ---------------------------------------------------------------------------------------------


class Role(enum.Enum):
    ADMIN = 1
    GUEST = 2


class Plan(enum.IntEnum):
    FREE = 1
    PAID = 2


class Colour(enum.StrEnum):
    RED = "r"
    GREEN = "g"


class Side(enum.Enum):
    RIGHT = "r"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Position(NamedTuple):
    latitude: float
    longitude: float


class Size(NamedTuple):
    width: float
    height: float


PARIS = ZoneInfo("Europe/Paris")
ZONES = [
    None,
    UTC,
    PARIS,
    ZoneInfo("America/St_Johns"),
    ZoneInfo("Africa/Monrovia"),  # its offset had seconds until 1972
    tz.gettz("Australia/Lord_Howe"),
    timezone(timedelta(hours=-5)),
    timezone(timedelta(hours=9), "JST"),
    timezone(timedelta(seconds=3640)),
]
LOCAL_TIMES = [
    datetime(2027, 3, 24, 9),
    datetime(2027, 3, 28, 2, 30),  # Paris skips it
    datetime(2027, 10, 31, 2, 30),  # Paris repeats it
    datetime(1027, 5, 2, 9, 0, 0, 1),
    datetime(1969, 12, 31, 23, 59, 59, 999999),
    datetime(9999, 6, 1),
]


def make_datetime(draw):
    local = draw.one_of(LOCAL_TIMES, [datetime.min, datetime.max])
    if local in LOCAL_TIMES and draw.random() < 0.1:
        return pytz.timezone("America/New_York").localize(local)
    return local.replace(tzinfo=draw.choice(ZONES), fold=int(draw.random() < 0.2))


def make_time(draw):
    return draw.choice(LOCAL_TIMES).time().replace(tzinfo=draw.choice(ZONES), fold=int(draw.random() < 0.2))


NOT_JSON = [
    UUID(int=7),
    Decimal("1.5"),
    date(2027, 1, 2),
    datetime(2027, 1, 2),
    datetime(2027, 1, 2, tzinfo=UTC),
    datetime(2027, 1, 2, tzinfo=PARIS),
    timedelta(1),
    Role.ADMIN,
    (1, 2),
    {1},
    b"",
    1 << 70,
    {UUID(int=7): 1},
    {1: 2},
    dataclasses.make_dataclass("Plain", ["name"])("a"),
    pydantic.create_model("Plain", name=(str, "a"))(),
]


def make_json(draw, depth=2):
    shape = draw.randrange(4 if depth else 2)
    if shape == 2:
        return draw.several(lambda _: make_json(draw, depth - 1))
    if shape == 3:
        entries = {draw.choice("abc"): make_json(draw, depth - 1) for _ in range(draw.randrange(3))}
        return draw.choice([dict, frozendict])(entries)

    value = draw.one_of([None, True, -1, 0.5, float("nan"), "", "2027-01-02"], NOT_JSON)
    draw.may_be_converted |= any(value is one for one in NOT_JSON)
    return value


LEAVES = [
    choice(bool, True, False),
    choice(int, 0, -1, (1 << 64) - 1, doubtful=[1 << 64, -(1 << 70), None]),
    choice(float, 0.5, -0.0, float("inf"), float("nan"), is_key=False),
    choice(str, "", "é", "2027-03-24T09:00:00", doubtful=["\ud800", b""]),
    choice(bytes, b"", b"\xff", b"\xa6$zones\xc3"),
    choice(Decimal, Decimal("1.50"), Decimal("-0"), Decimal("1E+30")),
    choice(UUID, UUID(int=0), UUID(int=7)),
    choice(date, date.min, date(2027, 1, 2), doubtful=[datetime(2027, 1, 2, tzinfo=PARIS)]),
    choice(timedelta, timedelta(0), timedelta(microseconds=-1), timedelta.max),
    choice(Role, *Role, doubtful=[Plan.FREE, True]),
    choice(Plan, *Plan, doubtful=[Role.GUEST, True]),
    choice(Colour, *Colour, doubtful=[Side.RIGHT]),
    choice(Literal["a", 1], "a", 1, doubtful=["b", True]),
    choice(Literal[Colour.RED, Role.GUEST], Colour.RED, Role.GUEST, doubtful=[Colour.GREEN, Side.RIGHT, Plan.PAID]),
    choice(Access, Access(0), Access.READ | Access.WRITE, Access(8), doubtful=[Role.ADMIN, None]),
    choice(Path, Path(), Path("/a/é"), doubtful=[PurePosixPath("a"), Path("\udcff"), SecretStr("a")]),
    choice(HttpUrl, HttpUrl("https://é.example/a b"), doubtful=[AnyUrl("https://a.example"), "ftp://a"]),
    choice(SecretStr, SecretStr(""), SecretStr("é"), doubtful=[SecretBytes(b"a"), SecretStr(1)], is_key=False),
    choice(SecretBytes, SecretBytes(b"\xff"), doubtful=[SecretStr("a")], is_key=False),
    choice(Position, Position(48.8, 2.3), doubtful=[Size(1.0, 2.0)]),
    *[Sample(datetime, make_datetime, is_key=True)] * 4,
    *[Sample(time, make_time, is_key=True)] * 2,
    Sample(Json, make_json),
    Sample(Any, make_json),
    Sample(object, make_json),
]


# ---- types that contain others ---------------------------------------------------------------------------------------

#: Returns another generated type. With `is_key=True`, it returns one for keys.
type Inner = Callable[..., Sample]


def optional(inner: Inner):
    item = inner()
    return Sample(item.annotation | None, lambda draw: None if draw.random() < 0.2 else item.make(draw))


def collection(cls):
    def wrap(inner: Inner):
        item = inner(is_key=cls in (set, frozenset))
        annotation = tuple[item.annotation, ...] if cls is tuple else cls[item.annotation]
        return Sample(annotation, lambda draw: cls(draw.several(item.make)))

    return wrap


def pair(inner: Inner):
    first, second = inner(), inner()
    annotation = tuple[first.annotation, second.annotation]
    return Sample(annotation, lambda draw: (first.make(draw), second.make(draw)), first.is_key and second.is_key)


def mapping(inner: Inner):
    key, item = inner(is_key=True), inner()

    def make(draw):
        return draw.choice([dict, dict, frozendict])({one: item.make(draw) for one in draw.several(key.make)})

    return Sample(dict[key.annotation, item.annotation], make)


def frozen_mapping(inner: Inner):
    mutable = mapping(inner)
    return Sample(frozendict[mutable.annotation.__args__], lambda draw: frozendict(mutable.make(draw)))


def named(define):
    def wrap(inner: Inner):
        item = inner()
        return item._replace(annotation=define("Name", item.annotation))

    return wrap


def record(define, create=lambda cls, fields: cls(**fields)):
    """`define` returns a class with these annotations."""

    def wrap(inner: Inner):
        fields = {"first": inner(), "second": inner()}
        cls = define({name: one.annotation for name, one in fields.items()})
        return Sample(cls, lambda draw: create(cls, {name: one.make(draw) for name, one in fields.items()}))

    return wrap


def dataclass_with(**options):
    return record(lambda fields: dataclasses.make_dataclass("Record", fields.items(), **options))


def struct_with(**options):
    return record(lambda fields: msgspec.defstruct("Record", fields.items(), **options))


def model_with(fields, name="Record", **options):
    return pydantic.create_model(name, __config__={"arbitrary_types_allowed": True, **options}, **fields)


def open_model(inner: Inner):
    item = inner()
    cls = model_with({"first": item.annotation}, extra="allow")

    def make(draw):
        model = cls.model_construct(first=item.make(draw))
        for name in draw.sample("ab", draw.randrange(3)):
            setattr(model, name, make_json(draw))
        return model

    return Sample(cls, make)


def union_of_models(*, has_literal):
    def wrap(inner: Inner):
        items = {"Cat": inner(), "Dog": inner()}
        kinds = {name: {"kind": (Literal[name], name)} if has_literal else {} for name in items}
        models = {name: model_with({"first": item.annotation, **kinds[name]}, name) for name, item in items.items()}

        def make(draw):
            name = draw.choice(list(items))
            return models[name].model_construct(first=items[name].make(draw))

        return Sample(models["Cat"] | models["Dog"], make)

    return wrap


WRAPPERS = [
    optional,
    pair,
    mapping,
    mapping,
    frozen_mapping,
    named(TypeAliasType),
    named(NewType),
    *map(collection, (list, tuple, set, frozenset)),
    dataclass_with(),
    dataclass_with(frozen=True, slots=True),
    dataclass_with(namespace={"__post_init__": lambda self: None}),
    struct_with(rename="upper"),
    struct_with(array_like=True, tag=True),
    record(lambda fields: NamedTuple("Record", fields.items())),
    record(lambda fields: TypedDict("Record", fields)),
    record(lambda fields: TypedDict("Record", {name: ReadOnly[one] for name, one in fields.items()})),
    record(model_with, lambda cls, fields: cls.model_construct(**fields)),
    open_model,
    union_of_models(has_literal=True),
    union_of_models(has_literal=False),
]


def generated_type(rng: random.Random, depth: int = 3, *, is_key: bool = False) -> Sample:
    def inner(*, is_key=False):
        return generated_type(rng, depth - 1, is_key=is_key)

    while True:
        sample = rng.choice(WRAPPERS)(inner) if rng.randrange(depth + 1) else rng.choice(LEAVES)
        if sample.is_key or not is_key:
            return sample


# ---- comparing -------------------------------------------------------------------------------------------------------


def described(value):
    """A `frozendict` counts as a dict."""
    cls = type(value)
    if cls in (dict, frozendict):
        return dict, [(described(key), described(item)) for key, item in value.items()]
    if cls in (set, frozenset):
        return cls, sorted(map(repr, map(described, value)))
    if isinstance(value, (list, tuple)):
        return cls, list(map(described, value))
    if isinstance(value, (SecretStr, SecretBytes)):
        return cls, value.get_secret_value()
    if isinstance(value, pydantic.BaseModel):
        return cls, sorted(value.model_fields_set), sorted((name, described(item)) for name, item in value)
    if isinstance(value, msgspec.Struct):
        return cls, described(msgspec.structs.astuple(value))
    if dataclasses.is_dataclass(value):
        return cls, [described(getattr(value, one.name)) for one in dataclasses.fields(value)]
    return cls, repr(value)  # that of a time has its zone and its fold
