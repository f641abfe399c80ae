"""Classifies a statement from its text, without the database."""

import enum
import re
import sqlite3
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple

from .._errors import Refused
from .errors import refusal_of
from .tokens import QUOTES, tokens_of, words_of

#: Longer statements contain their data, and rarely repeat.
_MAX_CACHED_SQL_LENGTH: Final = 4096

DML_VERBS: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE")
#: The first keywords of SQLite's transaction control statements.
CONTROL_VERBS: Final = ("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE")
#: The pragmas that are stored in the database, and the pragmas that last until the transaction ends.
STORED_PRAGMAS: Final = ("application_id", "user_version")
SETTING_PRAGMAS: Final = ("defer_foreign_keys", "legacy_alter_table", "recursive_triggers")
#: The names of the rowid. A column can hide each of them.
ROW_ID_NAMES: Final = ("rowid", "_rowid_", "oid")

# The statements of a dump that need special treatment.
_OWN_TABLE_IN_DUMP: Final = re.compile(
    r'CREATE TABLE _raftify \(id INTEGER PRIMARY KEY, applied |INSERT INTO "?_raftify"? VALUES\(0,'
)
_SEQUENCES_IN_DUMP: Final = re.compile(r"CREATE TABLE IF NOT EXISTS sqlite_sequence\(name,seq\);?\Z")
VIRTUAL_TABLE_IN_DUMP: Final = re.compile(
    r"INSERT INTO sqlite_(?:master|schema)\(type,name,tbl_name,rootpage,sql\)\s*"
    r"VALUES\('table','((?:[^']|'')*)','\1',0,'(CREATE VIRTUAL TABLE (?:[^']|'')*)'\);?\Z"
)


class Kind(enum.Enum):
    """What a statement does."""

    READ = enum.auto()
    #: `INSERT`, `REPLACE`, `UPDATE` or `DELETE`.
    WRITE = enum.auto()
    #: DDL, `ANALYZE`, and anything unknown.
    SCHEMA = enum.auto()
    BEGIN = enum.auto()
    COMMIT = enum.auto()
    ROLLBACK = enum.auto()
    #: `SAVEPOINT`, `RELEASE` or `ROLLBACK TO`.
    SAVEPOINT = enum.auto()
    #: Sets `PRAGMA foreign_keys`.
    FOREIGN_KEYS = enum.auto()
    #: Sets one of `SETTING_PRAGMAS`.
    SETTING = enum.auto()
    #: Part of a dump: it has no effect, or it creates a table by writing to the schema.
    SKIPPED = enum.auto()
    RAW_SCHEMA = enum.auto()


class Syntax(NamedTuple):
    kind: Kind
    #: The main keyword, in upper case.
    verb: str = ""
    #: The value that `FOREIGN_KEYS` sets.
    enabled: bool = True


class Control(NamedTuple):
    """A valid transaction control statement."""

    kind: Kind
    #: The name in a savepoint statement, without its quotes.
    savepoint: str = ""
    #: Whether it is a `BEGIN` that takes the write lock.
    is_immediate: bool = False


def _parse_control(sql: str) -> Control:
    found: list[Control] = []

    def authorize(_: int, operation: str | None, savepoint: str | None, *__: object) -> int:
        if savepoint is not None:
            found.append(Control(Kind.SAVEPOINT, savepoint))
        elif operation == "BEGIN":
            found.append(Control(Kind.BEGIN, "", not {"IMMEDIATE", "EXCLUSIVE"}.isdisjoint(islice(words_of(sql), 2))))
        else:
            found.append(Control(Kind.COMMIT if operation == "COMMIT" else Kind.ROLLBACK))
        return sqlite3.SQLITE_IGNORE

    # `sqlite3` may reject a byte order mark or a second semicolon after the statement.
    (last,) = deque(tokens_of(sql), maxlen=1)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.set_authorizer(authorize)
        try:
            db.execute(sql[next(tokens_of(sql)).start() : last.end()])
        except (sqlite3.Error, ValueError) as error:
            raise refusal_of(error, committed=False) from None
    return found[0]


_parse_control_cached: Final = lru_cache(maxsize=256)(_parse_control)


def parse_control(sql: str) -> Control:
    """Parses a statement whose verb is one of `CONTROL_VERBS`. Raises `Refused` if it is invalid.

    SQLite does the parsing, on an empty database in memory, so every spelling means here what it means on the nodes.
    """
    return _parse_control_cached(sql) if len(sql) <= _MAX_CACHED_SQL_LENGTH else _parse_control(sql)


