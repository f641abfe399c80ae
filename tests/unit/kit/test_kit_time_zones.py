"""Cron timers with a time zone, with `zoneinfo` as the oracle."""

import os
import random
from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from raftify_ffi import InvalidArgument, Refused
from raftify_ffi.kit import Queues
from raftify_ffi.kit._queues.cron import text_of_times, times_of
from raftify_ffi.kit._queues.zone_lookup import zone_of
from raftify_ffi.kit._queues.zones import Zone, next_time_in
from support.kit.clock import later
from support.replicated.replica import Replica

#: `ZONE_EXAMPLES=300 pytest …` tries more.
EXAMPLES = int(os.environ.get("ZONE_EXAMPLES", "8"))
#: They include changes at midnight, by half an hour, by two hours, for Ramadan, and to negative daylight saving time.
ZONES = [
    "America/New_York",
    "America/Santiago",
    "Australia/Lord_Howe",
    "Antarctica/Troll",
    "Africa/Casablanca",
    "Europe/Dublin",
]
SCHEDULES = [
    "30 2 * * *",
    "*/30 * * * *",
    "0,30 0-3,23 * * *",
    "0 0 * * *",
    "15 1 * * sun",
    "45 * * * sat",
    "0 */2 * * *",
]
QUARTER_HOUR = 900


def changes_in(tz, year):
    days = [datetime(year, 1, 1, tzinfo=UTC) + timedelta(days=day) for day in range(-1, 366)]
    offsets = [day.astimezone(tz).utcoffset() for day in days]
    return [int(day.timestamp()) for day, one, other in zip(days, offsets, offsets[1:]) if one != other]


def firings(times, tz, start, end):
    """Watches the local clock, and applies the documented rules."""

    def matches(local):
        return local.minute in times.minutes and local.hour in times.hours and local.isoweekday() % 7 in times.weekdays

    def local_at(moment):
        return datetime.fromtimestamp(moment, tz).replace(tzinfo=None, fold=0)

    latest = local_at(start)
    for moment in range(start + QUARTER_HOUR, end, QUARTER_HOUR):
        local, passed = local_at(moment), []
        while latest < local:
            passed.append(latest := latest + timedelta(seconds=QUARTER_HOUR))
        if any(map(matches, [local] if len(times.hours) == 24 else passed)):
            yield moment


@pytest.mark.parametrize("name", ZONES)
def test_a_schedule_fires_as_documented_around_clock_changes_in_any_year(name):
    draw, tz, zone = random.Random(name), ZoneInfo(name), zone_of(name)
    for _ in range(EXAMPLES):
        year = draw.choice([draw.randrange(2026, 2130), 2130, draw.randrange(2131, 2600)])
        for change in [*changes_in(tz, year), int(datetime(year, 1, 1, tzinfo=UTC).timestamp())]:
            times, start = times_of(draw.choice(SCHEDULES)), change - 2 * 86400
            expected = list(firings(times, tz, start, change + 9 * 86400))
            for after in [start, *expected[:200], *(change + draw.uniform(0, 86400) for _ in range(20))]:
                if after < expected[-1]:
                    assert next_time_in(zone, times, after) == next(one for one in expected if one > after), (
                        year,
                        times,
                    )


@pytest.mark.parametrize(
    ("text", "name", "expected"),
    [
        ("30 2 * * *", "Europe/Berlin", "2027-03-27T02:30+01:00 2027-03-28T03:00+02:00 2027-03-29T02:30+02:00"),
        ("30 2 * * *", "Europe/Berlin", "2027-10-31T02:30+02:00 2027-11-01T02:30+01:00"),
        ("30 * * * *", "Europe/Berlin", "2027-10-31T02:30+02:00 2027-10-31T02:30+01:00 2027-10-31T03:30+01:00"),
        ("30 * * * *", "Europe/Berlin", "2027-03-28T01:30+01:00 2027-03-28T03:30+02:00"),
        ("0 9 29 2 *", "Australia/Sydney", "2096-02-29T09:00+11:00 2104-02-29T09:00+11:00"),
        ("30 * 3 4 *", "America/Santiago", "2027-04-03T23:30-03:00 2027-04-03T23:30-04:00 2028-04-03T00:30-04:00"),
    ],
)
def test_examples_of_skipped_and_repeated_times(text, name, expected):
    moments = [datetime.fromisoformat(one).timestamp() for one in expected.split()]
    assert [next_time_in(zone_of(name), times_of(text), one) for one in moments[:-1]] == moments[1:]


def test_a_timer_runs_for_centuries_without_a_client():
    queues, tz = Queues(), ZoneInfo("America/New_York")
    queues.raft.now = datetime(2120, 1, 2, tzinfo=tz).timestamp()
    assert queues.schedule_timer("t", times_of("0 9 1 1,7 *"), "jobs", b"", zone=zone_of(tz))
    for half_year in range(1, 300):
        date = datetime(2120 + half_year // 2, 1 + 6 * (half_year % 2), 1, 9, tzinfo=tz).timestamp()
        assert queues.timers["t"].next == date
        later(queues, date - queues.raft.now)
    assert queues.counts("jobs").waiting == 1


async def test_timers_share_a_zone_and_new_rules_replace_the_old_ones():
    replica, zone, times = Replica(Queues), zone_of("Europe/Berlin"), times_of("0 9 * * *")
    for name in "ab":
        assert replica.call(Queues.schedule_timer, name, times, "jobs", b"", 0, 5, zone)
    await replica.restart()
    assert not replica.call(Queues.schedule_timer, "a", times, "jobs", b"", 0, 5, zone)
    assert len(replica.state._timer_zones) == 1
    assert replica.call(Queues.schedule_timer, "a", times, "jobs", b"", 0, 5, zone._replace(offset=0, changes=()))
    assert replica.call(Queues.cron, "b", times, "jobs", b"")
    assert [(one.zone, one.next) for one in replica.state.timer_page()] == [(zone.name, 32400), (None, 32400)]
    assert replica.call(Queues.cancel_timer, "a") and not replica.state._timer_zones


@pytest.mark.parametrize(
    "tz", ["Mars/Olympus", "", "../etc/passwd", "Europe", "a\0b", "x" * 5000, 2, b"UTC"], ids=range(8)
)
def test_an_unknown_zone_is_rejected(tz):
    with pytest.raises(InvalidArgument, match="Europe/Berlin"):
        zone_of(tz)


def test_a_zone_that_changes_too_often_is_rejected():
    queues, zone = Queues(), Zone("Restless", 0, tuple((4_000_000_000 + at, at % 2) for at in range(2000)))
    with pytest.raises(Refused, match="'Restless' changes its UTC offset twice within two days"):
        queues.schedule_timer("t", times_of("0 0 29 2 *"), "jobs", b"", zone=zone)
    assert not queues.timers and not queues._timer_zones


def test_a_fixed_offset_is_a_zone():
    assert zone_of(timezone(timedelta(hours=-3))) == ("UTC-03:00", -10800, ())
    assert zone_of("UTC") is zone_of(UTC) is zone_of(ZoneInfo("UTC")) is None


@pytest.mark.parametrize("text", ["*/15 9-17 * * 1-5", "0 0 1-31 * 5", "0 0 */2 1,3-4 1", "* * * * *"])
def test_a_schedule_is_shown_as_a_cron_expression(text):
    assert text_of_times(times_of(text)) == text
