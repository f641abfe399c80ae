"""Runs random commands and lookups on a datastore with indexes, and on SQLite as its model."""

import enum
import random
import sqlite3
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from itertools import islice
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import pytest

from raftify_ffi import Datastore, Index, Refused, Table, Unique, UniqueViolation, command, query
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._datastore.commands import batch
from raftify_ffi._datastore.indexes import index_entries as entries
from raftify_ffi._model.prepare import WAIT
from raftify_ffi._tables import byte_table
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import Pair

START = datetime(2027, 1, 1, tzinfo=UTC)
ZONES = [UTC, timezone(timedelta(hours=-5)), ZoneInfo("Europe/Paris")]
KEYS = 60
INDEXES = [("status", "opened"), ("price", "venue.city"), ("venue.city",), ("email",), ("team", "seat")]
UNIQUE = INDEXES[3:]


class Status(enum.Enum):
    OPEN = "open"
    CLOSED = "closed"
    WAITING = "waiting"


@dataclass
class Venue:
    city: str


@dataclass
class Ticket:
    status: Status
    opened: datetime
    price: Decimal | None
    email: str | None
    team: int
    seat: int | None
    venue: Venue | None
    note: str = ""


#: The values that SQLite stores for each field.
VALUES: dict[str, list[Any]] = {
    "status": [status.value for status in Status],
    "opened": list(range(-3, 4)),
    "price": [None, -10, -1.5, 0, 0.25, 1, 1.5, 10, 100],
    "email": [None] * 15 + [f"{stem}{number}" for stem in ("a", "a\0", "é") for number in range(10)],
    "team": [-300, -1, 0, 1, 255, 256],
    "seat": [None] * 4 + list(range(8)),
    "venue": [None, "", "Par", "Paris", "Parma", "Rome"],
    "note": ["", "short", "long" * 80],
}


def from_sql(name: str, value: Any, variant: int) -> Any:
    """Equal values have several forms."""
    if name == "status":
        return Status(value)
    if name == "opened":
        return (START + timedelta(hours=value)).astimezone(ZONES[variant % 3])
    if name == "price" and value is not None:
        return Decimal(f"{value:.{2 + variant % 3}f}")
    if name == "venue" and value is not None:
        return Venue(value)
    return value


def column_of(field: str) -> str:
    return field.removesuffix(".city")


def value_of(ticket: Ticket, field: str) -> Any:
    return ticket.venue and ticket.venue.city if field == "venue.city" else getattr(ticket, field)


def to_sql(ticket: Ticket) -> list[Any]:
    hours = (ticket.opened - START) // timedelta(hours=1)
    price = None if ticket.price is None else float(ticket.price)
    city = value_of(ticket, "venue.city")
    return [ticket.status.value, hours, price, ticket.email, ticket.team, ticket.seat, city, ticket.note]


def values_from_sql(fields: list[str], values: list[Any] | None) -> tuple[Any, ...] | None:
    return None if values is None else tuple(from_sql(name, value, 1) for name, value in zip(fields, values))


class Steps:
    """Runs the steps of a command on a datastore. `Model` has the same methods."""

    def __init__(self, desk: Any) -> None:
        self.desk = desk

    def put(self, key, values):
        self.desk.tickets[key] = Ticket(*(from_sql(name, value, key) for name, value in zip(VALUES, values)))

    def edit(self, key, name, value):
        if key in self.desk.tickets:
            setattr(self.desk.tickets[key], name, from_sql(name, value, key))

    def move(self, key, city):
        ticket = self.desk.tickets.get(key)
        if ticket and ticket.venue:
            ticket.venue.city = city

    def assign(self, key, name, value):
        if key in self.desk.tickets:
            self.desk.tickets[key] = replace(self.desk.tickets[key], **{name: from_sql(name, value, key)})

    def swap(self, key, other, name):
        tickets = self.desk.tickets
        if key in tickets and other in tickets:
            first, second = getattr(tickets[key], name), getattr(tickets[other], name)
            setattr(tickets[key], name, second)
            tickets.by("email").count()
            setattr(tickets[other], name, first)

    def delete(self, key):
        self.desk.tickets.pop(key, None)

    def clear(self):
        self.desk.tickets.clear()

    def keep(self, below):
        self.desk.tickets = {key: ticket for key, ticket in self.desk.tickets.items() if key < below}

    def postpone(self, status, reverse):
        """Moves each row ahead of the scan."""
        hours = -1 if reverse else 1
        for _, ticket in self.desk.tickets.by("status", "opened").scan(prefix=(Status(status),), reverse=reverse):
            ticket.opened += timedelta(hours=hours)
            self.desk.tickets.by("status", "opened").count()

    def get(self, fields, values):
        try:
            ticket = self.desk.tickets.by(*fields).get(*values)
        except UniqueViolation:
            return "duplicate"
        return ticket and to_sql(ticket)

    def scan(self, fields, start, stop, prefix, reverse, page_size):
        index = self.desk.tickets.by(*fields)
        bounds = [values_from_sql(fields, start), values_from_sql(fields, stop)]
        prefix = prefix if isinstance(prefix, str) else values_from_sql(fields, prefix)

        rows, after = [], None
        while page := list(islice(index.scan(*bounds, prefix=prefix, reverse=reverse, after=after), page_size)):
            rows += [[key, *to_sql(ticket)] for key, ticket in page]
            key, ticket = page[-1]
            after = (*(value_of(ticket, name) for name in fields), key)
        return [
            index.count(*bounds, prefix=prefix),
            list(index.scan_keys(*bounds, prefix=prefix, reverse=reverse)),
            rows,
        ]

    def fail(self):
        raise Refused("undone")


