"""Times in the state keep their zones across snapshots."""

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pytest
import pytz
from dateutil import tz

from raftify_ffi import Replicated
from raftify_ffi._classes.snapshot import chunks as snapshot_chunks
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.replicated.replica import Replica, holder_of
from support.replicated.time_zones import Calendar

PARIS, BERLIN = ZoneInfo("Europe/Paris"), ZoneInfo("Europe/Berlin")
TIMES = [
    datetime(2024, 1, 1, 9, tzinfo=PARIS),
    datetime(2024, 1, 1, 9, tzinfo=BERLIN),  # the same instant and offset
    datetime(2024, 10, 27, 2, 30, tzinfo=PARIS),
    datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=PARIS),
    datetime(2024, 3, 31, 2, 30, tzinfo=PARIS),  # the clocks skip it
    datetime(1880, 1, 1, tzinfo=PARIS),  # its offset has seconds
    datetime(2024, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET")),
    datetime(2024, 1, 1, tzinfo=timezone(timedelta(hours=1))),
    datetime(2024, 1, 1, 0, 0, 0, 1, tzinfo=UTC),
    datetime(2024, 1, 1, fold=1),
    datetime(2024, 1, 1, fold=1, tzinfo=UTC),
]


@dataclass
class Meeting:
    at: datetime | None
    price: float
    amount: Decimal
    data: bytes
    count: int

    def __post_init__(self) -> None:
        self.count += 1


class Slot(NamedTuple):
    at: datetime
    rooms: frozenset[str]


class Shift(msgspec.Struct, tag=True, rename="upper"):
    starts: time


VALUES = [
    (list[datetime], TIMES * 3),
    (list[time], [one.timetz() for one in TIMES]),
    (list[datetime | int], [1, *TIMES]),
    (dict[datetime, int], {TIMES[0]: 1, TIMES[3]: 2}),
    (dict[Slot, datetime], {Slot(TIMES[0], frozenset("a")): TIMES[1]}),
    (frozenset[datetime], frozenset(TIMES[:1])),
    (list[Meeting], [Meeting(one, 1, Decimal("1.50"), b"\xff", 1 << 70) for one in (*TIMES, None)]),
    (tuple[Shift | None, ...], (Shift(time(9, tzinfo=PARIS)), None)),
]


@pytest.mark.parametrize("in_pieces", [False, True])
@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=[str(one) for one, _ in VALUES])
async def test_a_restart_changes_no_time(annotation: Any, value: Any, in_pieces: bool, monkeypatch: Any) -> None:
    if in_pieces:
        monkeypatch.setattr(snapshot_chunks, "_SLOW_BATCH_OBJECTS", 4)
        monkeypatch.setattr(snapshot_chunks, "MAX_CHUNK_BYTES", 64)
    replica = Replica(holder_of(annotation))
    replica.state.values["a"] = value
    await replica.restart()
    assert repr(replica.state.values["a"]) == repr(value)


@pytest.mark.parametrize(
    "value",
    [
        pytz.timezone("Europe/Paris").localize(datetime(2024, 10, 27, 2, 30), is_dst=True),
        pytz.timezone("Europe/Paris").localize(datetime(2024, 10, 27, 2, 30), is_dst=False),
        datetime(2024, 1, 1, tzinfo=pytz.timezone("Europe/Paris")),  # pytz gives it the local mean time
        datetime(2024, 1, 1, tzinfo=tz.gettz("Europe/Paris")),
        datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=tz.gettz("Europe/Paris")),
        datetime(2024, 1, 1, tzinfo=tz.gettz("America/Argentina/Salta")),
    ],
    ids=repr,
)
async def test_zones_of_pytz_and_dateutil_keep_their_arithmetic(value: datetime) -> None:
    replica = Replica(holder_of(tuple[datetime, time]))
    replica.state.values["a"] = value, value.timetz()
    await replica.restart()
    restored, clock = replica.state.values["a"]
    assert restored.tzinfo == clock.tzinfo == value.tzinfo
    for later in (timedelta(), timedelta(days=180)):
        assert (restored + later).isoformat() == (value + later).isoformat()


class OwnRules(tzinfo):
    def utcoffset(self, when: datetime | None) -> timedelta | None:
        return None if when is None else timedelta(hours=when.month)

    def tzname(self, when: datetime | None) -> None: ...
    def dst(self, when: datetime | None) -> None: ...


async def test_a_zone_whose_rules_cannot_be_stored_fails_the_snapshot() -> None:
    replica = Replica(holder_of(list[datetime]))
    replica.state.values["a"] = [TIMES[0], datetime(2024, 1, 1, tzinfo=OwnRules())]
    with pytest.raises(TypeError, match=r"Holder\.values holds .*OwnRules"):
        await replica.snapshot()


async def test_a_zone_that_the_machine_lacks_is_named() -> None:
    replica = Replica(cls := holder_of(datetime))
    replica.state.values["a"] = TIMES[0]
    with pytest.raises(ValueError, match=r"'Europe/Pariz'.*tzdata"):
        DeterministicMachine(cls()).restore((await replica.snapshot()).replace(b"Paris", b"Pariz"))


class InParis(Replicated, name="Calendar", version=3, before=Calendar):
    opens: datetime

    def __init__(self) -> None:
        self.opens = datetime(2024, 1, 1)

    def upgrade(self, old: Calendar) -> None:
        self.opens = TIMES[0]


async def test_an_upgrade_can_return_a_zone_from_format_3_on() -> None:
    machine = DeterministicMachine(InParis())
    machine.restore(await Replica(Calendar).snapshot())
    with pytest.raises(TypeError, match=r"version 2 of Calendar stays active: InParis\.opens holds .*Europe/Paris"):
        await machine.upgrade(3, 10, 2)
    assert machine.interface.version == 2
    await machine.upgrade(3, 11, 3)
    restarted = DeterministicMachine(InParis())
    restarted.restore(b"".join([piece async for piece in await machine.snapshot()]))
    assert repr(restarted.state.opens) == repr(TIMES[0])
