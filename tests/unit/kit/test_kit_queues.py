"""Queues of jobs, without a cluster: who gets which job, and what becomes of it (docs/kit/queues.md)."""

import random
import tracemalloc

import pytest

from raftify_ffi import Refused
from raftify_ffi.kit._common.rows import Rows
from raftify_ffi.kit._queues.messages import Counts, New, Put, Taken, Taker
from raftify_ffi.kit._queues.state import Queues
from support.kit.clock import later


class Texts(Rows[str, int, str]):
    pass


@pytest.mark.parametrize("seed", [1])
def test_rows_are_like_dicts_in_a_dict(seed: int) -> None:
    chance, rows, model = random.Random(seed), Texts(), dict[str, dict[int, str]]()
    for step in range(5000):
        row, key, text = chance.choice("abc"), chance.randrange(12), str(step)
        there = model.setdefault(row, {})
        if chance.random() < 0.5:
            first = chance.random() < 0.3
            if first and key not in there:
                model[row] = {key: text, **there}
            else:
                there[key] = text
            rows.put(row, key, text, first=first)
        else:
            assert rows.pop(row, key) == there.pop(key, None)
        assert {key: rows.get(row, key) for key in rows.keys(row)} == model[row]
        assert [*rows.keys(row)] == [*model[row]]
        assert (rows.count(row), rows.first(row)) == (len(model[row]), next(iter(model[row]), None))
        assert len(rows.items) == sum(map(len, model.values()))


def take(queues: Queues, worker: str, wait: float = 0.0, lease: float = 30.0) -> bytes | None:
    taken = queues.take("mail", worker, lease, wait)
    return None if taken is None else taken.data


def test_jobs_come_in_the_order_of_their_priority_and_then_of_their_arrival() -> None:
    queues = Queues()
    for data, priority in ((b"a", 0), (b"b", 5), (b"c", 0), (b"d", 5), (b"e", -1)):
        queues.put("mail", data, priority)
    queues.put("other", b"x", 9)
    assert [take(queues, worker) for worker in "123456"] == [b"b", b"d", b"a", b"c", b"e", None]


def test_a_delayed_job_comes_later() -> None:
    queues = Queues()
    queues.put("mail", b"later", delay=60.0)
    queues.put("mail", b"now")
    assert queues.counts("mail") == Counts(waiting=1, delayed=1, taken=0, dead=0, workers=0)
    assert (take(queues, "1", lease=1000.0), take(queues, "2")) == (b"now", None)
    later(queues, 59)
    assert take(queues, "2") is None
    later(queues, 1)
    assert take(queues, "2") == b"later"


def test_a_job_whose_lease_has_ended_goes_to_the_next_worker_and_the_first_one_cannot_finish_it() -> None:
    queues = Queues()
    queues.put("mail", b"a")
    queues.put("mail", b"b")
    first = queues.take("mail", "1", 10.0)
    assert first is not None
    later(queues, 6)
    assert queues.renew("mail", first.number, first.token, 10.0)
    later(queues, 9)
    assert take(queues, "2") == b"b"
    later(queues, 1)
    second = queues.take("mail", "3", 10.0)
    assert second is not None and (second.data, second.taken) == (b"a", 2)
    assert second.token > first.token
    assert not queues.done("mail", first.number, first.token)
    assert not queues.renew("mail", first.number, first.token, 10.0)
    assert not queues.fail("mail", first.number, first.token, "too late")
    assert queues.done("mail", second.number, second.token)
    assert not queues.done("mail", second.number, second.token)


def test_after_its_last_attempt_a_job_is_a_dead_letter_until_somebody_revives_it() -> None:
    queues = Queues()
    number = queues.put("mail", b"a", attempts=2)
    for worker, reason in (("1", "no such host"), ("2", "still none")):
        taken = queues.take("mail", worker, 10.0)
        assert taken is not None and queues.fail("mail", number, taken.token, reason, 5.0)
        later(queues, 5)
    assert take(queues, "3") is None
    (dead,) = queues.dead_letters("mail")
    assert (dead.number, dead.data, dead.taken, dead.reason) == (number, b"a", 2, "still none")
    assert queues.revive("mail", number) and not queues.revive("mail", number)
    assert queues.take("mail", "4", 10.0) == Taken(number, b"a", queues.raft.index, 1)