class Model:
    def __init__(self, database: sqlite3.Connection) -> None:
        self.run = database.execute
        self.run(f"CREATE TABLE tickets (key INTEGER PRIMARY KEY, {', '.join(VALUES)})")

    def put(self, key, values):
        self.run(f"REPLACE INTO tickets VALUES (?{', ?' * len(VALUES)})", (key, *values))

    def edit(self, key, name, value):
        self.run(f"UPDATE tickets SET {name} = ? WHERE key = ?", (value, key))

    assign = edit

    def move(self, key, city):
        self.run("UPDATE tickets SET venue = ? WHERE key = ? AND venue NOT NULL", (city, key))

    def swap(self, key, other, name):
        found = dict(self.run(f"SELECT key, {name} FROM tickets WHERE key IN (?, ?)", (key, other)))
        if len(found) == 2:
            self.edit(key, name, found[other])
            self.edit(other, name, found[key])

    def delete(self, key):
        self.run("DELETE FROM tickets WHERE key = ?", (key,))

    def clear(self):
        self.run("DELETE FROM tickets")

    def keep(self, below):
        self.run("DELETE FROM tickets WHERE key >= ?", (below,))

    def postpone(self, status, reverse):
        self.run("UPDATE tickets SET opened = opened + ? WHERE status = ?", (-1 if reverse else 1, status))

    def get(self, fields, values):
        rows = self.run(f"SELECT * FROM tickets WHERE ({', '.join(fields)}) = ({marks(values)})", values).fetchall()
        return "duplicate" if len(rows) > 1 else next((list(row[1:]) for row in rows), None)

    def scan(self, fields, start, stop, prefix, reverse, page_size):
        fields, conditions, arguments = list(map(column_of, fields)), ["1"], []
        if isinstance(prefix, str):
            conditions.append(f"instr(CAST({fields[0]} AS BLOB), CAST(? AS BLOB)) = 1")
            arguments, prefix = [prefix], None
        for values, operator in ((start, ">="), (stop, "<"), (prefix, "IS")):
            if values:
                conditions.append(f"({', '.join(fields[: len(values)])}) {operator} ({marks(values)})")
                arguments += values

        order = ", ".join(f"{name} {'DESC' if reverse else 'ASC'}" for name in (*fields, "key"))
        rows = list(self.run(f"SELECT * FROM tickets WHERE {' AND '.join(conditions)} ORDER BY {order}", arguments))
        return [len(rows), [row[0] for row in rows], list(map(list, rows))]

    def fail(self):
        raise Refused("undone")

    def holders(self, fields: tuple[str, ...]) -> set[tuple[Any, ...]]:
        return set(self.run(f"SELECT key, {', '.join(fields)} FROM tickets"))

    def duplicates(self, fields: tuple[str, ...]) -> dict[tuple[Any, ...], int]:
        columns, has_values = ", ".join(fields), " AND ".join(f"{name} NOT NULL" for name in fields)
        rows = self.run(f"SELECT {columns}, count(*) FROM tickets WHERE {has_values} GROUP BY {columns}")
        return {row[:-1]: row[-1] - 1 for row in rows if row[-1] > 1}

    def command(self, steps: list[list[Any]], is_unique: bool) -> Any:
        """Returns the results of the steps, or the code of the refusal."""
        before = {fields: self.holders(fields) for fields in UNIQUE}
        self.run("SAVEPOINT command")
        try:
            results = [getattr(self, name)(*arguments) for name, *arguments in steps]
            for fields in UNIQUE if is_unique else ():
                given = {row[1:] for row in self.holders(fields) - before[fields]}
                if given & self.duplicates(fields).keys():
                    raise Refused(code="raftify.unique_violation")
        except Refused as error:
            self.run("ROLLBACK TO command")
            results = error.code
        self.run("RELEASE command")
        return results


def marks(values: list[Any]) -> str:
    return ", ".join("?" * len(values))


class Plain(Datastore, name="Desk"):
    tickets: Table[int, Ticket]

    @command
    def run(self, steps: list[list[Any]]) -> list[Any]:
        return [getattr(Steps(self), name)(*arguments) for name, *arguments in steps]

    @query
    def look(self, steps: list[list[Any]]) -> list[Any]:
        return [getattr(Steps(self), name)(*arguments) for name, *arguments in steps]


class Lenient(Plain, name="Desk"):
    tickets: Annotated[Table[int, Ticket], *(Index(*fields) for fields in INDEXES)]


class Strict(Plain, name="Desk"):
    tickets: Annotated[Table[int, Ticket], *(Index(*one) for one in INDEXES[:3]), *(Unique(*one) for one in UNIQUE)]


