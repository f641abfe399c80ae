"""The JSON form of stored values and keys. The application's own classes decide whether a value has survived."""

import random
from dataclasses import dataclass, fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import dateutil.tz
import msgspec
import pydantic
import pytest
import pytz
from msgspec import msgpack

from raftify_ffi import Json, Table
from raftify_ffi._datastore.rows.row_type import RowType
from raftify_ffi._datastore.state.schema import members_of
from raftify_ffi._tables.field import TableType
from raftify_ffi._tables.json_keys import KeyForm
from raftify_ffi._tables.keys import key_codec
from raftify_ffi._values.codec.value_codec import Codec
from raftify_ffi._values.json.head_types import members_of_text
from raftify_ffi._values.json.json_form import json_form
from raftify_ffi._values.json.json_text import InvalidValue, json_line, parse_json
from raftify_ffi._values.types.annotations import analyze_type
from support.replicated import seeded_types
from support.replicated.generated_types import Colour, Level
from support.replicated.seeded_types import Sample, collection, fixed_tuple, mapping, record, union

PARIS = ZoneInfo("Europe/Paris")
AMBIGUOUS = datetime(2027, 10, 31, 2, 30)


class Point(NamedTuple):
    x: int
    y: int = 0


@dataclass(frozen=True)
class User:
    name: str
    tags: tuple[str, ...] = ()


class Cat(msgspec.Struct, tag=True):
    lives: int


class Dog(msgspec.Struct, tag=True):
    lives: float


class Profile(pydantic.BaseModel):
    name: str
    nick: str | None = None


def form_of(annotation: Any):
    return json_form(members_of(analyze_type(annotation).info))


def row_type(annotation: Any) -> RowType:
    return RowType("rows", Table[str, annotation])


def observed(value: Any) -> Any:
    """Returns what a command can see of a value. Unlike `==`, it tells 1 from 1.0, and compares zones, order and NaN."""
    if isinstance(value, pydantic.BaseModel):
        contents = [observed(vars(value)), sorted(value.model_fields_set)]
    elif is_dataclass(value):
        contents = [observed(getattr(value, field.name)) for field in fields(value)]
    elif isinstance(value, msgspec.Struct):
        contents = observed(msgspec.structs.astuple(value))
    elif isinstance(value, (set, frozenset)):
        contents = sorted(map(observed, value), key=repr)
    elif isinstance(value, (list, tuple, dict)):
        contents = list(map(observed, value.items() if isinstance(value, dict) else value))
    else:
        contents = repr(value)
    return type(value), contents


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (User, User("Zoë", ("a",)), '{"name": "Zoë", "tags": ["a"]}'),
        (Point, Point(1, 2), '{"x": 1, "y": 2}'),
        (Colour, Colour.RED, '"red"'),
        (bytes, b"abcd", '"abcd"'),
        (bytes, b"\xff\0", '{"$base64": "/wA="}'),
        (int, 2**70, "1180591620717411303424"),
        (float, -0.0, "-0.0"),
        (float | None, float("nan"), '"NaN"'),
        (float, float("-inf"), '"-Infinity"'),
        (Decimal, Decimal("1.50"), '"1.50"'),
        (timedelta, timedelta(days=1, microseconds=5), '"P1DT0.000005S"'),
        (UUID, UUID(int=1), '"00000000-0000-0000-0000-000000000001"'),
        (set[int], {3, 1}, "[1, 3]"),
        (str, "\x1b[2J\u2028\x9b", r'"\u001b[2J\u2028\u009b"'),
        (datetime, AMBIGUOUS, '"2027-10-31T02:30:00"'),
        (datetime, AMBIGUOUS.replace(tzinfo=UTC), '"2027-10-31T02:30:00Z"'),
        (datetime, AMBIGUOUS.replace(tzinfo=timezone(timedelta(hours=9))), '"2027-10-31T02:30:00+09:00"'),
        (datetime, AMBIGUOUS.replace(tzinfo=PARIS), '"2027-10-31T02:30:00+02:00[Europe/Paris]"'),
        (datetime, AMBIGUOUS.replace(tzinfo=PARIS, fold=1), '"2027-10-31T02:30:00+01:00[Europe/Paris][fold=1]"'),
        (time, time(9, tzinfo=PARIS), '"09:00:00[Europe/Paris]"'),
        (dict[int, str], {2: "b", 1: "a"}, '{"2": "b", "1": "a"}'),
        (dict[date, int], {date(2027, 1, 4): 1}, '{"2027-01-04": 1}'),
        (dict[tuple[int, str], int], {(1, "a"): 2}, '[[[1, "a"], 2]]'),
        (dict[int | str, int], {1: 1, "1": 2}, '[[1, 1], ["1", 2]]'),
        (dict[tuple[User], int], {(User("a"),): 1}, '[[[{"name": "a", "tags": []}], 1]]'),
        (Cat | Dog, Dog(1.0), '{"type": "Dog", "lives": 1.0}'),
        (int | float, 1.0, "1.0"),
        (float | str, "NaN", '"NaN"'),
        (float | str, float("nan"), '{"$float": "NaN"}'),
        (bytes | dict[str, str], {"$base64": "AA=="}, '{"$dict": {"$base64": "AA=="}}'),
        (list[int] | dict[bool, int], {}, '{"$dict": []}'),
        (Point | User, Point(1), '{"$tuple": {"x": 1, "y": 0}}'),
        (Json, {"a": [1, 1.0, "NaN", None]}, '{"a": [1, 1.0, "NaN", null]}'),
        (Json, [float("inf"), {"$float": "NaN"}], '[{"$float": "Infinity"}, {"$dict": {"$float": "NaN"}}]'),
        (Profile, Profile(name="Ann"), '{"name": "Ann", "nick": null, "__unset__": ["nick"]}'),
        (Profile, Profile(name="Ann", nick=None), '{"name": "Ann", "nick": null}'),
    ],
)
def test_a_value_has_this_json_and_is_read_back_from_it(annotation, value, text):
    rows, form = row_type(annotation), form_of(annotation)

    assert json_line(form.to_json(rows.encode(value))) == text
    assert observed(rows.decode(form.from_json(parse_json(text)))) == observed(value)


