"""Runs random commands that call each other, on a datastore and on a model of plain dicts.

The model runs a call that fails on a deep copy of everything, so it needs no undo. The commands keep references to rows and
to their parts, and pass them to the calls.
"""

import copy
import random
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
import pydantic
import pytest

from raftify_ffi import Datastore, Index, Refused, Table, Timed, Unique, command, query
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._datastore.commands import batch, draft_rows, nested_calls
from raftify_ffi._model.prepare import FULL
from support.replicated.datastores import Pair

KEYS = range(12)
TABLES = ("orders", "archive")


class Line(pydantic.BaseModel):
    count: int = 0


class Labels(msgspec.Struct):
    names: set[int]
    notes: dict[str, int]


@dataclass
class Order:
    rank: int
    code: int | None
    lines: list[Line]
    labels: Labels


@dataclass
class NewerOrder(Order):
    extra: int = 0


def shown(order):
    return [
        order.rank,
        order.code,
        [line.count for line in order.lines],
        sorted(order.labels.names),
        order.labels.notes,
    ]


class Failure(Refused):
    pass


class Steps:
    """What a datastore and the model do in the same way. `refs` has the objects that the running call refers to."""

    def __init__(self, shop, refs, seen):
        self.shop, self.refs, self.seen = shop, refs, seen

    def run(self, steps):
        for name, *arguments in steps:
            self.seen.append(copy.deepcopy(getattr(self, name)(*arguments)))

    def table(self, name):
        return getattr(self.shop, name)

    def put(self, table, key, rank, code):
        self.table(table)[key] = Order(rank, code, [Line(count=rank)], Labels(set(), {}))

    def delete(self, table, key):
        self.table(table).pop(key, None)

    def clear(self, table):
        self.table(table).clear()

    def keep(self, table, below):
        setattr(self.shop, table, {key: order for key, order in self.table(table).items() if key < below})

    def swap(self):
        self.shop.orders, self.shop.archive = self.shop.archive, self.shop.orders

    def add(self, key, amount):
        self.shop.totals[key] = self.shop.totals.get(key, 0) + amount
        self.shop.calls += 1
        return self.shop.totals[key]

    def refer(self, table, key, part):
        if key in self.table(table):
            order = self.table(table)[key]
            self.refs.append([order, order.lines, order.lines[0], order.labels][part])

    def edit(self, table, key, part, value):
        self.refer(table, key, part)
        self.change(-1, value)

    def change(self, number, value):
        match self.refs and self.refs[number % len(self.refs)]:
            case Order() as order if value % 2:
                order.rank = value
            case Order() as order:
                order.code = value or None
            case [_, *_] as lines:
                lines[:] = [Line(count=value), *lines[:2]]
            case Line() as line:
                line.count = value
            case Labels() as labels:
                labels.names ^= {value}
                labels.notes[str(value % 3)] = value

    def read(self, table, key):
        rows = self.table(table)
        return [len(rows), key in rows and shown(rows[key]), self.shop.calls]

    def fail(self):
        raise Failure("undone")

    def passed(self, numbers):
        return [self.refs[number % len(self.refs)] for number in numbers if self.refs]


class OnDatastore(Steps):
    def scan(self, table, start, stop, reverse):
        rows = self.table(table)
        return [rows.count(start, stop), [[key, shown(one)] for key, one in rows.scan(start, stop, reverse=reverse)]]

    def lookup(self, table, start, stop):
        index = self.table(table).by("rank")
        return [index.count(start, stop), list(index.scan_keys(start, stop))]

    def remind(self, name):
        self.shop.alarms.set(name, 60)

    def call(self, steps, numbers):
        try:
            self.shop.inner(steps, self.passed(numbers))
        except Failure:
            return "failed"

    def ask(self, steps):
        return self.shop.look(steps)


class OnModel(Steps):
    def scan(self, table, start, stop, reverse):
        found = [[key, shown(one)] for key, one in self.table(table).items() if start <= key < stop]
        return [len(found), sorted(found, reverse=reverse)]

    def lookup(self, table, start, stop):
        found = sorted((one.rank, key) for key, one in self.table(table).items() if start <= one.rank < stop)
        return [len(found), [key for _, key in found]]

    def remind(self, name):
        self.shop.alarms.add(name)

    def call(self, steps, numbers):
        fails = steps[-1] == ["fail"]
        shop, refs = self.shop, self.passed(numbers)
        if fails:
            shop, refs = copy.deepcopy((shop, refs))
        OnModel(shop, refs, self.seen).run(steps[:-1] if fails else steps)
        return "failed" if fails else None

    def ask(self, steps):
        seen = []
        OnModel(self.shop, [], seen).run(steps)
        return seen


class Model:
    def __init__(self):
        self.orders, self.archive, self.totals, self.calls, self.alarms = {}, {}, {}, 0, set()

    def command(self, steps):
        """Returns the next model, and what the command has seen or the class of its refusal."""
        after, seen = copy.deepcopy(self), []
        try:
            OnModel(after, [], seen).run(steps)
        except Failure:
            return self, "Failure"

        for table in (after.orders, after.archive):
            codes = [order.code for order in table.values() if order.code is not None]
            if len(set(codes)) < len(codes):
                return self, "UniqueViolation"
        return after, seen


#: What the running command has seen. An undo would restore this list if it were an argument.
observations = []


