"""Compares long queries and watches with a model of plain dicts, while entries, snapshots and migrations change the state."""

import copy
import random
from dataclasses import dataclass, field
from itertools import islice
from typing import Annotated, Any

import pytest

from raftify_ffi import Datastore, Index, Table, Timed, Unique, command, query
from raftify_ffi._datastore.queries import read_set
from raftify_ffi._datastore.queries.read_index import ReadIndex
from raftify_ffi._tables import byte_table
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import Pair
from support.replicated.frozen_queries import Watchers, kept_state

KEYS = range(-300, 600, 15)
RANKS = range(6)


@dataclass
class Order:
    rank: int
    code: int
    note: str


def shown(rows):
    return [[key, row.rank, row.code, len(row.note)] for key, row in rows]


class Shop(Datastore, Timed):
    orders: Annotated[Table[int, Order], Index("rank"), Unique("code")]
    other: Table[int, int]
    total: int = 0

    @command
    def change(self, steps: list[list[Any]]) -> None:
        for step in steps:
            match step:
                case "put", key, rank, length:
                    self.orders[key] = Order(rank, key * 10 + rank, "x" * length)
                case "delete", key:
                    self.orders.pop(key, None)
                case ("clear",):
                    self.orders.clear()
                case "other", key:
                    self.other[key] = self.other.get(key, 0) + 1
                case ("total",):
                    self.total += 1
                case "alarm", name:
                    self.alarms.set(name, 1e6)
                case "cancel", name:
                    self.alarms.cancel(name)

    def on_alarm(self, name):
        raise AssertionError(name)

    @query
    def read(self, request: list[Any]) -> Any:
        match request:
            case "get", key:
                return shown([(key, row)]) if (row := self.orders.get(key)) else None
            case "has", key:
                return key in self.orders
            case "page", start, stop, reverse, limit:
                return shown(islice(self.orders.scan(start, stop, reverse=reverse), limit))
            case "keys", start, stop, reverse, limit:
                return list(islice(self.orders.scan_keys(start, stop, reverse=reverse), limit))
            case "count", start, stop:
                return self.orders.count(start, stop)
            case "rank", rank, reverse, limit:
                return shown(islice(self.orders.by("rank").scan(prefix=(rank,), reverse=reverse), limit))
            case "ranked", rank:
                return self.orders.by("rank").count(start=rank)
            case "code", code:
                return (row := self.orders.by("code").get(code)) and len(row.note)
            case ("len",):
                return [len(self.orders), len(self.other)]
            case ("copy",):
                return shown(copy.copy(self.orders).items())
            case ("total",):
                return self.total
            case ("alarms",):
                return sorted([*self.alarms.fresh, *self.alarms.times])


class MigratedShop(Shop, name="Shop", version=2, before=Shop):
    def upgrade(self, old):
        self.total = old.total + 100
        for order in self.orders.values():
            order.note += "!"


@dataclass
class Model:
    orders: dict[int, Order] = field(default_factory=dict)
    other: set[int] = field(default_factory=set)
    total: int = 0
    alarms: set[str] = field(default_factory=set)

    def change(self, steps):
        for step in steps:
            match step:
                case "put", key, rank, length:
                    self.orders[key] = Order(rank, key * 10 + rank, "x" * length)
                case "delete", key:
                    self.orders.pop(key, None)
                case ("clear",):
                    self.orders.clear()
                case "other", key:
                    self.other.add(key)
                case ("total",):
                    self.total += 1
                case "alarm", name:
                    self.alarms.add(name)
                case "cancel", name:
                    self.alarms.discard(name)

    def rows(self, start=None, stop=None, reverse=False):
        keys = [key for key in self.orders if (start is None or start <= key) and (stop is None or key < stop)]
        return shown((key, self.orders[key]) for key in sorted(keys, reverse=reverse))

    def read(self, request):
        match request:
            case "get", key:
                return self.rows(key, key + 1) or None
            case "has", key:
                return key in self.orders
            case "page", start, stop, reverse, limit:
                return self.rows(start, stop, reverse)[:limit]
            case "keys", start, stop, reverse, limit:
                return [row[0] for row in self.rows(start, stop, reverse)[:limit]]
            case "count", start, stop:
                return len(self.rows(start, stop))
            case "rank", rank, reverse, limit:
                return [row for row in self.rows(reverse=reverse) if row[1] == rank][:limit]
            case "ranked", rank:
                return sum(order.rank >= rank for order in self.orders.values())
            case "code", code:
                return next((row[3] for row in self.rows() if row[2] == code), None)
            case ("len",):
                return [len(self.orders), len(self.other)]
            case ("copy",):
                return self.rows()
            case ("total",):
                return self.total
            case ("alarms",):
                return sorted(self.alarms)


def random_step(rng):
    key, name = rng.choice(KEYS), rng.choice("abc")
    put = ["put", key, rng.choice(RANKS), rng.choice((0, 5, 250, 260))]
    steps = [put, ["delete", key], ["other", key], ["total"], ["alarm", name], ["cancel", name], ["clear"]]
    return rng.choices(steps, (120, 40, 10, 10, 10, 10, 1))[0]


