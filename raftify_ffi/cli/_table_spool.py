"""`Spool`: keeps the checked rows of an import, and compares their keys and unique values.

They may not fit into memory, so they are in a temporary SQLite database, which has no name on disk.
"""

import sqlite3
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import repeat
from typing import Final, NamedTuple

from msgspec import msgpack

from .._datastore.admin.repairs import Claim
from ._exit import CliError
from ._table_rows import ALARMS

_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    PRAGMA temp_store = FILE;
    CREATE TABLE batches (first INTEGER PRIMARY KEY, name TEXT, data BLOB);
    CREATE TABLE keys (name TEXT, key BLOB, number INTEGER);
    CREATE TABLE claims (name TEXT, number INTEGER, fields TEXT, value BLOB, is_new INTEGER, holder BLOB);
    CREATE TABLE sharing (number INTEGER PRIMARY KEY);
"""
#: Joins each new unique value that a stored row has with the position of that row's key in the file.
_HOLDERS: Final = """
    SELECT claims.name, fields, claims.number, holder, keys.number
    FROM claims LEFT JOIN keys ON keys.name = claims.name AND key = holder WHERE holder IS NOT NULL
"""


class Batch(NamedTuple):
    """Consecutive rows of one table."""

    name: str
    #: The position of each row in the file.
    numbers: list[int]
    rows: list[tuple[bytes, bytes]]
    #: Whether a stored row keeps the fields that its new row lacks.
    merges: bool = False

    def first(self, count: int) -> Batch:
        return self._replace(numbers=self.numbers[:count], rows=self.rows[:count])

    def after(self, number: int) -> Batch:
        """Returns the rows after a position."""
        start = bisect_right(self.numbers, number)
        return self._replace(numbers=self.numbers[start:], rows=self.rows[start:])


class RepeatedKey(NamedTuple):
    name: str
    key: bytes
    first: int
    second: int
    #: The number of rows in the whole file that repeat a key.
    total: int


class Conflict(NamedTuple):
    """A row that would have the unique value of another one."""

    name: str
    fields: str
    number: int
    #: The position of the other row, or its key if it is not in the file.
    other: int | bytes
    #: The number of rows with this conflict.
    rows: int


class Spool:
    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.executescript(_SCHEMA)

    def add_keys(self, batch: Batch) -> None:
        keys = zip(repeat(batch.name), [key for key, _ in batch.rows], batch.numbers)
        self._database.executemany("INSERT INTO keys VALUES (?, ?, ?)", keys)

    def add_claims(self, batch: Batch, claims: Iterable[Claim]) -> None:
        rows = [(batch.name, batch.numbers[claim.position], *claim[1:]) for claim in claims]
        self._database.executemany("INSERT INTO claims VALUES (?, ?, ?, ?, ?, ?)", rows)

    def add_rows(self, batch: Batch) -> None:
        self._database.execute(
            "INSERT INTO batches VALUES (?, ?, ?)", [batch.numbers[0], batch.name, msgpack.encode(batch)]
        )

    def batches(self, *, of_alarms: bool) -> Iterator[Batch]:
        """Yields them in the order of the file."""
        query = "SELECT data FROM batches WHERE (name = ?) = ? ORDER BY first"
        for (data,) in self._database.execute(query, [ALARMS, of_alarms]):
            yield msgpack.decode(data, type=Batch)

    def repeated_key(self) -> RepeatedKey | None:
        """Returns the first one. It must be called once all keys have been added."""
        database = self._database
        database.execute("CREATE INDEX ordered_keys ON keys (name, key, number)")
        name, key, _, total = database.execute(
            """
            SELECT name, key, min(first), sum(repeats) FROM (
                SELECT name, key, min(number) AS first, count(*) - 1 AS repeats FROM keys GROUP BY name, key HAVING repeats
            )
            """
        ).fetchone()
        if total is None:
            return None
        query = "SELECT number FROM keys WHERE name = ? AND key = ? ORDER BY number LIMIT 2"
        (first,), (second,) = database.execute(query, [name, key])
        return RepeatedKey(name, key, first, second, total)

    def conflicts(self, skipped: int) -> Iterator[Conflict]:
        """Yields what would break `Unique` once all rows after the position `skipped` are stored.

        Afterwards `sharing` has these rows, and each row that takes a value from a row which the import replaces.
        """
        database = self._database
        for name, fields, number, holder, holder_number in database.execute(_HOLDERS):
            database.execute("INSERT OR IGNORE INTO sharing VALUES (?)", [number])
            if holder_number is None or holder_number <= skipped:
                yield Conflict(name, fields, number, holder_number or holder, 1)

        database.execute("CREATE INDEX ordered_claims ON claims (name, fields, value, is_new, number)")
        for name, fields, value, first, last, count in database.execute(
            """
            SELECT name, fields, value, min(number), max(number), count(*) FROM claims
            GROUP BY name, fields, value HAVING count(*) > 1 AND max(is_new)
            """
        ):
            same = "SELECT number FROM claims WHERE name = ? AND fields = ? AND value = ?"
            database.execute(f"INSERT OR IGNORE INTO sharing {same}", [name, fields, value])
            yield Conflict(name, fields, last, first, count - 1)

    def sharing(self, batch: Batch) -> list[bytes]:
        """Returns the keys of the rows that may have the unique value of another row when they are written."""
        query = "SELECT number FROM sharing WHERE number BETWEEN ? AND ?"
        numbers = {number for (number,) in self._database.execute(query, [batch.numbers[0], batch.numbers[-1]])}
        return [key for number, (key, _) in zip(batch.numbers, batch.rows) if number in numbers] if numbers else []


@contextmanager
def new_spool(name: str) -> Iterator[Spool]:
    """`name` is that of the input."""
    try:
        with closing(sqlite3.connect("")) as database:
            yield Spool(database)
    except sqlite3.OperationalError as error:
        raise CliError(
            f"cannot keep a temporary copy of {name}: {error}; nothing was imported. Set TMPDIR to a directory with "
            "more free space"
        ) from error
