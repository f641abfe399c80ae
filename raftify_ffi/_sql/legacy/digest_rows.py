"""Reads one slice of a database for its digest: the schema, then the rows of each table in key order.

Only content counts, not the page layout. Indexes, virtual tables, virtual columns and the index segments of full-text
tables are derived from that content, and are left out. Changing what is hashed requires a new `_DIGEST_VERSION` in
`node_store.py`.
"""

import re
import sqlite3
from collections.abc import Iterator, Sequence
from operator import methodcaller
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from ..._apply.digest_slice import DigestSlice, short_hash
from ..format import OWN_TABLE
from ..syntax import ROW_ID_NAMES
from ..tokens import quoted

#: A slice ends after this many bytes, with a fixed cost added for each row. That limits it to 2,000 rows.
_SLICE_BYTES: Final = 2_048_000
_ROW_OVERHEAD_BYTES: Final = 1024
#: Larger rows are kept as a hash. Larger keys are not put in a cursor.
_MAX_KEPT_BYTES: Final = 1024
_MAX_SHOWN_CHARS: Final = 200
#: The cost of inspecting a table.
_TABLE_OVERHEAD_BYTES: Final = 20_000
_FULL_TEXT_MODULE: Final = re.compile(r"\busing\W+fts([345])\b", re.IGNORECASE)
#: The shadow tables whose content depends on when SQLite flushed a full-text index.
_FTS5_INDEX_SUFFIXES: Final = ("_data", "_idx")
_FTS4_INDEX_SUFFIXES: Final = ("_segments", "_segdir", "_stat")
#: The value of `hidden` in `PRAGMA table_xinfo` for a generated column that is not stored.
_VIRTUAL_COLUMN: Final = 2

Key = Sequence[Any]


class Position(NamedTuple):
    """Where a slice starts."""

    #: The hash of a table's name, which has a fixed size. Tables are read in this order, after the schema at `b""`.
    table: bytes = b""
    #: The key of an earlier row, and the number of rows after it that have been read too.
    after: list[Any] | None = None
    skip: int = 0
    #: The last key that the table had when the pass reached it. The pass moves on from there, even if the table grows.
    end: list[Any] | None = None


class _KeyColumn(NamedTuple):
    name: str
    collation: str = "BINARY"
    descending: bool = False


def _placeholder(value: Any) -> str:
    # Text is read as Latin-1 and bound as bytes, because it need not be valid UTF-8. `+` removes the affinity.
    return "+CAST(? AS TEXT)" if isinstance(value, str) else "?"


def _bound(values: Key) -> list[Any]:
    return [value.encode("latin-1") if isinstance(value, str) else value for value in values]


def _shown(value: Any) -> str:
    if isinstance(value, str):
        return repr(value[:_MAX_SHOWN_CHARS].encode("latin-1").decode("utf-8", "replace"))
    return f"x'{value[:_MAX_SHOWN_CHARS].hex()}'" if isinstance(value, bytes) else repr(value)


def _fits_cursor(key: Key) -> bool:
    return bool(key) and len(msgpack.encode(key)) <= _MAX_KEPT_BYTES


