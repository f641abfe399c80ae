"""The order, ranges, pages and counts of a `Table`, with SQLite as the model."""

import enum
import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime, timedelta, timezone
from itertools import islice
from typing import Any, Literal, NewType, get_args, get_origin
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from raftify_ffi import Datastore, Refused, Replicated, Table, command, query
from raftify_ffi._formats import SHORT_BOUND_FORMAT
from support.replicated.datastores import Pair
from support.replicated.replica import Replica
from support.replicated.table import small_limits as small_limits

UTC = UTC
UserId = NewType("UserId", UUID)
Mixed = Literal["b", "", "a\0", "10", 300, -1, 0, 9]


class State(enum.Enum):
    OPENED = "opened"
    OPEN = "open"
    CLOSED = "closed"


class Rank(enum.IntEnum):
    HIGH = 256
    NONE = 0
    LOW = -300
    MIDDLE = 9


NOON = datetime(2030, 6, 1, 12, tzinfo=UTC)
AMBIGUOUS = datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
VALUES: dict[Any, list[Any]] = {
    str: ["", "\0", "a", "a\0", "a\1", "ab", "é", "\U0010ffff"],
    bytes: [b"", b"\0", b"\0\1", b"\0\xc1", b"\xc1", b"\xff", b"\xff\xff"],
    int: [-(2**63), -256, -255, -1, 0, 1, 193, 255, 256, 2**63 - 1],
    bool: [False, True],
    UserId: [UUID(int=number) for number in (0, 1, 0xC1, 256, 2**64, 2**127, 2**128 - 1)],
    date: [date.min, date(1, 9, 13), date(1969, 12, 31), date(1970, 1, 1), date(2030, 6, 1), date.max],
    datetime: [
        datetime.min.replace(tzinfo=UTC),
        datetime(1969, 12, 31, 23, 59, 59, 999_999, UTC),
        NOON,
        NOON + timedelta(microseconds=1),
        NOON.astimezone(timezone(timedelta(hours=-11))),
        NOON.replace(tzinfo=timezone(timedelta(hours=5, minutes=30))),
        AMBIGUOUS,
        AMBIGUOUS.replace(fold=1),
        datetime.max.replace(tzinfo=UTC),
    ],
    State: list(State),
    Rank: list(Rank),
    Mixed: list(get_args(Mixed)),
}


def to_sql(value: Any) -> Any:
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat(timespec="microseconds")
    if isinstance(value, (date, UUID)):
        return str(value)
    return value.value if isinstance(value, enum.Enum) else value


def columns_of(key: Any) -> tuple[Any, ...]:
    return tuple(map(to_sql, key if isinstance(key, tuple) else (key,)))


class Model:
    def __init__(self, database: sqlite3.Connection, width: int) -> None:
        self._database = database
        self._columns = [f"k{number}" for number in range(width)]
        self._key = ", ".join(self._columns)
        database.execute(f"CREATE TABLE t ({self._key}, value, PRIMARY KEY ({self._key}))")

    def put(self, key: Any, value: int) -> None:
        self._database.execute(f"REPLACE INTO t VALUES ({'?, ' * len(self._columns)}?)", (*columns_of(key), value))

    def delete(self, start: Any, stop: Any, prefix: Any) -> None:
        where, parameters = self._where({">=": start, "<": stop, "=": prefix})
        self._database.execute(f"DELETE FROM t WHERE {where}", parameters)

    def select(self, start: Any, stop: Any, prefix: Any, reverse: bool, after: Any = None) -> list[tuple[Any, ...]]:
        follows = "< " if reverse else ">"
        where, parameters = self._where({">=": start, "<": stop, "=": prefix, follows: after})
        order = ", ".join(f"{column} {'DESC' if reverse else 'ASC'}" for column in self._columns)
        return self._database.execute(f"SELECT * FROM t WHERE {where} ORDER BY {order}", parameters).fetchall()

    def _where(self, comparisons: dict[str, Any]) -> tuple[str, list[Any]]:
        terms, parameters = ["1"], []
        for operator, key in comparisons.items():
            if key is not None:
                values = columns_of(key)
                left, right = ["0", *self._columns[: len(values)]], ["0", *"?" * len(values)]  # a tuple can be empty
                terms.append(f"({', '.join(left)}) {operator} ({', '.join(right)})")
                parameters += values
        return " AND ".join(terms), parameters


def shortened(keys: list[Any], lengths: list[int]) -> list[Any]:
    return [key[:length] if isinstance(key, tuple) else key for key, length in zip(keys, lengths)]


