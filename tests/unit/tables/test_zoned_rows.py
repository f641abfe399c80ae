"""The rows of tables keep named time zones from library format 9 on."""

import io
import zoneinfo
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from importlib import resources
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pytest
import pytz
from dateutil import tz
from pydantic import BaseModel

from raftify_ffi import Replicated, Since, Table, command, on_activation
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._context.moment import in_format
from raftify_ffi._values.codec import row_codec as rows
from raftify_ffi._values.codec import value_codec as values
from raftify_ffi._values.codec import zones
from support.replicated.replica import Replica

BERLIN = ZoneInfo("Europe/Berlin")
SPRING = datetime(2027, 3, 24, 9, tzinfo=BERLIN)
REPEATED = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=BERLIN)


@dataclass
class Meeting:
    at: datetime
    price: float = 0.0
    rooms: frozenset[str] = frozenset()


@dataclass
class Counted:
    at: datetime
    count: int

    def __post_init__(self):
        self.count += 1


class Slot(NamedTuple):
    at: datetime
    amount: Decimal


class Shift(msgspec.Struct, tag=True, rename="upper"):
    starts: time
    seats: Annotated[int, msgspec.Meta(ge=1)] = 4


class Entry(TypedDict):
    at: datetime | None


class Booking(BaseModel):
    meeting: Meeting
    reminders: list[datetime] = []
    note: str = ""


def shelf(row, value, *, atomic=False):
    class Shelf(Replicated, atomic=atomic):
        rows: Table[int, row]

        def __init__(self):
            self.rows = Table()

        @command
        def put(self) -> None:
            self.rows[1] = value

        @command
        def touch(self) -> None:
            self.rows[1] = self.rows[1]

    return Shelf


def filled(row, value, format=9, **options):
    cls = shelf(row, value, **options)
    replica = Replica(cls, format=format)
    replica.call(cls.put)
    return replica