def classify_by_keywords(sql: str) -> Syntax:
    """Like `classify`, but knows only the plain forms of `BEGIN`, `COMMIT` and `ROLLBACK`.

    The statement engine replays old logs with this function, so its results must not change.
    """
    if _OWN_TABLE_IN_DUMP.match(sql):
        return Syntax(Kind.SKIPPED)
    if _SEQUENCES_IN_DUMP.match(sql) or VIRTUAL_TABLE_IN_DUMP.match(sql):
        return Syntax(Kind.RAW_SCHEMA)
    words = words_of(sql)
    verb = next(words, "")
    if verb == "WITH":
        verb = _verb_after_with(words)
    if verb in DML_VERBS:
        return Syntax(Kind.WRITE, verb)
    if verb in ("SELECT", "VALUES", "EXPLAIN", ""):
        return Syntax(Kind.READ, verb)
    if verb == "PRAGMA":
        return _classify_pragma(*parse_pragma(words))
    rest = list(islice(words, 7))
    if verb in ("SAVEPOINT", "RELEASE") or (verb == "ROLLBACK" and "TO" in rest):
        return Syntax(Kind.SAVEPOINT, verb)
    kinds = {"BEGIN": Kind.BEGIN, "COMMIT": Kind.COMMIT, "END": Kind.COMMIT, "ROLLBACK": Kind.ROLLBACK}
    if verb in kinds and {"DEFERRED", "IMMEDIATE", "EXCLUSIVE", "TRANSACTION"}.issuperset(rest):
        return Syntax(kinds[verb], verb)
    return Syntax(Kind.SCHEMA, verb)


def _verb_after_with(words: Iterator[str]) -> str:
    """Returns the first word after the last common table expression."""
    depth, after_group = 0, False
    for word in words:
        if after_group and word not in ("AS", ","):
            return word
        depth += (word == "(") - (word == ")")
        after_group = word == ")" and not depth
    return ""


def parse_pragma(words: Iterator[str]) -> tuple[str, list[str]]:
    """Returns a pragma's name and the first words after it, in lower case, given the words after `PRAGMA`."""
    head = [word.strip(QUOTES).lower() for word in islice(words, 7)]
    name, *rest = (head[2:] if head[1:2] == ["."] else head) or [""]
    return name, rest


def _classify_pragma(name: str, rest: list[str]) -> Syntax:
    if len(rest) > 1:
        if name == "foreign_keys" and rest[2:] in ([], [")"]):
            enabled = rest[1] in ("on", "yes", "true") or (rest[1].isdecimal() and bool(rest[1].strip("0")))
            return Syntax(Kind.FOREIGN_KEYS, "PRAGMA", enabled)
        if name == "writable_schema":
            return Syntax(Kind.SKIPPED, "PRAGMA")
        if name in SETTING_PRAGMAS:
            return Syntax(Kind.SETTING, "PRAGMA")
        if name in STORED_PRAGMAS:
            return Syntax(Kind.SCHEMA, "PRAGMA")
    return Syntax(Kind.READ, "PRAGMA")


def _classify(sql: str) -> Syntax:
    syntax = classify_by_keywords(sql)
    if syntax.verb not in CONTROL_VERBS or syntax.kind is Kind.SAVEPOINT:
        return syntax
    try:
        return Syntax(parse_control(sql).kind, syntax.verb)
    except Refused:
        return Syntax(Kind.SCHEMA, syntax.verb)


_classify_cached: Final = lru_cache(maxsize=1024)(_classify)


def classify(sql: str) -> Syntax:
    """Returns what a statement does."""
    return _classify_cached(sql) if len(sql) <= _MAX_CACHED_SQL_LENGTH else _classify(sql)


def is_write(sql: str) -> bool:
    """Returns whether a statement needs the write lock. Other statements can run as queries."""
    return classify(sql).kind is not Kind.READ


def is_leader_only(sql: str) -> bool:
    """Returns whether a statement is a read that a command may contain, but a log entry may not. Bytecode has memory
    addresses, an explained pragma takes effect anyway, and two pragmas describe one node's file."""
    verb = classify(sql).verb
    words = list(islice(words_of(sql), 5)) if verb in ("EXPLAIN", "PRAGMA") else []
    if verb == "PRAGMA":
        return len(words) in (2, 4) and words[-1].strip(QUOTES) in ("PAGE_SIZE", "DATA_VERSION")
    return verb == "EXPLAIN" and ("QUERY" not in words[1:2] or "PRAGMA" in words[:4])
