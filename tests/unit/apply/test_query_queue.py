"""The order and the time limits of `QueryQueue`, on a simulated clock."""

import math
import random
from types import SimpleNamespace

import pytest

from raftify_ffi._apply import query_queue
from raftify_ffi._apply.query_queue import QueryQueue
from raftify_ffi._apply.query_ticket import Pauses, Ticket


class World:
    """A queue's clock and timers, and the issuer of its tickets."""

    def __init__(self):
        self.now = 0.0
        self.timers = []
        self.is_paused = False
        self.pauses = Pauses(lambda: self.is_paused)
        #: The tickets of the waiting queries.
        self.waiting = {}
        self.queue = QueryQueue(self.waiting.__contains__)

    def call_later(self, delay, callback, context):
        timer = self.now + delay, callback
        self.timers.append(timer)
        return SimpleNamespace(cancel=lambda: self.timers.remove(timer))

    def advance(self, seconds):
        ends = self.now + seconds
        while self.timers and self.timers[0][0] <= ends:
            [(self.now, callback)] = self.timers
            callback()
        self.now = ends

    def put(self, queries, wait, caller=0, is_rerun=False):
        ticket = Ticket.issue(self, self.now, wait, caller, is_rerun)
        self.waiting.update(dict.fromkeys(queries, ticket))
        self.queue.put(ticket, list(queries))

    def skip(self, ticket, query):
        assert self.waiting.pop(query) is ticket
        assert ticket.start_by <= self.now and not self.is_paused


@pytest.fixture
def world(monkeypatch):
    world = World()
    monkeypatch.setattr(query_queue, "time", SimpleNamespace(monotonic=lambda: world.now))
    monkeypatch.setattr(query_queue, "asyncio", SimpleNamespace(get_running_loop=lambda: world))
    return world


def share_time(queue, costs, seconds, rng):
    """Runs the queries of callers that always have three waiting. Returns the time that each caller got."""
    used = dict.fromkeys(costs, 0.0)
    for ticket in 3 * list(costs):
        queue.put(ticket, [None])

    while sum(used.values()) < seconds:
        (ticket, _), *rest = queue.take(rng.randint(1, 9), 0.0)
        queue.put_back(rest, 0.0)
        queue.charge(ticket, costs[ticket])
        queue.put(ticket, [None])
        used[ticket] += costs[ticket]
    assert len(queue.clear()) == 3 * len(costs)
    return list(used.values())


@pytest.mark.parametrize("seed", range(3))
def test_busy_callers_get_equal_time_and_reruns_a_fifth(seed):
    rng = random.Random(seed)
    callers = [Ticket(caller) for caller in range(rng.randint(1, 5))]
    costs = {ticket: rng.uniform(0.002, 0.04) for ticket in [*callers, Ticket(is_rerun=True)]}

    used = share_time(QueryQueue(lambda _: True), costs, 20, rng)
    assert used == pytest.approx([16 / len(callers)] * len(callers) + [4], rel=0.15)


def test_a_new_caller_does_not_get_all_the_time_that_another_has_had():
    rng, queue = random.Random(0), QueryQueue(lambda _: True)
    share_time(queue, {Ticket(1): 0.01}, 60, rng)

    old, new = share_time(queue, {Ticket(1): 0.01, Ticket(2): 0.01}, 10, rng)
    assert old == pytest.approx(new, rel=0.3)


@pytest.mark.parametrize("is_rerun", [False, True])
def test_one_very_slow_query_keeps_neither_calls_nor_reruns_waiting_for_long(is_rerun):
    queue = QueryQueue(lambda _: True)
    costs = {Ticket(): 0.01, Ticket(is_rerun=True): 0.01}
    for ticket in costs:
        queue.put(ticket, [None])
    queue.charge(Ticket(is_rerun=is_rerun), 60)
    queue.clear()

    assert all(share_time(queue, costs, 2, random.Random(0)))


def test_a_query_yields_to_newer_ones_after_half_of_its_wait(world):
    world.put(["old"], 10)
    world.advance(4)
    world.put(["new"], 10)
    world.put(["patient"], math.inf)
    assert [world.queue.take(1, 6)[0][1] for _ in range(3)] == [["new"], ["old"], ["patient"]]


def test_a_query_that_an_idle_thread_gives_back_is_skipped_on_time(world):
    ticket = world.waiting["query"] = Ticket.issue(world, world.now, 1)
    world.queue.put_back([(ticket, ["query"])], world.now)
    world.advance(1)
    assert not world.waiting


@pytest.mark.parametrize("seed", range(5))
def test_each_query_starts_once_or_is_skipped_on_time(world, seed):
    rng, queue = random.Random(seed), world.queue
    paused_at = -math.inf
    for number in range(500):
        step = rng.choice(["put", "put", "take", "cancel", "advance", "pause"])
        if step == "put":
            queries = [(number, place) for place in range(rng.randint(1, 6))]
            world.put(queries, rng.choice([0, 0.05, 0.5, 5, math.inf]), rng.randrange(3), rng.random() < 0.2)
        elif step == "take":
            count, had_any = rng.randint(1, 8), bool(queue)
            taken = queue.take(count, world.now)
            queries = [query for _, group in taken for query in group]
            assert had_any <= len(set(queries)) == len(queries) <= count
            for query in queries[: rng.randint(0, count)]:
                world.waiting.pop(query, None)
            queue.put_back(taken, world.now)
        elif step == "cancel" and world.waiting:
            del world.waiting[rng.choice(list(world.waiting))]
            queue.drop_ended()
        elif step == "pause":
            world.is_paused = rng.random() < 0.3
        else:
            world.advance(rng.uniform(0, 0.2))
            if world.is_paused:
                paused_at = world.now
            for ticket in world.waiting.values():
                assert world.now <= max(ticket.start_by, paused_at) + 0.0101

    length, left = len(queue), queue.clear()
    assert len(left) == len(set(left)) == length
    assert set(left) >= set(world.waiting)
    assert not world.timers