class _Table:
    """Reads the rows of a table in key order. Each row starts with its key."""

    def __init__(self, db: sqlite3.Connection, name: str) -> None:
        self._db, self._name = db, name
        self.label = f"table {name}"
        self._filter = "1"
        if name == "sqlite_master":
            self.label, self.key = "schema", [_KeyColumn("type"), _KeyColumn("name")]
            self._columns = ["tbl_name", "sql"]
            self._filter = f"tbl_name != '{OWN_TABLE}' AND name NOT GLOB 'sqlite_stat[2-9]'"
            return
        db.text_factory = str
        columns = db.execute(f"PRAGMA table_xinfo({quoted(name)})").fetchall()
        self._columns = [column[1] for column in columns if column[6] != _VIRTUAL_COLUMN]
        # If columns hide every name of the rowid, there is no key, and rows are counted instead.
        taken = {column[1].lower() for column in columns}
        self.key = [_KeyColumn(alias) for alias in ROW_ID_NAMES if alias not in taken][:1]
        for _, index, _, origin, *_ in db.execute(f"PRAGMA index_list({quoted(name)})").fetchall():
            indexed = db.execute(f"PRAGMA index_xinfo({quoted(index)})").fetchall() if origin == "pk" else []
            if indexed and all(column[1] >= 0 for column in indexed):  # WITHOUT ROWID
                self.key = [_KeyColumn(column[2], column[4], bool(column[3])) for column in indexed if column[5]]

    def row_label(self, key: Key) -> str:
        return ", ".join([self.label, *(f"{column.name} {_shown(value)}" for column, value in zip(self.key, key))])

    def _select(self, columns: Sequence[str], prefix: Key = (), backwards: bool = False) -> sqlite3.Cursor:
        """Selects the rows whose key equals `prefix` up to its last value, and comes after that value."""
        terms = [f"{quoted(column.name)} COLLATE {quoted(column.collation)}" for column in self.key]
        conditions = [self._filter]
        for number, value in enumerate(prefix):
            operator = "=" if number < len(prefix) - 1 else "<" if self.key[number].descending else ">"
            conditions.append(f"{terms[number]} {operator} {_placeholder(value)}")
        order = [f"{term} {'ASC' if one.descending == backwards else 'DESC'}" for term, one in zip(terms, self.key)]
        selected = ", ".join(map(quoted, [*(column.name for column in self.key), *columns]))
        sql = f"SELECT {selected} FROM {quoted(self._name)} NOT INDEXED"
        if order:
            order = order[max(len(prefix) - 1, 0) :]
            sql += f" WHERE {' AND '.join(conditions)} ORDER BY {', '.join(order)}"
        self._db.text_factory = methodcaller("decode", "latin-1")
        return self._db.execute(sql, _bound(prefix))

    def rows(self, after: Key | None) -> Iterator[tuple[Any, ...]]:
        if after is None or len(after) != len(self.key):  # a command may have replaced the table
            yield from self._select(self._columns)
            return
        # One index seek per key column. A row value comparison could not mix ascending and descending columns.
        for length in range(len(after), 0, -1):
            yield from self._select(self._columns, after[:length])

    def last_key(self) -> list[Any] | None:
        row = self._select((), backwards=True).fetchone() if self.key else None
        return list(row) if row is not None and _fits_cursor(row) else None

    def is_after(self, key: Key, other: Key) -> bool:
        for column, one, two in zip(self.key, key, other):
            left, right = f"{_placeholder(one)} COLLATE {quoted(column.collation)}", _placeholder(two)
            sql = f"SELECT {left} = {right}, {left} > {right}"
            is_equal, is_greater = self._db.execute(sql, _bound([one, two, one, two])).fetchone()
            if not is_equal:
                return bool(is_greater) != column.descending
        return False


def _table_names(db: sqlite3.Connection) -> list[tuple[bytes, str]]:
    """Returns the tables to compare in order, each with the hash of its name."""
    tables = db.execute("SELECT name, rootpage, sql FROM sqlite_master WHERE type = 'table'").fetchall()
    # The other statistics tables depend on how SQLite was compiled.
    skipped = {OWN_TABLE, "sqlite_stat2", "sqlite_stat3", "sqlite_stat4"}
    for name, root_page, sql in tables:
        if not root_page:
            skipped.add(name)
            if module := _FULL_TEXT_MODULE.search(sql):
                suffixes = _FTS5_INDEX_SUFFIXES if module[1] == "5" else _FTS4_INDEX_SUFFIXES
                skipped.update(name + suffix for suffix in suffixes)
    names = sorted((short_hash(name.encode()), name) for name, _, _ in tables if name not in skipped)
    return [(b"", "sqlite_master"), *names]


def read_slice(db: sqlite3.Connection, start: Position, hashed: DigestSlice) -> tuple[Position | None, float]:
    """Adds the rows from `start` on to a slice. Returns where the next slice starts, if anywhere, and the progress."""
    room, encode = _SLICE_BYTES, msgpack.Encoder().encode
    if start == Position():
        for pragma in ("user_version", "application_id"):
            label = f"PRAGMA {pragma}"
            hashed.entries(label).extend((str, label, encode(db.execute(label).fetchone())))
    tables = _table_names(db)
    for number, (table_hash, name) in enumerate(tables):
        if table_hash < start.table:
            continue
        if room <= 0:
            return Position(table_hash), number / len(tables)
        table = _Table(db, name)
        entries, key_length = hashed.entries(table.label), len(table.key)
        _, after, skip, end = start if table_hash == start.table else Position()
        if after is None and not skip:
            end = table.last_key()
        room -= _TABLE_OVERHEAD_BYTES
        keys, row_label = [], table.row_label
        for count, row in enumerate(table.rows(after)):
            if count < skip:
                continue
            data = encode(row)
            room -= len(data) + _ROW_OVERHEAD_BYTES
            keys.append(key := row[:key_length])
            entries.extend((row_label, key, data if len(data) <= _MAX_KEPT_BYTES else encode(short_hash(data))))
            if room <= 0:
                break
        else:
            continue
        if end is not None and table.is_after(keys[-1], end):
            following = tables[number + 1 :]
            return (Position(following[0][0]) if following else None), (number + 1) / len(tables)
        unusable = next((count for count, key in enumerate(reversed(keys)) if _fits_cursor(key)), None)
        after, skip = (after, skip + len(keys)) if unusable is None else (list(keys[-1 - unusable]), unusable)
        return Position(table_hash, after, skip, end), (number + _fraction(after, end)) / len(tables)
    return None, 1.0


def _fraction(key: Key | None, end: Key | None) -> float:
    """Estimates how much of a table with integer keys comes before a key."""
    if key and end and type(key[0]) is type(end[0]) is int and 0 < key[0] <= end[0]:
        return float(key[0] / end[0])
    return 0.0