class Shop(Datastore, Timed):
    orders: Annotated[Table[int, Order], Index("rank"), Unique("code")]
    archive: Annotated[Table[int, Order], Index("rank"), Unique("code")]
    totals: Table[int, int]
    calls: int = 0

    @command
    def outer(self, steps: list[list[Any]]) -> list[Any]:
        observations.clear()
        OnDatastore(self, [], observations).run(steps)
        return observations

    @command
    def inner(self, steps: Any, refs: Any) -> None:
        OnDatastore(self, refs, observations).run(steps)

    @query
    def look(self, steps: list[list[Any]]) -> list[Any]:
        seen = []
        OnDatastore(self, [], seen).run(steps)
        return seen

    def on_alarm(self, name: str) -> None:
        pass


class NewerShop(Shop, name="Shop"):
    """After it has led, `Shop` is a release that lacks a stored field."""

    orders: Annotated[Table[int, NewerOrder], Index("rank"), Unique("code")]

    @command
    def extend_schema(self) -> None:
        pass


def random_read(rng):
    table, low = rng.choice(TABLES), rng.randint(-2, 8)
    return rng.choice(
        [
            ["read", table, rng.choice(KEYS)],
            ["scan", table, low, low + rng.randint(0, 9), rng.random() < 0.5],
            ["lookup", table, low, low + rng.randint(0, 20)],
        ]
    )


def random_steps(rng, keys, depth=0):
    steps = []
    for _ in range(rng.randint(1, 7)):
        table, key, value = rng.choices(TABLES, [3, 1])[0], rng.choice(keys), rng.randrange(30)
        choices = {
            18: ["put", table, key, value, rng.choice([None, rng.randrange(100)])],
            17: ["edit", table, key, rng.randrange(4), value],
            16: ["refer", table, key, rng.randrange(4)],
            15: ["change", rng.randrange(9), value],
            14: random_read(rng),
            5: ["delete", table, key],
            4: ["add", key, value],
            3: ["ask", [random_read(rng), random_read(rng)]],
            2.5: ["swap"],
            2: ["remind", str(value)],
            1.5: ["keep", table, rng.randint(6, 12)],
            1: ["clear", table],
        }
        if depth < 3 and rng.random() < 0.3 / (depth + 1):
            steps.append(["call", random_steps(rng, keys, depth + 1), rng.sample(range(9), rng.randrange(3))])
        else:
            steps.append(rng.choices(list(choices.values()), list(choices))[0])
    return [*steps, ["fail"]] if rng.random() < (0.6 if depth else 0.1) else steps


def random_command(rng):
    return random_steps(rng, rng.sample(KEYS, 3))


def assert_same_state(shop, model):
    assert (dict(shop.orders), dict(shop.archive)) == (model.orders, model.archive)
    assert (dict(shop.totals), shop.calls, shop.alarms.fresh.keys()) == (model.totals, model.calls, model.alarms)
    for table in TABLES:
        lookup = [["lookup", table, 0, 30]]
        assert shop.look(lookup) == OnModel(model, [], []).ask(lookup)


@pytest.fixture
def rng(monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(batch, "MAX_BATCH_SECONDS", 1000)
    monkeypatch.setattr(draft_rows, "_MAX_CHANGES", rng.choice([4, 1000]))
    monkeypatch.setattr(draft_rows, "_MIN_MERGED_CHANGES", rng.choice([1, 1000]))
    monkeypatch.setattr(nested_calls, "_BUDGET_ITEMS", [50_000, 0][seed % 2])
    monkeypatch.setattr(nested_calls, "_ITEMS_PER_CALL", 5)
    return rng


@pytest.mark.parametrize("seed", range(2))
def test_an_object_without_a_node_agrees_with_the_model(rng):
    shop, model = Shop(), Model()
    for _ in range(100):
        steps = random_command(rng)
        try:
            outcome = shop.outer(steps)
        except Refused as error:
            outcome = type(error).__name__
        model, expected = model.command(steps)
        assert outcome == expected, steps
        assert_same_state(shop, model)


@pytest.mark.parametrize("seed", range(3))
async def test_nodes_agree_with_the_model_through_dropped_batches_the_quota_and_restarts(rng):
    pair, model = Pair(Shop), Model()
    for turn in range(50):
        commands, is_full = [random_command(rng) for _ in range(rng.randint(1, 5))], rng.random() < 0.15
        calls = [pair.encode(Shop.outer, steps) for steps in commands]
        junk_at = rng.randrange(len(calls))
        verdicts = pair.prepare(*calls[:junk_at], b"junk", *calls[junk_at:], is_full=is_full)
        del verdicts[junk_at]

        # A new leader may commit any prefix of a batch.
        committed = len(commands) if rng.random() < 0.8 else rng.randrange(len(commands))
        for steps, verdict in zip(commands[:committed], verdicts):
            if verdict is FULL:
                continue
            size = pair.leader.state_size()
            if isinstance(verdict, bytes):
                outcome = signature_of(Shop.outer).result(pair.apply(verdict))
            else:
                assert isinstance(verdict.cause, Refused), verdict.text
                outcome = type(verdict.cause).__name__
            model, expected = model.command(steps)
            assert outcome == expected, steps
            assert not is_full or pair.leader.state_size() <= size, steps

        assert_same_state(pair.leader.state, model)
        assert_same_state(pair.state, model)
        if turn == 30:
            await pair.restart(NewerShop)
            pair.call(NewerShop.extend_schema)
        if turn == 30 or rng.random() < 0.05:
            await pair.restart(Shop)
    await pair.assert_equal()