def random_request(rng):
    key, rank, reverse, limit = rng.choice(KEYS), rng.choice(RANKS), rng.random() < 0.5, rng.choice((0, 1, 3, 100))
    start, stop = rng.choice((None, key)), rng.choice((None, key + 45, rng.choice(KEYS)))
    return rng.choice([
        ["get", key], ["has", key], ["page", start, stop, reverse, limit], ["keys", start, stop, reverse, limit],
        ["count", start, stop], ["rank", rank, reverse, limit], ["ranked", rank], ["code", key * 10 + rank], ["len"],
        ["copy"], ["total"], ["alarms"],
    ])  # fmt: skip


class LongQuery:
    """It has begun two scans, and takes a further step of each whenever it gets a turn."""

    def __init__(self, machine, model, rng):
        self.frozen, self.model = kept_state(machine), copy.deepcopy(model)
        orders, reverse = self.frozen.state.orders, rng.random() < 0.5
        by_rank = sorted(self.model.rows(), key=lambda row: row[1])
        self._scans = [
            (orders.scan(reverse=reverse), self.model.rows(reverse=reverse)),
            (orders.by("rank").scan(), by_rank),
        ]

    def step(self, rng):
        for scan, expected in self._scans:
            assert shown(islice(scan, 2)) == expected[:2]
            del expected[:2]
        request = random_request(rng)
        assert self.frozen.state.read(request) == self.model.read(request), request


class World:
    def __init__(self, pair, rng):
        self.pair, self.machine, self.rng = pair, pair.leader, rng
        self.model = Model()
        self.watchers = Watchers(self.machine)
        self.long_queries = []
        #: The runs of watches that have not ended, each with its token and its state.
        self.slow_runs = []
        #: The tokens of such runs that the machine has reported.
        self.overtaken = set()

    @property
    def cls(self):
        return type(self.machine.state)

    def read(self):
        rng = self.rng
        request = random_request(rng)
        assert self.machine.isolation.current().state.read(request) == self.model.read(request), request
        if rng.random() < 0.2:
            self.long_queries.append(LongQuery(self.machine, self.model, rng))
        for long_query in list(self.long_queries):
            long_query.step(rng)
            if rng.random() < 0.1:
                self.long_queries.remove(long_query)
                self.machine.isolation.release(long_query.frozen)

    def run_watches(self):
        rng = self.rng
        while self.slow_runs and rng.random() < 0.5:
            token, run, frozen = self.slow_runs.pop(0)
            run(frozen)
            self.machine.isolation.release(frozen)
            if token in self.overtaken:
                del self.watchers.results[token]

        while len(self.watchers.results) < 30:
            token, run = self.watchers.begin(self.cls.read, random_request(rng))
            if rng.random() < 0.1:
                self.slow_runs.append((token, run, kept_state(self.machine, token)))
            else:
                run(self.machine.isolation.current())

    def apply_batch(self):
        """Queries run between its entries. The quota rejects some commands, and a new leader drops others."""
        rng = self.rng
        commands = [[random_step(rng) for _ in range(rng.randint(1, 3))] for _ in range(rng.randint(1, 3))]
        calls = [self.pair.encode(self.cls.change, steps) for steps in commands]
        verdicts = self.pair.prepare(*calls, is_full=rng.random() < 0.1)
        for steps, verdict in islice(zip(commands, verdicts), None if rng.random() < 0.9 else 1):
            if isinstance(verdict, bytes):
                self.pair.apply(verdict)
                self.model.change(steps)
                self.read()
        if rng.random() < 0.2:
            self.pair.commit(self.pair.time_report(self.pair.index / 100))

    def end_batch(self):
        results, reported = self.watchers.results, self.watchers.end_batch()
        if reported is None:
            reported = {*results, *(token for token, _, _ in self.slow_runs)}
        self.overtaken |= reported

        for token, (_, (request,), result) in list(results.items()):
            if token in reported:
                del results[token]
            else:
                assert result == self.model.read(request), request


@pytest.mark.parametrize("seed", range(4))
async def test_a_query_sees_one_state_and_a_watch_misses_no_change(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(byte_table, "_MAX_PAGE_BYTES", 128)
    monkeypatch.setattr(read_set, "_MAX_READS", rng.choice((4, 1000)))
    pair = Pair(Shop)
    await pair.restart(MigratedShop)
    world = World(pair, rng)
    if rng.random() < 0.3:
        world.machine.read_sets._index = ReadIndex(20_000)
        world.machine.read_sets._max_bytes = 20_000

    for turn in range(120):
        world.run_watches()
        if turn == 70:
            await pair.upgrade(2)
            world.model.total += 100
            for order in world.model.orders.values():
                order.note += "!"
        elif rng.random() < 0.04:  # the node has fallen behind
            steps = [random_step(rng) for _ in range(10)]
            (entry,) = pair.prepare(pair.encode(world.cls.change, steps))
            pair.leader = copy_of(pair, await snapshot_of(pair.leader))
            pair.apply(entry)
            world.model.change(steps)
            world.machine.restore(await snapshot_of(pair.leader))
            pair.leader = world.machine
        else:
            world.apply_batch()
        world.end_batch()
        world.read()
    await pair.assert_equal()


def copy_of(pair, snapshot):
    machine = pair.leader.blank_copy()
    machine.restore(snapshot)
    return machine
