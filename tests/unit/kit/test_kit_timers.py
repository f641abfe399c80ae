"""Timers, without a cluster: when they fire, and how often (docs/kit/timers.md)."""

from datetime import UTC, datetime

import pytest

from raftify_ffi import InvalidArgument, Refused, Timed
from raftify_ffi._node.classes.alarm_clock import internal_call
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._queues.cron import times_of
from raftify_ffi.kit._queues.schedule import Times, next_time
from raftify_ffi.kit._queues.state import Queues
from support.kit.clock import later
from support.replicated.replica import Replica

HOUR = 3600.0


def fired(queues: Queues) -> int:
    """Returns how many jobs have come, and does them."""
    count = 0
    while (job := queues.take("jobs", "worker", 10.0)) is not None:
        assert queues.done("jobs", job.number, job.token)
        count += 1
    return count


def test_a_timer_keeps_its_rhythm_and_missed_firings_become_one() -> None:
    queues = Queues()
    assert queues.every("cleanup", HOUR, "jobs", b"")
    seen = []
    for minutes in (59, 1, 70, 49, 1, 200, 39, 1):
        later(queues, minutes * 60)
        assert not queues.every("cleanup", HOUR, "jobs", b""), "registered again, it goes on as it was"
        seen.append(fired(queues))
    # They are due at 60, 120, 180, … minutes, and it is 59, 60, 130, 179, 180, 380, 419 and 420.
    assert seen == [0, 1, 1, 0, 1, 1, 0, 1]
    assert queues.every("cleanup", 2 * HOUR, "jobs", b""), "another rhythm begins anew"
    later(queues, HOUR)
    assert fired(queues) == 0
    assert queues.cancel_timer("cleanup") and not queues.cancel_timer("cleanup")
    later(queues, 10 * HOUR)
    assert fired(queues) == 0


def test_a_job_that_still_waits_serves_for_the_next_firing_too() -> None:
    queues = Queues()
    queues.every("cleanup", HOUR, "jobs", b"")
    for _ in range(5):
        later(queues, HOUR)
    job = queues.take("jobs", "slow", 10 * HOUR)
    assert job is not None and job.number == 1
    later(queues, HOUR)
    assert fired(queues) == 1, "it came after the worker had begun"


def test_a_date_comes_once_also_with_clocks_that_are_an_hour_ahead_and_back() -> None:
    queues = Queues()
    queues.put("jobs", b"")
    fired(queues)
    now = queues.raft.now
    assert queues.at("launch", now + 2 * HOUR, "jobs", b"")
    later(queues, HOUR / 2)
    assert fired(queues) == 0
    queues.raft.now += HOUR  # another leader's clock is ahead
    later(queues, HOUR / 2)
    assert fired(queues) == 1
    # The clock is back, and the log's time goes on slowly.
    for _ in range(20):
        assert not queues.at("launch", now + 2 * HOUR, "jobs", b"")
        queues.raft.now -= HOUR / 2
        later(queues, HOUR)
    assert fired(queues) == 0
    assert queues.at("past", queues.raft.now - 60, "jobs", b""), "it was due while nobody could be told"
    assert not queues.at("long past", queues.raft.now - 25 * HOUR, "jobs", b"")
    later(queues, 0)
    assert fired(queues) == 1
    later(queues, 25 * HOUR)
    assert (fired(queues), queues.timers) == (0, {})


def test_a_cron_timer_fires_at_each_of_its_times_and_once_for_those_that_were_missed() -> None:
    queues = Queues()
    assert queues.cron("hourly", times_of("0 * * * *"), "jobs", b"")
    queues.raft.now = queues.raft.now // HOUR * HOUR + HOUR  # begins with a whole hour
    later(queues, 60)
    assert fired(queues) == 1
    seen = []
    for minutes in (58, 1, 1, 59, 300, 59, 1):
        later(queues, minutes * 60)
        seen.append(fired(queues))
        assert not queues.cron("hourly", times_of("0 */1 * * *"), "jobs", b"")
    assert seen == [0, 1, 0, 1, 1, 0, 1]
    with pytest.raises(Refused, match="would never fire"):
        queues.cron("never", Times((0,), (0,), (31,), (2,), (0,), False), "jobs", b"")
    assert "never" not in queues.timers


def test_a_thousand_timers_that_change_all_the_time_take_no_memory() -> None:
    queues = Queues()
    for number in range(3000):
        queues.at("meeting", queues.raft.now + 1e6 + number, "jobs", b"")
    assert len(queues.dates) < 200
    later(queues, 2e6)
    assert fired(queues) == 1


