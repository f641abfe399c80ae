"""Dates, late acknowledgements, dead letters on request and expiring queues, without a cluster."""

import random

import pytest

from raftify_ffi.kit._queues.job_store import JOBS_PER_ALARM
from raftify_ffi.kit._queues.messages import New, Put
from raftify_ffi.kit._queues.state import Queues
from support.kit.clock import later


def put_at(queues: Queues, seconds: float, key: str | None = None) -> int:
    return queues.put_job_at("mail", Put(New(b"x"), None, key), queues.raft.now + seconds)


@pytest.mark.parametrize("seed", range(3))
def test_jobs_become_ready_at_their_dates_even_after_time_without_a_leader(seed: int) -> None:
    rng, queues, dates = random.Random(seed), Queues(), {}
    queues.raft.now = 4e9  # ahead of the real clock, which commands would otherwise use
    for _ in range(300):
        step = rng.random()
        if step < 0.5:
            seconds = rng.choice([-5, 0, 3, 50, 86_400])
            dates[put_at(queues, seconds)] = queues.raft.now + seconds
        elif step < 0.6 and dates:
            del dates[number := rng.choice(list(dates))]
            assert queues.remove("mail", number)
        elif step < 0.65:
            queues.raft.now += 40_000
            later(queues, 10)
        else:
            later(queues, rng.choice([1, 20]))
        delayed = {number: date for number, date in dates.items() if date > queues.raft.now}
        assert not dates or {job.number for job in queues.job_page("mail", "delayed")[0]} == delayed.keys()
        assert queues.last_job_date() == max(delayed.values(), default=None)


def test_many_jobs_with_one_date_become_ready_in_steps_and_leave_no_alarm() -> None:
    queues = Queues()
    queues.raft.now = 4e9
    for _ in range(JOBS_PER_ALARM + 1):
        put_at(queues, 5)
    assert put_at(queues, 5, "key") == put_at(queues, 5, "key")
    later(queues, 5)
    assert queues.counts("mail")[:2] == (JOBS_PER_ALARM, 2)
    later(queues, 0)
    assert queues.counts("mail")[:2] == (JOBS_PER_ALARM + 2, 0)
    assert not queues.alarms.times and not queues.alarms.fresh


@pytest.mark.parametrize("attempts", [1, 5])
def test_a_late_acknowledgement_deletes_a_job_that_nobody_has_taken_since(attempts: int) -> None:
    queues = Queues()
    queues.put("mail", b"x", attempts=attempts)
    number, _, token, attempt = queues.take("mail", "ann", 10)
    later(queues, 10)
    assert [queues.done("mail", number, token), queues.done_late("mail", number, attempt)] == [False, True]
    assert (queues.counts("mail")[:4], queues.done_late("mail", number, attempt)) == ((0, 0, 0, 0), False)


def test_a_late_acknowledgement_is_rejected_once_another_worker_has_taken_the_job() -> None:
    queues = Queues()
    number = queues.put("mail", b"x")
    assert not queues.done_late("mail", number, 1)
    for worker in ("ann", "bob"):
        queues.take("mail", worker, 10)
        assert not queues.done_late("mail", number, 1)
        later(queues, 10)
    assert [queues.done_late("mail", number, attempt) for attempt in (1, 2)] == [False, True]


def test_only_its_worker_can_make_a_job_a_dead_letter() -> None:
    queues = Queues()
    queues.put("mail", b"x", attempts=1000)
    number, _, token, _ = queues.take("mail", "ann", 10)
    assert [queues.dead_letter_job("mail", number, one, "poison") for one in (token + 1, token)] == [False, True]
    assert queues.dead_letters("mail") == [(number, b"x", 1, "poison")]
    assert queues.revive("mail", number) and queues.take("mail", "bob", 10).taken == 1


def test_a_queue_expires_unless_it_is_renewed_or_has_a_running_job() -> None:
    queues = Queues()
    for name in ("unused", "kept", "renewed", "running", "long", "recreated"):
        queues.expire_queue(name, 10)
        if name != "unused":
            queues.put_all(name, [New(b"x")] * (1001 if name == "long" else 1))
    queues.expire_queue("kept", None)
    queues.delete("recreated")
    queues.put("recreated", b"x")
    queues.take("running", "ann", 15)
    later(queues, 9)
    queues.expire_queue("renewed", 10)
    later(queues, 1)
    later(queues, 0)
    assert queues.names() == ["kept", "recreated", "renewed", "running"]
    later(queues, 10)
    assert queues.names() == ["kept", "recreated"]