def test_a_worker_that_waits_is_called_and_has_to_come_in_time() -> None:
    queues = Queues()
    assert [take(queues, worker, wait=20.0) for worker in "123"] == [None] * 3
    queues.put("mail", b"a")
    assert [queues.is_called("mail", worker) for worker in "123"] == [True, False, False]
    later(queues, 12)
    assert take(queues, "2", wait=20.0) is None
    assert queues.counts("mail") == Counts(waiting=0, delayed=0, taken=1, dead=0, workers=3)
    later(queues, 8)  # the first one has died, and so has the third
    assert queues.is_called("mail", "2")
    taken = queues.take("mail", "2", 30.0)
    assert taken is not None and taken.taken == 1, "a worker that has not come did not count"
    assert queues.take("mail", "2", 30.0) == taken, "one whose answer was lost asks again"
    assert take(queues, "1") is None


def test_workers_who_are_far_behind_hear_of_the_line_in_steps() -> None:
    queues = Queues()
    for number in range(100):
        assert take(queues, str(number), wait=20.0) is None
    first = queues.raft.index - 99
    assert take(queues, "99", wait=20.0) is None, "it stays where it is"
    assert (queues.turn("mail", "99"), queues.head("mail", 6)) == ((first + 99, first), first // 64 * 64)
    queues.put("mail", b"a")
    assert (queues.turn("mail", "0"), queues.turn("mail", "1")) == (None, (first + 1, first + 1))
    assert queues.head("other", 0) > first + 99


def test_a_worker_that_leaves_gives_its_job_back() -> None:
    queues = Queues()
    queues.put("mail", b"a", attempts=1)
    queues.put("mail", b"b")
    assert take(queues, "1") == b"a"
    queues.leave("mail", "1")
    assert take(queues, "2") == b"a"
    assert take(queues, "3") == b"b"
    assert take(queues, "4", wait=20.0) is None
    queues.leave("mail", "4")
    assert queues.counts("mail").idle == 0


def test_a_queue_that_nobody_has_used_is_named_in_the_error() -> None:
    queues = Queues()
    queues.put("mail", b"a")
    assert take(queues, "1") == b"a"
    assert queues.delete("mail") == 0
    queues.put("post", b"a")
    for look in (queues.counts, queues.dead_letters, queues.delete):
        with pytest.raises(Refused, match=r"no queue named 'mail'.*Existing queues: 'post'") as refused:
            look("mail")
        assert refused.value.code == "no_queue"


def test_a_worker_waits_in_several_queues_and_gets_one_job() -> None:
    queues, taker = Queues(), Taker("ann", 30.0, 20.0)
    assert queues.take_from_queues(["mail", "post"], taker, 5).deliveries == []
    assert take(queues, "bob", wait=60.0) is None and queues.listener("ann/0").is_waiting
    queues.put("post", b"a")
    queues.put("mail", b"b")
    queues.put("post", b"c")
    assert not queues.listener("ann/0").is_waiting and queues.is_called("mail", "bob")
    found = queues.take_from_queues(["mail", "post"], taker, 5).deliveries
    assert [(one.queue, one.job.data) for one in found] == [("post", b"a"), ("post", b"c")]
    assert queues.take_from_queues(["mail", "post"], Taker("eve", 30.0, 20.0)).deliveries == []
    queues.put("post", b"d")
    later(queues, 20)  # eve has died
    assert queues.counts("post") == Counts(waiting=1, delayed=0, taken=2, dead=0, workers=2)


def test_queues_take_turns_with_round_robin() -> None:
    queues = Queues()
    for queue in "aaaaaabb":
        queues.put(queue, b"")
    order = ""
    for step, count in enumerate((1, 1, 1, 3, 1, 1)):
        order += "".join(
            one.queue for one in queues.take_from_queues(["c", "b", "a"], Taker(str(step), 9.0), count, True).deliveries
        )
        if step == 3:
            queues.put("c", b"")
    assert order == "ababaaac"


def test_a_batch_and_a_page_are_limited_in_bytes() -> None:
    queues = Queues()
    queues.put_all("mail", [New(bytes(400_000))] * 9)
    page, has_more = queues.job_page("mail", "waiting")
    assert (len(page), has_more) == (3, True)
    assert len(queues.take_from_queues(["mail"], Taker("ann", 9.0), 9).deliveries) == 3


def test_no_worker_gets_an_expired_job_however_many_expire_at_once() -> None:
    queues = Queues()
    queues.put_jobs("mail", [Put(New(b"old"), 10.0)] * 1300)
    queues.put("mail", b"new")
    for _ in range(4):
        later(queues, 0)
    later(queues, 9.999)
    assert queues.counts("mail").waiting == 1301
    later(queues, 0.002)
    assert queues.counts("mail").waiting == 801, "one command deletes only some of them"
    assert take(queues, "1", wait=20.0) is None and queues.turn("mail", "1") is None, "it is told to ask again"
    assert take(queues, "1") == b"new"


def test_a_job_that_expires_before_its_worker_comes_is_not_delivered() -> None:
    queues = Queues()
    assert take(queues, "1", wait=20.0) is None
    queues.put_jobs("mail", [Put(New(b"a"), 5.0)])
    later(queues, 5)
    assert take(queues, "1") is None and queues.counts("mail") == Counts(0, 0, 0, 0, 0)


@pytest.mark.parametrize(
    ("put", "lease", "is_direct"),
    [
        (Put(New(b"a", attempts=1000)), 9.0, True),
        (Put(New(b"a", attempts=999)), 9.0, False),
        (Put(New(b"a", attempts=1000)), 21.0, False),
        (Put(New(b"a", attempts=1000), 60.0), 9.0, False),
        (Put(New(b"a" * 70_000, attempts=1000)), 9.0, False),
    ],
)
def test_a_job_that_can_spare_attempts_is_leased_directly(put: Put, lease: float, is_direct: bool) -> None:
    queues = Queues()
    queues.raft.index = 7
    queues.take_from_queues(["mail"], Taker("ann", lease, 20.0), 2, direct=True)
    later(queues, 19)
    queues.put_jobs("mail", [put])
    delivery = ("mail", "ann/0", Taken(1, b"a", queues.raft.index, 1)) if is_direct else None
    assert queues.listener("ann/0") == (False, delivery)
    later(queues, 8)
    assert queues.counts("mail").taken == is_direct, "a lease outlasts the worker's wait"
    later(queues, 1)
    assert (queues.job_numbered("mail", 1).taken, queues.counts("mail").waiting) == (is_direct, 1)
    assert not queues._direct_leases


def test_a_put_with_a_recent_idempotency_key_adds_no_job(monkeypatch) -> None:
    monkeypatch.setattr("raftify_ffi.kit._queues.recent_keys.KEYS_PER_GENERATION", 2)
    queues = Queues()

    def put(queue: str, *keys: str | None) -> list[int]:
        return queues.put_jobs(queue, [Put(New(b""), None, key) for key in keys])

    assert put("mail", "a", "a", None, None) == [1, 1, 2, 3]
    queues.remove("mail", 1)
    assert (put("post", "a"), put("mail", "b", "c", "a")) == ([4], [5, 6, 1])
    assert queues.counts("mail").waiting == 4
    assert put("mail", "d", "a", "c") == [7, 8, 6], "the oldest generation of keys is forgotten"


def test_a_purge_ends_although_producers_continue() -> None:
    queues = Queues()
    queues.put_all("mail", [New(b"")] * 1200)
    count, up_to = queues.purge_jobs("mail", ["waiting"])
    queues.put_all("mail", [New(b"")] * 1200)
    assert (count, queues.purge_jobs("mail", ["waiting"], up_to)[0], queues.counts("mail").waiting) == (1000, 200, 1200)


def test_the_age_of_a_queue_is_that_of_its_oldest_waiting_job() -> None:
    queues = Queues()
    queues.raft.now = 4e9
    for priority, delay in ((0, 25.0), (0, 0.0), (5, 0.0)):
        queues.put("mail", b"", priority, delay)
        later(queues, 5)
    assert queues.queue_page() == [("mail", 2, 1, 0, 0, 0, 4e9 + 5)]


@pytest.mark.parametrize("priorities", [1, 10**9], ids=["one priority", "distinct priorities"])
def test_a_waiting_job_is_small_and_is_no_python_object(priorities: int) -> None:
    queues, count = Queues(), 2000
    tracemalloc.start()
    try:
        for number in range(count):
            queues.put("mail", b"%20d" % number, -(number % priorities))
        blocks = tracemalloc.take_snapshot().traces
    finally:
        tracemalloc.stop()
    assert sum(block.size for block in blocks) < 150 * count and len(blocks) < count / 2
    assert queues.priorities == {"mail": ()}, "no operation copies a list of all priorities"