@pytest.mark.parametrize(
    ("annotation", "text", "value"),
    [
        (float, "3", 3.0),
        (int | None, "3.0", 3),
        (Decimal, "0.10", Decimal("0.10")),
        (set[int], "[2, 1, 2]", {1, 2}),
        (Cat, '{"lives": 9}', Cat(9)),
        (datetime, '"2027-10-31 02:30:00[Europe/Paris]"', AMBIGUOUS.replace(tzinfo=PARIS)),
        (datetime, '"2027-10-31T02:30:00+01:00[Europe/Paris]"', AMBIGUOUS.replace(tzinfo=PARIS, fold=1)),
    ],
)
def test_shorter_spellings_are_accepted(annotation, text, value):
    data = form_of(annotation).from_json(parse_json(text))

    assert data == row_type(annotation).encode(value)


@pytest.mark.parametrize(
    ("annotation", "text", "message"),
    [
        (list[User], '[{"name": "a", "tags": ["b", 3]}]', "value[0].tags[1]: expected str, got 3"),
        (User, '{"name": "a", "age": 1}', "value.age: there is no such field; the fields are name, tags"),
        (User, '{"name": "a", "name": "b"}', 'value: "name" appears twice'),
        (dict[str, int], '{"a b": true}', 'value["a b"]: expected int, got true'),
        (dict[int, int], '{"one": 1}', 'value.one: expected int, got "one"'),
        (dict[bool, int], "[[true, 1], [true, 2]]", "value: key number 2 equals an earlier one"),
        (int, "1e21", "value: expected int, got 1E+21"),
        (float, "1e999", "value: 1E+999 is too large for a float"),
        (Json, f"[{2**70}]", "value[0]: an int beyond 64 bits"),
        (Json, "[" * 101 + "]" * 101, "at most 100 levels"),
        (Json, "[" * 100_000, "nested too deeply"),
        (Level, "true", "value: expected 1 | 2, got true"),
        (Cat | Dog, '{"lives": 1}', 'expected {type="Cat", lives: int} | {type="Dog"'),
        (tuple[int, int], "[1]", "expected an array of length 2"),
        (str, r'"\ud800"', "lone surrogate"),
        (bytes, '{"$base64": "a"}', "expected base64"),
        (UUID, '"x"', "expected a UUID such as"),
        (Profile, '{"name": "a", "__unset__": ["age"]}', "value.__unset__: expected an array with names"),
        (datetime, '"31/01/2027"', "expected a datetime such as"),
        (datetime, '"2027-01-01T00:00:00[Europe/Pariss]"', "no time zone"),
        (datetime, '"2027-01-01T00:00:00+05:00[Europe/Paris]"', "does not have the offset +05:00"),
        (int, "{1}", "invalid JSON at character 2"),
    ],
    ids=lambda one: str(one)[:30],
)
def test_an_error_names_the_place_and_the_reason(annotation, text, message):
    with pytest.raises(InvalidValue) as raised:
        form_of(annotation).from_json(parse_json(text))

    assert message in raised.value.describe("value")