@pytest.mark.parametrize(
    ("text", "after", "then"),
    [
        ("30 3 * * *", "2027-01-01 03:30", "2027-01-02 03:30"),
        ("*/20 9-17 * * mon-fri", "2027-01-01 17:40", "2027-01-04 09:00"),
        ("0 0 13 * fri", "2027-01-01 00:00", "2027-01-08 00:00"),
        ("0 0 13 * FRI", "2027-01-09 00:00", "2027-01-13 00:00"),
        ("0 0 */2 * 1", "2027-01-05 00:00", "2027-01-11 00:00"),
        ("5,10 1/12 29 2 *", "2096-02-29 13:10", "2104-02-29 01:05"),
        ("0 12 * jan,dec 5-7", "2027-01-31 12:00", "2027-12-03 12:00"),
        ("0 12 * * fri-sun", "2027-01-02 12:00", "2027-01-03 12:00"),
        ("@weekly", "2027-01-01 00:00", "2027-01-03 00:00"),
    ],
)
def test_the_text_of_a_timer_means_what_it_means_to_cron(text: str, after: str, then: str) -> None:
    moments = [datetime.fromisoformat(one).replace(tzinfo=UTC).timestamp() for one in (after, then)]
    assert next_time(times_of(text), moments[0]) == moments[1]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("* * * *", "five fields"),
        ("60 * * * *", "minute must be 0 to 59"),
        ("* * * foo *", "month must be 1 to 12, or jan to dec, not 'foo'"),
        ("* * 30 2 *", "no date matches"),
        ("*/0 * * * *", "the step after /"),
        ("* 9-8 * * *", "8 comes before 9"),
        ("* ² * * *", "hour must be 0 to 23"),
        ("", "five fields"),
        (5, "the schedule must be a string"),
    ],
)
def test_a_text_that_is_no_timer_is_refused_with_a_reason(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        times_of(text)


@pytest.mark.parametrize("schedule", [HOUR, times_of("0 * * * *")], ids=["every", "cron"])
def test_a_timer_without_overlap_waits_for_its_job_even_if_it_is_replaced(schedule: float | Times) -> None:
    queues = Queues()
    assert queues.schedule_timer("sync", schedule, "old", b"", attempts=2, overlap=False)
    later(queues, HOUR)
    job = queues.take("old", "slow", 100 * HOUR)
    assert job is not None and not queues.schedule_timer("sync", schedule, "old", b"", attempts=2, overlap=False)
    later(queues, HOUR)
    assert queues.counts("old").waiting == 0, "the job is running"
    assert queues.schedule_timer("sync", schedule, "jobs", b"new", overlap=False)
    assert queues.fail("old", job.number, job.token, "", 1.5 * HOUR)
    later(queues, HOUR)
    assert fired(queues) == 0, "the job will be retried"
    later(queues, HOUR)
    job = queues.take("old", "slow", 100 * HOUR)
    assert job is not None and fired(queues) == 0 and queues.fail("old", job.number, job.token, "")
    for _ in range(2):
        later(queues, HOUR)
        assert fired(queues) == 1, "a dead letter does not block the timer"


def test_timers_are_listed_by_page_and_a_date_that_has_fired_is_not() -> None:
    queues = Queues()
    for name in ("b:2", "a", "b:1", "c", "b:3"):
        queues.every(name, HOUR, "jobs", b"")
    queues.at("b:0", queues.raft.now, "once", b"")
    assert [timer.name for timer in queues.timer_page(None, 2, "b:")] == ["b:0", "b:1"]
    later(queues, 1)
    assert [timer.name for timer in queues.timer_page("a", 9, "b:")] == ["b:1", "b:2", "b:3"]
    assert queues.timer_named("b:0") is None and queues.queue_totals()[:2] == (2, 5)


def test_the_next_firing_of_a_periodic_timer_is_estimated() -> None:
    queues = Queues()
    queues.raft.now = start = 4e9  # later than the local clock, so only this test advances it
    queues.every("cleanup", HOUR, "jobs", b"")
    queues.at("launch", start + 9 * HOUR, "jobs", b"")
    assert queues.estimated_firings(["cleanup", "launch", "none"]) == [start + HOUR, None, None]
    later(queues, 600)
    queues.raft.now += 60  # other commands advance the log's clock between two time reports
    assert queues.estimated_firings(["cleanup"]) == [start + HOUR]
    queues.raft.now -= 60
    later(queues, HOUR - 600)
    assert fired(queues) == 1 and queues.estimated_firings(["cleanup"]) == [start + 2 * HOUR]


def test_the_time_report_of_another_part_does_not_move_the_estimate_of_a_timer() -> None:
    replica = Replica(SharedState)
    machine = replica.machine
    replica.apply(internal_call(machine, ("queues",), Queues.every, "cleanup", HOUR, "jobs", b""))
    replica.apply(internal_call(machine, ("queues",), Timed.pass_time, 1, 1.0, machine.index))
    started_at = replica.state.raft.now

    # Each part counts from its own last report, which may be long before this term.
    replica.apply(internal_call(machine, ("dicts",), Timed.pass_time, 1, 24 * HOUR, machine.index))

    assert replica.state.queues.estimated_firings(["cleanup"]) == [started_at + HOUR]


def test_replacing_a_timer_many_times_keeps_the_dates_of_the_others_and_bounds_the_stale_ones() -> None:
    queues = Queues()
    queues.cancel_timer("none")  # the first command sets the clock
    start = queues.raft.now
    queues.at("first", start + HOUR, "jobs", b"first")
    for number in range(300):
        queues.at("moved", start + 2 * HOUR + number, "jobs", b"moved")
    assert len(queues.dates) < 110
    seen = []
    for _ in range(3):
        later(queues, HOUR + 1)
        seen.append(fired(queues))
    assert seen == [1, 0, 1]


def test_a_cron_timer_that_is_replaced_while_it_is_due_still_fires() -> None:
    queues = Queues()
    queues.cron("report", times_of("0 3 * * *"), "jobs", b"old")
    queues.raft.now = queues.timers["report"].next + 1
    assert queues.cron("report", times_of("0 3 * * *"), "jobs", b"new")
    later(queues, 1)
    assert fired(queues) == 1
