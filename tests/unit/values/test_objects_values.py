"""Values in a `Replicated` class survive snapshots and calls unchanged, or are rejected."""

import dataclasses
import enum
import functools
import logging
import re
from collections import OrderedDict
from datetime import datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar

import msgspec
import pytest
from msgspec import msgpack

from raftify_ffi import InvalidArgument
from raftify_ffi._values.codec.value_codec import Codec
from raftify_ffi._values.types.annotations import analyze_type
from support.replicated.generated_types import SeasonalZone, fingerprint
from support.replicated.replica import Replica, holder_of

T = TypeVar("T")
TOKYO_NIGHT = datetime(2030, 1, 1, 0, 30, tzinfo=timezone(timedelta(hours=9)))


class Price(msgspec.Struct):
    cents: float

    def __post_init__(self) -> None:
        self.cents *= 100


@dataclasses.dataclass
class Rule:
    pattern: str

    def __post_init__(self) -> None:
        self.pattern = self.pattern.lower()
        self.compiled = re.compile(self.pattern)
        self.matches = lambda text: bool(self.compiled.match(text))


@pytest.mark.parametrize("legacy", [False, True])
async def test_post_init_is_not_applied_twice_to_a_stored_struct(legacy: bool) -> None:
    holder = holder_of(list[Price])
    replica = Replica(holder, legacy=legacy)
    replica.state.values["a"] = [Price(5.0)]
    await replica.restart()
    await replica.restart()
    assert [price.cents for price in replica.call(holder.get)] == [500.0]


async def test_post_init_still_normalizes_input_and_derives_attributes() -> None:
    holder = holder_of(Rule)
    replica = Replica(holder)
    replica.apply(msgpack.encode(["Holder", 1, "put", {"value": {"pattern": "A+"}}]))
    await replica.restart()
    rule = replica.state.values["a"]
    assert rule.pattern == "a+" and rule.matches("aa")


def test_an_argument_that_post_init_would_change_is_rejected() -> None:
    holder = holder_of(Price)
    with pytest.raises(
        InvalidArgument, match=r"500\.0, which would be restored as 50000\.0, in Price\.cents; __post_init__"
    ):
        Replica(holder).call(holder.put, Price(5.0))


@pytest.mark.parametrize(("format", "cents"), [(1, 10000.0), (2, 100.0)])
def test_an_old_log_entry_replays_with_post_init_applied_twice(format: int, cents: float) -> None:
    replica = Replica(holder_of(Price), format=format)
    replica.apply(msgpack.encode(["Holder", 1, "put", {"value": {"cents": 1.0}}]))
    assert replica.state.values["a"].cents == cents


class Status(str, enum.Enum):
    OPEN = "open"
    DONE = "done"


@dataclasses.dataclass
class Job:
    name: str
    status: Status = Status.OPEN

    @functools.cached_property
    def title(self) -> str:
        return self.name.title()


@dataclasses.dataclass
class UrgentJob(Job):
    pass


@dataclasses.dataclass
class Box(Generic[T]):
    item: T


class User(TypedDict):
    name: str


class Point(NamedTuple):
    x: int
    y: int = 0


def job_with(**attributes: Any) -> Job:
    job = Job("mail")
    vars(job).update(attributes)
    return job


CHANGED_BY_A_RESTORE = [
    (Job, job_with(status="done"), r"str, which would be restored as a different type \(Status\), in Job\.status"),
    (Job, job_with(tries=3), r"the attribute Job\.tries, which is not a field"),
    (User, {"name": "ann", "mail": "a@b"}, "the key 'mail', which the declared type does not have"),
    (datetime, datetime(2030, 1, 1, tzinfo=SeasonalZone()), "datetime.datetime.* which would be restored as"),
    (dict[Status, int], {"done": 1}, r"str, which would be restored as a different type \(Status\)"),
]


@pytest.mark.parametrize(("annotation", "value", "message"), CHANGED_BY_A_RESTORE)
async def test_a_snapshot_fails_if_a_restore_would_change_a_value(annotation: Any, value: Any, message: str) -> None:
    replica = Replica(holder_of(annotation))
    replica.state.values["a"] = value
    with pytest.raises(TypeError, match=f"Holder.values holds {message}"):
        await replica.snapshot()


@pytest.mark.parametrize(("annotation", "value", "message"), CHANGED_BY_A_RESTORE)
async def test_the_snapshots_of_an_existing_cluster_keep_working_and_warn_once(
    annotation: Any, value: Any, message: str, caplog: pytest.LogCaptureFixture
) -> None:
    replica = Replica(holder_of(annotation), legacy=True)
    await replica.restart()
    replica.state.values["a"] = value
    await replica.snapshot()
    await replica.restart()
    (warning,) = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert re.match(f"Holder.values holds {message}", warning)


@pytest.mark.parametrize(("annotation", "value"), [(int | str, 2**70), (Job, UrgentJob("mail"))])
async def test_an_existing_cluster_still_fails_the_snapshots_that_it_failed_before(annotation: Any, value: Any) -> None:
    replica = Replica(holder_of(annotation), legacy=True)
    replica.state.values["a"] = value
    with pytest.raises(TypeError, match="which would be restored as a different type"):
        await replica.snapshot()


