"""Describes a database as the statements that recreate it, in the form of `sqlite3 .dump`.

Indexes and triggers come after the rows, so no trigger fires. A virtual table is written straight into the schema, and
its data is copied with the ordinary tables that store it.
"""

import math
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from .format import OWN_TABLE
from .syntax import ROW_ID_NAMES
from .tokens import quoted, tokens_of

Query = Callable[[str], Sequence[tuple[Any, ...]]]

#: Characters that a terminal would interpret, or that an editor or the `sqlite3` shell would not preserve.
_CONTROL_CHARACTERS: Final = re.compile(r"[\0-\x08\x0b-\x1f\x7f-\x9f\udc80-\udcff]")
#: SQLite's text can have bytes that are not UTF-8. Surrogates stand for them, as with `errors="surrogateescape"`.
_INVALID_BYTES: Final = re.compile(r"[\udc80-\udcff]")


class TableRows(NamedTuple):
    """Stands for the rows of a table. All names are quoted."""

    name: str
    #: The columns, without generated ones.
    columns: list[str]
    #: The primary key of a table without rowids. Otherwise a name of the rowid, unless columns hide all of them.
    key: list[str]
    #: Whether the rowid is separate from the columns.
    has_hidden_key: bool
    #: For a table without rowids, the collations under which the key is unique. They may differ from the columns' own.
    collations: Sequence[str] = ()


def bytes_of(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def is_invalid_text(value: object) -> bool:
    """Returns whether a value is text that is not UTF-8. The cluster takes such text only as a blob with a cast."""
    return isinstance(value, str) and not value.isascii() and _INVALID_BYTES.search(value) is not None


def with_valid_strings(sql: str) -> str:
    """Replaces each string that is not UTF-8 with an expression for the same bytes, and such bytes in comments with `?`.
    Line numbers do not change."""
    if not is_invalid_text(sql):
        return sql
    parts: list[str] = []
    end = 0
    for token in tokens_of(sql):
        text = token[0]
        if text[0] == "'" and text.count("'") % 2 == 0 and is_invalid_text(text):
            value = text[1:-1].replace("''", "'")
            text = f"({literal(value)})" + "\n" * text.count("\n")
        parts += _INVALID_BYTES.sub("?", sql[end : token.start()]), text
        end = token.end()
    return "".join(parts) + _INVALID_BYTES.sub("?", sql[end:])


def literal(value: object) -> str:
    """Returns the SQL for a value."""
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return f"X'{value.hex()}'"
    if isinstance(value, str):
        if _CONTROL_CHARACTERS.search(value):
            return f"CAST(X'{bytes_of(value).hex()}' AS TEXT)"
        return "'" + value.replace("'", "''") + "'"
    if isinstance(value, float) and math.isinf(value):
        return "9e999" if value > 0 else "-9e999"
    if isinstance(value, float) and len(repr(value)) > 15:
        return f"{value:.18e}"  # SQLite does not always round the shortest form correctly
    return repr(value)


def schema_of(query: Query) -> list[tuple[str, str, str, str]]:
    """Returns the type, name, table and SQL of each object, in the order of creation."""
    found = query("SELECT type, name, tbl_name, sql FROM sqlite_master WHERE sql NOT NULL ORDER BY rowid")
    return [(kind, name, table, sql) for kind, name, table, sql in found if table != OWN_TABLE]


def terminated(sql: str) -> str:
    """Appends a semicolon, on a new line if a comment could swallow it."""
    return sql + ("\n;" if "--" in sql.rpartition("\n")[2] else ";")


def dump_steps(query: Query) -> Iterator[str | TableRows]:
    """Yields the steps that recreate a database. They must run with foreign keys off."""
    schema = schema_of(query)
    tables = {name: sql for kind, name, _, sql in schema if kind == "table"}
    virtual = [name for name, sql in tables.items() if sql.startswith("CREATE VIRTUAL TABLE")]
    for name, sql in tables.items():
        if name not in virtual and not name.startswith("sqlite_"):
            yield terminated(sql)
            yield _rows_of(query, name)
    if virtual:
        yield "PRAGMA writable_schema=ON;"
        for name in virtual:
            texts = ["'" + text.replace("'", "''") + "'" for text in (name, tables[name])]
            yield (
                "INSERT INTO sqlite_master(type,name,tbl_name,rootpage,sql)"
                f"VALUES('table',{texts[0]},{texts[0]},0,{texts[1]});"
            )
        yield "PRAGMA writable_schema=OFF;"
    if "sqlite_sequence" in tables and query("SELECT 1 FROM sqlite_sequence LIMIT 1"):
        yield "DELETE FROM sqlite_sequence;"
        yield _rows_of(query, "sqlite_sequence")
    yield from (terminated(sql) for kind, _, _, sql in schema if kind != "table")
    if "sqlite_stat1" in tables:
        yield "ANALYZE sqlite_master;"
        yield _rows_of(query, "sqlite_stat1")
    for name in ("application_id", "user_version"):
        if value := query(f"PRAGMA {name}")[0][0]:
            yield f"PRAGMA {name}={value};"


def _rows_of(query: Query, table: str) -> TableRows:
    described = query(f"PRAGMA table_xinfo({quoted(table)})")
    columns = [quoted(name) for _, name, _, _, _, _, hidden in described if not hidden]
    primary = [quoted(row[1]) for row in sorted(described, key=lambda row: row[5]) if row[5]]
    indexes = [row[1] for row in query(f"PRAGMA index_list({quoted(table)})") if row[3] == "pk"]
    if primary and not indexes:  # an INTEGER PRIMARY KEY
        return TableRows(quoted(table), columns, primary, False)
    indexed = query(f"PRAGMA index_xinfo({quoted(indexes[0])})") if indexes else ()
    if indexed and all(row[1] != -1 for row in indexed):  # WITHOUT ROWID
        parts = [(quoted(name), quoted(collation)) for _, _, name, _, collation, is_key in indexed if is_key]
        return TableRows(quoted(table), columns, [name for name, _ in parts], False, [one for _, one in parts])
    key = [name for name in ROW_ID_NAMES if all(name != row[1].lower() for row in described)][:1]
    return TableRows(quoted(table), columns, key, bool(key))