def store_with(key_type: Any, base: Any, **keywords: Any) -> Any:
    """A range is passed as whole keys for its start, stop and prefix, and the lengths to shorten them to."""
    Keys = list[key_type | None]

    class Store(base, **keywords):
        rows: Table[key_type, list[int]]

        def __init__(self) -> None:
            self.rows = Table()

        @command
        def put(self, keys: list[key_type], value: int, fails: bool) -> None:
            for key in keys:
                self.rows[key] = [value]
            if fails:
                raise Refused("failed")

        @command
        def delete(self, keys: Keys, lengths: list[int], reverse: bool, fails: bool) -> None:
            start, stop, prefix = shortened(keys, lengths)
            for key in self.rows.scan_keys(start, stop, prefix=prefix, reverse=reverse):
                del self.rows[key]
            if fails:
                raise Refused("failed")

        @command
        def page(
            self, keys: Keys, lengths: list[int], reverse: bool, after: key_type | None, limit: int
        ) -> list[tuple[key_type, list[int]]]:
            start, stop, prefix = shortened(keys, lengths)
            return list(islice(self.rows.scan(start, stop, prefix=prefix, reverse=reverse, after=after), limit))

        @query
        def size(self) -> int:
            return len(self.rows)

    return Store


@pytest.fixture
def database() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


async def compare_with_sqlite(kind: str, key_type: Any, draw: random.Random, database: sqlite3.Connection) -> None:
    is_tuple = get_origin(key_type) is tuple
    item_types = get_args(key_type) if is_tuple else (key_type,)
    model = Model(database, len(item_types))
    if kind == "datastore":
        store = store_with(key_type, Datastore)
        nodes: Any = Pair(store)
    else:
        store = store_with(key_type, Replicated, atomic=kind == "atomic")
        nodes = Replica(store, format=SHORT_BOUND_FORMAT)

    def some_key() -> Any:
        items = tuple(draw.choice(VALUES[one]) for one in item_types)
        return items if is_tuple else items[0]

    def call(method: Any, *arguments: Any, fails: bool) -> bool:
        """Returns whether the changes are kept."""
        if fails:
            with pytest.raises(Refused, match="failed"):
                nodes.call(method, *arguments, True)
        else:
            nodes.call(method, *arguments, False)
        return not fails or kind == "deterministic"

    for step in range(25):
        keys = [draw.choice([None, some_key()]) for _ in range(3)]
        keys[2] = keys[2] if is_tuple else None
        lengths = [draw.randint(0, len(item_types)) for _ in keys]
        start, stop, prefix = shortened(keys, lengths)
        reverse = draw.random() < 0.5

        added = [some_key() for _ in range(draw.randrange(12))]
        if call(store.put, added, step, fails=draw.random() < 0.2):
            for key in added:
                model.put(key, step)
        if draw.random() < 0.15:
            await nodes.restart(store)

        table, after = nodes.state.rows, some_key()
        expected = model.select(start, stop, prefix, reverse)
        following = table.scan_keys(start, stop, prefix=prefix, reverse=reverse, after=after)
        assert list(map(columns_of, following)) == [
            row[:-1] for row in model.select(start, stop, prefix, reverse, after)
        ]
        assert table.count(start, stop, prefix=prefix) == len(expected)
        assert table.count() == len(table) == len(model.select(None, None, None, False))

        rows: list[Any] = []
        while page := nodes.call(
            store.page, keys, lengths, reverse, rows[-1][0] if rows else None, draw.randint(1, 20)
        ):
            rows += page
            assert len(rows) <= len(expected)
        assert [(*columns_of(key), value) for key, (value,) in rows] == expected

        if draw.random() < 0.2 and call(store.delete, keys, lengths, reverse, fails=draw.random() < 0.5):
            model.delete(start, stop, prefix)

    if kind == "datastore":
        await nodes.assert_equal()


KINDS = ["deterministic", "atomic", "datastore"]


@pytest.mark.parametrize("key_type", VALUES, ids=lambda one: one.__name__)
@pytest.mark.parametrize("seed", range(1))
async def test_a_table_matches_sqlite_for_each_type_of_key(
    seed: int, key_type: Any, database: sqlite3.Connection
) -> None:
    draw = random.Random(f"{seed} {key_type}")
    await compare_with_sqlite(draw.choice(KINDS), key_type, draw, database)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(6))
async def test_a_table_matches_sqlite_for_tuples(seed: int, kind: str, database: sqlite3.Connection) -> None:
    draw = random.Random(f"{seed} {kind}")
    item_types = draw.choices(list(VALUES), k=draw.randint(1, 4))
    await compare_with_sqlite(kind, tuple[tuple(item_types)], draw, database)