def test_an_old_row_shows_the_recorded_defaults_of_added_fields():
    assert form_of(list[User]).to_json(msgpack.encode([{"name": "a"}])) == [{"name": "a", "tags": []}]
    assert form_of(Point).to_json(msgpack.encode([1])) == {"x": 1, "y": 0}
    assert form_of(Profile).to_json(msgpack.encode({"name": "a"})) == {"name": "a", "nick": None, "__unset__": ["nick"]}


@pytest.mark.parametrize(
    "value",
    [
        AMBIGUOUS.replace(fold=1),
        AMBIGUOUS.replace(tzinfo=UTC, fold=1),
        AMBIGUOUS.replace(tzinfo=timezone(timedelta(hours=9), "J[S]T %")),
        AMBIGUOUS.replace(tzinfo=timezone(-timedelta(seconds=30, microseconds=5))),
        time(9, tzinfo=timezone(timedelta(hours=9), "JST"), fold=1),
    ],
)
def test_the_times_that_only_a_snapshot_keeps_survive(value):
    codec, form = Codec(analyze_type(type(value))), form_of(type(value))

    text = json_line(form.to_json(codec.encode_zones(value)))

    assert repr(codec.restore(form.from_json(parse_json(text)))) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "key", "text"),
    [
        (str, "ann", '"ann"'),
        (str, "\ud83d\ude00", '{"$base64": "7aC97biA"}'),
        (bytes, b"\0", '{"$base64": "AA=="}'),
        (int, -(2**100), str(-(2**100))),
        (bool, True, "true"),
        (Colour, Colour.BLUE, '"blue"'),
        (Literal[1, "1", True], True, "true"),
        (datetime, datetime(2027, 1, 4, tzinfo=PARIS), '"2027-01-03T23:00:00Z"'),
        (
            tuple[date, tuple[UUID, Level]],
            (date(2027, 1, 4), (UUID(int=0), Level.HIGH)),
            '["2027-01-04", ["00000000-0000-0000-0000-000000000000", 2]]',
        ),
    ],
    ids=ascii,
)
def test_a_key_has_this_json_and_is_read_back_from_it(annotation, key, text):
    kind, data = analyze_type(annotation), key_codec(annotation).encode(key)

    for form in (KeyForm(members_of(kind.info)), KeyForm(members_of_text(kind.text))):
        assert json_line(form.to_json(data)) == text
        assert form.from_json(parse_json(text)) == data


# ---- generated types -------------------------------------------------------------------------------------------------


def one_of(annotation: Any, *choices: Any) -> Sample:
    return Sample(annotation, lambda values: values.rng.choice(choices), has_stable_hash=True)