def random_lookup(rng: random.Random, is_unique: bool) -> list[Any]:
    if is_unique and rng.random() < 0.4:
        fields = rng.choice(UNIQUE)
        return ["get", list(fields), [rng.choice(VALUES[name]) for name in fields]]

    fields = rng.choice(INDEXES)
    start, stop, prefix = (random_values(rng, fields, has_none) for has_none in (False, False, True))
    if fields[0] in ("email", "venue.city") and rng.random() < 0.3:
        prefix = rng.choice(["", "a", "a\0", "é1", "Par", "Pari"])
    return ["scan", list(fields), start, stop, prefix, rng.random() < 0.5, rng.choice([2, 7, 100])]


def random_values(rng: random.Random, fields: tuple[str, ...], has_none: bool) -> list[Any] | None:
    if rng.random() > 0.3:
        return None
    columns = map(column_of, fields[: rng.randint(1, len(fields))])
    return [rng.choice([one for one in VALUES[name] if has_none or one is not None]) for name in columns]


def random_step(rng: random.Random, is_unique: bool, keys: list[int]) -> list[Any]:
    key, name = rng.choice(keys), rng.choice(list(VALUES))
    steps = {
        30: ["put", key, [rng.choice(values) for values in VALUES.values()]],
        25: ["edit", key, name, rng.choice(VALUES[name])],
        20: random_lookup(rng, is_unique),
        9: ["move", key, rng.choice(VALUES["venue"][1:])],
        8: ["assign", key, name, rng.choice(VALUES[name])],
        6: ["swap", key, rng.choice(keys), name],
        5: ["delete", key],
        2: ["postpone", rng.choice(VALUES["status"]), rng.random() < 0.5],
        1.5: ["fail"],
        1: ["keep", rng.randint(KEYS - 10, KEYS)],
        0.3: ["clear"],
    }
    return rng.choices(list(steps.values()), list(steps))[0]


def random_command(rng: random.Random, is_unique: bool) -> list[list[Any]]:
    keys = rng.sample(range(KEYS), 4)
    return [random_step(rng, is_unique, keys) for _ in range(rng.randint(1, 10))]


@pytest.fixture
def model(monkeypatch):
    monkeypatch.setattr(byte_table, "_MAX_PAGE_BYTES", 200)
    monkeypatch.setattr(entries, "_MAX_LISTED_WRITES", 12)
    monkeypatch.setattr(batch, "MAX_BATCH_SECONDS", 1000)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        yield Model(database)


@pytest.mark.parametrize("seed", range(2))
def test_an_object_without_a_node_agrees_with_sqlite(model, seed):
    rng, desk = random.Random(seed), Strict()
    for _ in range(120):
        steps = random_command(rng, is_unique=True)
        try:
            outcome = desk.run(steps)
        except Refused as error:
            outcome = error.code
        assert outcome == model.command(steps, is_unique=True), steps

        lookups = [random_lookup(rng, is_unique=True)]
        assert desk.look(lookups) == model.command(lookups, is_unique=True), lookups


@pytest.mark.parametrize("seed", range(3))
async def test_nodes_agree_with_sqlite_through_undone_batches_and_restarts(model, seed):
    rng, pair = random.Random(seed), Pair(Lenient)
    for turn in range(60):
        is_unique = isinstance(pair.state, Strict)
        commands = [random_command(rng, is_unique) for _ in range(rng.randint(1, 4))]
        size = pair.leader.state_size()
        verdicts = pair.prepare(*(pair.encode(Plain.run, steps) for steps in commands))
        assert WAIT not in verdicts

        # A new leader may commit any prefix of a batch.
        committed = len(commands) if rng.random() < 0.8 else rng.randrange(len(commands))
        for steps, verdict in zip(commands[:committed], verdicts):
            if isinstance(verdict, bytes):
                outcome = signature_of(Plain.run).result(pair.apply(verdict))
            else:
                assert isinstance(verdict.cause, Refused), verdict.text
                outcome = verdict.cause.code
            assert outcome == model.command(steps, is_unique), steps
        assert committed or pair.leader.state_size() == size

        lookups = [random_lookup(rng, is_unique) for _ in range(2)]
        for machine in (pair.leader, pair.follower):
            answer = signature_of(Plain.look).result(machine.query(pair.encode(Plain.look, lookups)))
            assert answer == model.command(lookups, is_unique), lookups
            for fields in UNIQUE if is_unique else ():
                index = machine.state.tickets._data.observer.by_fields[fields]
                assert index.duplicates == sum(model.duplicates(fields).values())
        assert pair.leader.state_size() == pair.follower.state_size()

        if turn == 15:  # the rows have duplicates by now
            await pair.restart(Strict)
        elif turn > 15 and rng.random() < 0.1:
            await pair.restart(rng.choice([Lenient, Strict, Strict]))
        elif rng.random() < 0.1:
            await pair.follower.restore_chunks(chunks_of(await snapshot_of(pair.leader)))
    await pair.assert_equal()


async def chunks_of(data: bytes):
    yield data
