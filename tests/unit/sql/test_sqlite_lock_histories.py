"""The write lock alone, on a simulated clock. `support/simulators/write_lock.py` has the properties that every history checks."""

from collections import Counter

import pytest

from raftify_ffi._model.prepare import Reply
from raftify_ffi._sql.errors import Rollback
from raftify_ffi._sql.format import Action, Begin, Request, RequestHeader
from raftify_ffi._sql.node.slow_clients import SlowClients
from raftify_ffi._sql.node.write_lock import Decision, WriteLock
from support.simulators.write_lock import LARGE, LIMITS, Command, History, LockDriver

HISTORIES_PER_SEED = 500


def run_histories(seed):
    seen = Counter()
    for number in range(seed * HISTORIES_PER_SEED, (seed + 1) * HISTORIES_PER_SEED):
        try:
            seen += History(number).run()
        except AssertionError as error:
            raise AssertionError(f"History({number}): {error}") from error
    return seen


@pytest.mark.parametrize("seed", range(6))
def test_generated_histories_keep_the_lock_exclusive_and_fair(seed):
    seen = run_histories(seed)
    assert seen.keys() >= set(Decision) - {Decision.TERMINATE, Decision.REJECT_ENDED}
    assert seen.keys() >= {Rollback.IDLE, Rollback.SILENT, Rollback.ASK_AGAIN, Rollback.LEADER_CHANGED}


@pytest.mark.parametrize(
    ("owner", "rule", "violation"),
    [
        (WriteLock, "_allow_for_stall", "taken for dead"),
        (SlowClients, "note_late_request", "taken for dead"),
        (WriteLock, "_enforce_timeouts", "starves"),
    ],
)
def test_histories_detect_a_missing_rule(monkeypatch, owner, rule, violation):
    monkeypatch.setattr(owner, rule, lambda *_: None)
    with pytest.raises(AssertionError, match=violation):
        run_histories(0)


def begin(id):
    return Command(Request(id, 1, Action.BEGIN, b"", Begin(client="web"), b"", RequestHeader(1)))


def wait_for_turn(driver, command, now, stall=0.0):
    """Returns when a command stops waiting, on a leader whose timers are late by `stall`."""
    driver.offer([command], now)
    for _ in range(100):
        if command not in driver.waiting:
            return now
        now = driver.lock.wake_at(now) + stall
        driver.offer([], now, wakes=True)
    pytest.fail("the writer starves")


@pytest.fixture
def driver():
    """Its lock has had a silent holder since time 0."""
    driver = LockDriver()
    driver.offer([begin(b"holder")], 0)
    return driver


@pytest.mark.parametrize("request_", [None, Request(b"lost its turn", 2, Action.WRITE, b"")])
def test_any_writer_replaces_a_dead_holder_at_the_heartbeat_timeout(driver, request_):
    assert wait_for_turn(driver, Command(request_), 1) == pytest.approx(LIMITS.heartbeat_timeout)


def test_holder_that_died_long_ago_delays_a_writer_by_half_a_second(driver):
    assert wait_for_turn(driver, Command(None), 100) == pytest.approx(100.5)


def test_leader_that_keeps_stalling_still_replaces_a_dead_holder(driver):
    assert wait_for_turn(driver, Command(None), 1, stall=5) < 35


def test_lost_host_costs_one_timeout_however_many_waiters_it_had(driver):
    driver.offer([begin(b"%d" % number) for number in range(20)], 0)
    assert wait_for_turn(driver, Command(None), 0) == pytest.approx(LIMITS.heartbeat_timeout)


def test_delayed_begin_does_not_reopen_a_transaction_that_was_reported_lost(driver):
    driver.change_leader()
    driver.offer([Command(Request(b"holder", 0, Action.HEARTBEAT, b""))], 1)
    assert driver.offer([copy := begin(b"holder")], 2) == {copy: Decision.REJECT_ENDED}


def test_stall_does_not_end_the_reservation_for_a_replay(driver):
    driver.change_leader()
    driver.offer([write := Command(None)], 1)
    assert driver.offer([], 5, wakes=True) == {write: Decision.WAIT}


@pytest.mark.parametrize(
    ("reply", "statement", "late_at", "next_at", "timeout"),
    [
        pytest.param(b"", LARGE, 8, 10, 16, id="slow upload"),
        pytest.param(LARGE, b"", 8, 10, LIMITS.heartbeat_timeout, id="no large result this time"),
        pytest.param(b"", LARGE, 100, 110, LIMITS.write_timeout, id="at most write_timeout"),
        pytest.param(b"", LARGE, 8, 1000, LIMITS.heartbeat_timeout, id="forgotten"),
        pytest.param(b"", b"", 8, 10, LIMITS.heartbeat_timeout, id="blocked event loop"),
    ],
)
def test_only_a_slow_transfer_extends_a_clients_next_timeout(driver, reply, statement, late_at, next_at, timeout):
    driver.lock.holder.verdict = Reply(reply)
    wait_for_turn(driver, Command(None), 0)
    driver.offer([Command(Request(b"holder", 2, Action.RUN, statement))], late_at)

    driver.offer([begin(b"replay")], next_at)
    assert wait_for_turn(driver, Command(None), next_at) == pytest.approx(next_at + timeout)


def run_step(driver, id, now, statement=b"", result=b""):
    """Runs the holder's next statement, and then a heartbeat."""
    holder = driver.lock.holder
    driver.offer([Command(Request(id, holder.number + 1, Action.RUN, statement))], now)
    holder.verdict = Reply(result)
    heartbeat = Request(id, 0, Action.HEARTBEAT, b"", header=RequestHeader(1, is_reading=True))
    driver.offer([Command(heartbeat)], now)


@pytest.mark.parametrize(("result", "statement"), [(LARGE * 4, b""), (b"", LARGE * 4)], ids=["download", "upload"])
@pytest.mark.parametrize(
    ("earlier_steps", "size", "seconds", "timeout"),
    [
        pytest.param(1, None, 0.01, LIMITS.heartbeat_timeout, id="the process had stalled"),
        pytest.param(1, None, 8, 16, id="slow again"),
        pytest.param(1, len(LARGE), 0.01, 16, id="a smaller transfer"),
        pytest.param(0, None, 0.01, 16, id="an earlier transfer"),
    ],
)
def test_client_loses_its_longer_timeout_once_the_same_transfer_is_quick(
    driver, result, statement, earlier_steps, size, seconds, timeout
):
    run_step(driver, b"holder", 0)
    run_step(driver, b"holder", 0, result=result)
    wait_for_turn(driver, Command(None), 0)
    driver.offer([Command(Request(b"holder", 4, Action.RUN, statement))], 8)

    driver.offer([begin(b"replay")], 10)
    for _ in range(earlier_steps):
        run_step(driver, b"replay", 10)
    run_step(driver, b"replay", 10, result=result[:size])
    killed_at = 10 + seconds
    run_step(driver, b"replay", killed_at, statement[:size], result)
    assert wait_for_turn(driver, Command(None), killed_at) == pytest.approx(killed_at + timeout)