def any_json(values: seeded_types.Values) -> Any:
    if values.rng.random() < 0.6:
        return values.rng.choice([None, False, 0, 1.0, -0.0, float("nan"), float("inf"), "NaN", "$float"])
    return values.several(JSON) if values.rng.random() < 0.5 else {values.of(TEXT): values.of(JSON)}


LOCAL_TIMES = [AMBIGUOUS, AMBIGUOUS.replace(fold=1), datetime(2027, 3, 28, 2, 30), datetime(1890, 1, 1, 0, 0, 0, 7)]
ZONED = [one.replace(tzinfo=zone) for one in LOCAL_TIMES for zone in (PARIS, dateutil.tz.gettz("Europe/Paris"))]
ZONED += [pytz.timezone("America/Sao_Paulo").localize(one) for one in LOCAL_TIMES]

TEXT = one_of(str, "", "NaN", "1", "$float", "$dict", "$base64", "$tuple", "$record", "type", str(2**70), "\n😀")
JSON = Sample(Json, any_json, is_hashable=False)
SCALARS = [
    *seeded_types.SCALARS,
    *[TEXT, JSON, seeded_types.FLOAT] * 3,
    one_of(int, 2**53 + 1, 2**70, -(10**31)),
    one_of(bytes, b"abcd", b"NaN", b"\xff", "é".encode(), b"a\n"),
    one_of(datetime, *ZONED),
    one_of(time, time(9, tzinfo=PARIS), time(9)),
    one_of(Literal["NaN", True], "NaN", True),
]


def model(item: Sample) -> Sample:
    cls = pydantic.create_model("Model", a=(item.annotation, ...), name=(str, ""))

    def make(values: seeded_types.Values) -> Any:
        return cls.model_construct(a=values.of(item), **values.rng.choice([{}, {"name": ""}]))

    return Sample(cls, make, is_hashable=False)


def any_type(rng: random.Random, depth: int) -> Sample:
    def inner() -> Sample:
        return any_type(rng, depth - 1)

    def key() -> Sample:
        found = inner()
        return found if found.is_hashable else TEXT

    def any_record() -> Sample:
        return record(rng.choice(list(seeded_types.ORDINARY_RECORDS)), inner())

    makers = [
        any_record,
        lambda: union(inner(), inner()),
        lambda: union(inner(), mapping(key(), inner()), seeded_types.FLOAT),
        lambda: union(any_record(), any_record()),
        lambda: union(record("tagged Struct", inner()), record("Struct with another tag", inner()), inner()),
        lambda: mapping(key(), inner()),
        lambda: collection(rng.choice([list, tuple]), inner()),
        lambda: collection(rng.choice([set, frozenset]), key()),
        lambda: fixed_tuple(inner(), inner()),
    ]
    return rng.choice(makers)() if depth and rng.random() < 0.75 else rng.choice(SCALARS)


@pytest.mark.parametrize("seed", range(3))
def test_every_row_that_a_table_accepts_survives_json(seed):
    rng, checked = random.Random(seed), 0
    while checked < 500:
        try:
            sample = any_type(rng, 3) if rng.random() < 0.8 else seeded_types.nested_type(rng.getrandbits(32), 1)
            sample = model(sample) if rng.random() < 0.1 else sample
            rows = row_type(sample.annotation)
        except TypeError, pydantic.PydanticUserError:  # the library or pydantic does not support this type
            continue

        # The table of another class has its own encoder, and its type is known only as text.
        tables = [
            (rows, json_form(rows.stored)),
            (TableType("rows", Table[str, rows.row.annotation]), json_form(members_of_text(rows.row.text))),
        ]
        for table, form in tables * 4:
            try:
                data = table.encode(sample.value(2 * rng.getrandbits(32)))
                expected = observed(table.decode(data))
            except TypeError, msgspec.ValidationError:  # or this value, or what `__post_init__` makes of it
                continue
            text = json_line(form.to_json(data))
            imported = form.from_json(parse_json(text.encode().decode()))
            assert observed(table.decode(imported)) == expected, (rows.row.text, text)
            checked += 1