def stored(replica):
    return list(replica.state.rows.entries())


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize(
    ("row", "value"),
    [
        (datetime, SPRING),
        (datetime, datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/London"))),  # its offset is 0
        (datetime, datetime(2027, 3, 28, 2, 30, tzinfo=BERLIN)),  # the clocks skip it
        (datetime, datetime(1880, 1, 1, tzinfo=BERLIN)),  # its offset has seconds
        (datetime, pytz.timezone("Europe/Berlin").localize(datetime(2027, 10, 31, 2, 30), is_dst=True)),
        (datetime, datetime(2027, 3, 24, tzinfo=tz.gettz("Europe/Berlin"))),
        (list[datetime], [REPEATED, REPEATED.replace(fold=0), datetime(2027, 1, 1), SPRING.astimezone(UTC)]),
        (dict[datetime, tuple[int, bytes]], {SPRING: (10**30, b"\xff")}),
        (Meeting | None, Meeting(REPEATED, 0.5, frozenset("a"))),
        (Counted, Counted(SPRING, 1)),
        (Slot, Slot(SPRING, Decimal("1.50"))),
        (Shift, Shift(time(9, tzinfo=BERLIN))),
        (Entry, {"at": SPRING}),
        (Booking, Booking(meeting=Meeting(SPRING), reminders=[REPEATED])),
    ],
)
async def test_a_row_keeps_its_zones_through_writes_and_a_restart(row, value, atomic):
    replica = filled(row, value, atomic=atomic)
    first = stored(replica)

    await replica.restart()
    replica.call(type(replica.state).touch)

    assert repr(replica.state.rows[1]) == repr(value)
    assert stored(replica) == first


def test_a_row_with_a_zone_is_converted_to_its_type():
    converted = filled(list[Meeting], ({"at": SPRING, "price": 1, "rooms": ["b", "a", "b"]},))
    assert stored(converted) == stored(filled(list[Meeting], [Meeting(SPRING, 1.0, frozenset("ab"))]))

    untagged = msgspec.defstruct("Untagged", [("starts", time), ("seats", int, 4)])
    shift = filled(untagged, {"starts": time(9, tzinfo=BERLIN)}).state.rows[1]
    assert (shift.starts.tzinfo, shift.seats) == (BERLIN, 4)


@pytest.mark.parametrize(
    ("row", "value", "reason"),
    [
        (Shift, Shift(time(9, tzinfo=BERLIN), seats=0), "Expected `int` >= 1"),
        (Entry, {"at": SPRING, "other": 1}, "would be lost"),
        (list[datetime], {SPRING}, "the order of a set"),
        (Annotated[datetime, msgspec.Meta(tz=False)], SPRING, "no timezone"),
    ],
)
def test_an_invalid_row_with_a_zone_is_rejected(row, value, reason):
    with pytest.raises(TypeError, match=reason):
        filled(row, value)


def zone_from_file():
    paths = [Path(one) for one in zoneinfo.TZPATH if Path(one, "Europe/Berlin").exists()]
    database = paths[0] if paths else resources.files("tzdata") / "zoneinfo"
    return ZoneInfo.from_file(io.BytesIO((database / "Europe" / "Berlin").read_bytes()), key="Europe/Paris")


@pytest.mark.parametrize(
    "at",
    [
        datetime(2027, 1, 1, fold=1),
        datetime(2027, 1, 1, tzinfo=UTC),
        datetime(2027, 1, 1, tzinfo=ZoneInfo("UTC")),
        datetime(2027, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET")),
        datetime(2027, 1, 1, tzinfo=zone_from_file()),
    ],
)
def test_a_row_without_a_named_zone_has_the_bytes_of_format_8(at):
    assert stored(filled(Meeting, Meeting(at))) == stored(filled(Meeting, Meeting(at), format=8))


def test_format_8_keeps_only_the_offset():
    assert filled(datetime, SPRING, format=8).state.rows[1].tzinfo == timezone(timedelta(hours=1))


def test_changing_only_the_zone_of_a_held_row_stores_it():
    class Diary(shelf(Meeting, Meeting(SPRING), atomic=True)):
        @command
        def move(self) -> None:
            self.rows[1].at = SPRING.astimezone(ZoneInfo("Europe/Paris"))

    replica = Replica(Diary, format=9)
    replica.call(Diary.put)
    replica.call(Diary.move)
    assert replica.state.rows[1].at.tzinfo.key == "Europe/Paris"


@pytest.mark.parametrize("atomic", [False, True])
def test_a_direct_call_keeps_only_the_offset(atomic):
    state = shelf(datetime, SPRING, atomic=atomic)()
    state.put()
    assert list(state.rows.entries()) == stored(filled(datetime, SPRING, format=8))


def test_an_initial_state_keeps_only_the_offset():
    state = shelf(datetime, SPRING)()
    state.rows = filled(datetime, SPRING).state.rows
    assert state.rows[1].tzinfo is BERLIN

    assert stored(Replica(lambda: state, format=9)) == stored(filled(datetime, SPRING, format=8))


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("format", [8, 9])
def test_a_command_that_uses_a_constant_has_the_result_of_release_0_8_0(atomic, format):
    constant = shelf(datetime, SPRING, atomic=atomic)()
    constant.put()
    next_week = constant.rows[1] + timedelta(days=7)

    class Diary(shelf(datetime, SPRING, atomic=atomic)):
        @command
        def copy(self) -> list[str]:
            self.rows = constant.rows
            with ThreadPoolExecutor(1) as pool:
                from_thread = pool.submit(constant.rows.get, 1).result()
            return [str(one.tzinfo) for one in (constant.rows[1], from_thread, next_week)]

    replica = Replica(Diary, format=format)
    assert replica.call(Diary.copy) == ["UTC+01:00"] * 3
    assert stored(replica) == stored(filled(datetime, SPRING, format=8))


def remove_zone(monkeypatch, missing):
    """Acts like a new process on a machine whose databases lack this zone."""

    def without_zone(load):
        def load_others(key, *period):
            if key == missing:
                raise zoneinfo.ZoneInfoNotFoundError(key)
            return load(key, *period)

        return load_others

    monkeypatch.setattr(zones, "ZoneInfo", without_zone(ZoneInfo))
    monkeypatch.setattr(pytz.tzinfo, "unpickler", without_zone(pytz.tzinfo.unpickler))
    monkeypatch.setattr(tz, "gettz", without_zone(tz.gettz))
    zones._zone.cache_clear()


@pytest.mark.parametrize(
    ("key", "load", "package"),
    [
        ("Europe/Paris", ZoneInfo, "tzdata"),
        ("America/Argentina/ComodRivadavia", ZoneInfo, "tzdata"),  # the longest key
        ("Europe/Paris", pytz.timezone, "pytz"),
        ("Asia/Tokyo", tz.gettz, "dateutil"),
    ],
)
async def test_a_node_that_lacks_the_zone_of_a_row_does_not_load_the_snapshot(key, load, package, monkeypatch):
    class Diary(shelf(datetime, None)):
        @command
        def fill(self) -> None:
            self.rows.update(dict.fromkeys(range(3), SPRING))
            self.rows[1] = SPRING.astimezone(load(key))

    replica = Replica(Diary, format=9)
    replica.call(Diary.fill)

    remove_zone(monkeypatch, key)
    with pytest.raises(Exception, match=f"'{key}'.*install or update {package}"):
        await replica.restart()


async def test_bytes_that_look_like_a_missing_zone_are_loaded(monkeypatch):
    [(_, lookalike)] = stored(filled(datetime, SPRING))
    replica = filled(tuple[datetime | None, bytes], (None, lookalike))

    remove_zone(monkeypatch, "Europe/Berlin")
    await replica.restart()
    assert replica.state.rows[1] == (None, lookalike)


def test_reading_a_row_does_not_load_its_zone_again(monkeypatch):
    replica = filled(datetime, SPRING)
    monkeypatch.setattr(zones, "ZoneInfo", None)
    assert replica.state.rows[1].tzinfo is BERLIN


def test_reading_a_named_tuple_with_a_zone_does_not_search_for_unknown_items(monkeypatch):
    slot = Slot(SPRING, Decimal(1))
    replica = filled(Slot, slot)
    monkeypatch.setattr(values, "strip", None)
    assert repr(replica.state.rows[1]) == repr(slot)


def test_a_node_that_lacks_the_zone_of_a_row_stops_instead_of_rejecting_the_command(monkeypatch):
    replica = filled(datetime, SPRING)

    remove_zone(monkeypatch, "Europe/Berlin")
    with pytest.raises(Exception, match=r"Shelf.rows: .*'Europe/Berlin'.*install or update tzdata") as caught:
        replica.call(type(replica.state).touch)
    assert is_node_fault(caught.value)


@dataclass
class Visit:
    times: dict[datetime, Annotated[Literal["come", "left"], Since(2).values("left")]]
    note: Annotated[str, Since(2)] = "none"


def test_reading_a_complete_row_with_a_zone_does_not_fill_in_defaults(monkeypatch):
    class Visits(Replicated, version=2):
        rows: Table[int, Visit]

        def __init__(self):
            self.rows = Table()

        @command
        def add(self) -> None:
            self.rows[1] = Visit({SPRING: "come"}, "late")

    visits = Visits()
    in_format(9, visits.add)
    monkeypatch.setattr(rows, "fill", None)
    assert repr(visits.rows[1]) == repr(Visit({SPRING: "come"}, "late"))


async def test_a_row_with_a_zone_follows_the_class_version():
    class Visits(Replicated, version=2):
        rows: Table[int, Visit]

        def __init__(self):
            self.rows = Table()

        @command
        def add(self, leaves: bool) -> None:
            self.rows[1] = Visit({SPRING: "left" if leaves else "come"}, "dropped")

    @dataclass
    class OldVisit:
        times: dict[datetime, Literal["come"]]

    class OldVisits(Replicated, name="Visits"):
        rows: Table[int, OldVisit]

        def __init__(self):
            self.rows = Table()

        @command
        def add(self, leaves: bool) -> None:
            pass

    replica = Replica(OldVisits, format=9)
    await replica.restart(Visits)
    replica.call(Visits.add, False)
    with pytest.raises(TypeError, match="cannot be stored until version 2"):
        replica.call(Visits.add, True)

    await replica.upgrade(2)
    assert repr(replica.state.rows[1]) == repr(Visit({SPRING: "come"}))


class InDict(Replicated, name="Calendar"):
    rows: dict[int, Meeting]

    def __init__(self):
        self.rows = {}

    @command
    def plan(self) -> None:
        self.rows[1] = Meeting(REPEATED)


class CarriedOver(Replicated, name="Calendar", version=2, before=InDict, atomic=True):
    rows: Table[int, Meeting]


class Assigned(Replicated, name="Calendar", version=2, before=InDict):
    rows: Table[int, Meeting]

    def upgrade(self, old):
        self.rows = old.rows


class Copied(InDict, name="Calendar", version=2):
    copies: Annotated[Table[int, Meeting], Since(2)]

    @on_activation(2)
    def copy(self) -> None:
        self.copies.update(self.rows)


@pytest.mark.parametrize(("new", "field"), [(CarriedOver, "rows"), (Assigned, "rows"), (Copied, "copies")])
@pytest.mark.parametrize(("format", "zone"), [(8, timezone(timedelta(hours=1))), (9, BERLIN)])
async def test_a_migration_to_a_table_keeps_zones_in_the_format_that_it_requests(new, field, format, zone):
    replica = Replica(InDict, format=format)
    replica.call(InDict.plan)
    snapshot = await replica.snapshot()
    replica.machine = type(replica.machine)(new.__new__(new), is_blank=True)
    replica.machine.restore(snapshot)

    await replica.upgrade(2)

    at = getattr(replica.state, field)[1].at
    assert (at.tzinfo, at.isoformat()) == (zone, "2027-10-31T02:30:00+01:00")