def with_cached_title() -> Job:
    job = Job("mail")
    assert job.title == "Mail"
    return job


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (list[Decimal], [sum([]), Decimal("1.50")], None),
        (Box[float], Box(0), None),
        (list[Point | Box[float]], [Point(1), Box(0)], None),
        (Box[int], Box[int](1), Box(1)),
        (Job, with_cached_title(), Job("mail")),
        (datetime, TOKYO_NIGHT, None),
        (tuple[int, float, float, str | None], (2**70, float("nan"), 1, "null"), None),
    ],
)
async def test_a_restore_gives_back_the_stored_value(annotation: Any, value: Any, expected: Any) -> None:
    replica = Replica(holder_of(annotation))
    replica.state.values["a"] = value
    await replica.restart()
    assert fingerprint(replica.state.values["a"]) == fingerprint(value if expected is None else expected)


def attempts_class(default: int) -> Any:
    tries = dataclasses.field(init=False, default=default)
    return dataclasses.make_dataclass("Attempts", [("delay", float), ("tries", int, tries)])


async def test_a_default_that_init_does_not_assign_is_stored_and_sent() -> None:
    before, after = attempts_class(3), attempts_class(5)
    holder = holder_of(before)
    replica = Replica(holder)
    replica.call(holder.put, before(0.5))
    replica.state.values["b"] = before(0.5)
    restarted = Replica(holder_of(after))
    restarted.machine.restore(await replica.snapshot())
    assert [one.tries for one in restarted.state.values.values()] == [3, 3]
    # Older releases left the field out.
    assert Codec(analyze_type(before)).restore(msgpack.encode({"delay": 1})).tries == 3


async def test_a_dict_whose_keys_once_had_another_type_can_be_saved() -> None:
    replica = Replica(holder_of(dict[str | None, int]))
    owners = replica.state.values["a"] = {None: 1}
    owners["ann"] = owners.pop(None)
    await replica.restart()
    assert replica.state.values == {"a": {"ann": 1}}


LOST_IN_A_CALL = [
    (Job, UrgentJob("mail"), r"UrgentJob, which would be restored as a different type \(Job\)"),
    (list[Box[Job]], [Box(UrgentJob("mail"))], r"UrgentJob, .* in Box\.item"),
    (Job, job_with(tries=3), r"the attribute Job\.tries"),
    (User, {"name": "ann", "mail": "a@b"}, "the key 'mail'"),
    (list[int], type("Stack", (list,), {})([1]), "Stack"),
    (time, time(1, tzinfo=SeasonalZone()), r"datetime\.time"),
]


@pytest.mark.parametrize(("annotation", "value", "message"), LOST_IN_A_CALL)
def test_an_argument_or_a_result_that_would_lose_data_is_rejected(annotation: Any, value: Any, message: str) -> None:
    holder = holder_of(annotation)
    replica = Replica(holder)
    with pytest.raises(InvalidArgument, match=f"value contains {message}"):
        replica.call(holder.put, value)
    replica.state.values["a"] = value
    with pytest.raises(TypeError, match=f"Holder.get was applied, .* it contains {message}"):
        replica.call(holder.get)


@pytest.mark.parametrize("options", [{"legacy": True}, {"format": 1}])
def test_an_existing_cluster_still_returns_a_subclass_as_its_base(options: dict[str, Any]) -> None:
    holder = holder_of(Job)
    replica = Replica(holder, **options)
    replica.state.values["a"] = UrgentJob("mail")
    assert replica.call(holder.get) == Job("mail")


@pytest.mark.parametrize(
    ("annotation", "value", "converted"),
    [
        (list[Decimal], (0, "1.5"), [Decimal(0), Decimal("1.5")]),
        (Job, {"name": "mail", "status": "done"}, Job("mail", Status.DONE)),
        (Job, {"name": "mail"}, Job("mail")),
        (list[str], [Status.DONE], ["done"]),
        (dict[str, float], OrderedDict(a=1), {"a": 1.0}),
        (set[int], [2, 1, 2], {1, 2}),
        (Point, (1,), Point(1, 0)),
        (tuple[int, int], Point(1, 2), (1, 2)),
        (Box[int], dataclasses.make_dataclass("NextBox", ["item", ("note", str, "")])(1), Box(1)),
    ],
)
def test_arguments_and_results_are_converted_where_nothing_is_lost(annotation: Any, value: Any, converted: Any) -> None:
    holder = holder_of(annotation)
    replica = Replica(holder)
    replica.call(holder.put, value)
    assert fingerprint(replica.state.values["a"]) == fingerprint(converted)
    replica.state.values["a"] = value
    assert fingerprint(replica.call(holder.get)) == fingerprint(converted)


@pytest.mark.parametrize(("format", "expected"), [(1, "2029-12-31T15:30:00+00:00"), (2, "2030-01-01T00:30:00+09:00")])
def test_a_datetime_keeps_its_offset_except_in_old_log_entries(format: int, expected: str) -> None:
    holder = holder_of(datetime)
    replica = Replica(holder, format=format)
    replica.call(holder.put, TOKYO_NIGHT)
    assert replica.state.values["a"].isoformat() == expected
    replica.state.values["a"] = TOKYO_NIGHT
    assert replica.call(holder.get).isoformat() == expected
