"""Runs the statements of a write in the open transaction. The leader and the followers use the same code.

What a node has cached differs between nodes, so it must not affect `changes()` or `last_insert_rowid()`. Within a
write, only plain reads may depend on it. `EXPLAIN` of DML is not one, because it sets `changes()` to 0.
"""

import re
import sqlite3
import zlib
from collections import OrderedDict
from collections.abc import Container
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any, Final

from msgspec import msgpack

from ..._apply.faults import is_node_fault
from ..._errors import Refused
from ..flags import BATCH_FLAG, OLD_BATCH_FLAG, PREVENTS_BATCHING, SINGLE_CALLER_FLAG
from ..format import MAX_ROW_ID, OWN_TABLE
from ..syntax import ROW_ID_NAMES, VIRTUAL_TABLE_IN_DUMP, Kind, Syntax, classify, classify_by_keywords, is_leader_only
from ..tokens import quoted, words_of
from .budget import EncodedRows
from .commit_check import CHECK_SCHEMA
from .file import DatabaseFile
from .functions import Functions
from .older_sqlite import AddColumn
from .plans import plan_of
from .rules import MODULES, NO_OWN_TABLE, SHADOW_SUFFIXES, Effects, WriteRules
from .sql_text import selects_from, with_numbered_parameters

MAX_RESULT_BYTES: Final = 16 << 20
#: Less than the size of the statement cache, so that a statement known here is still prepared.
_MAX_KNOWN_STATEMENTS: Final = 200
#: A row id that SQLite chose at random is almost certainly larger.
_LARGE_ROW_ID: Final = 1 << 40
#: Makes a unique prefix that no version of `sqlite3` mistakes for the first word. A tab ends it.
_BITS_AS_WHITESPACE: Final = str.maketrans("01", " \n")
#: Matches a single-row insert without a conflict clause, and captures its columns.
_ONE_ROW: Final = re.compile(
    r"""INSERT\s+INTO\s+[\w"]+\s*\(([\w\s,"]*)\)\s*VALUES\s*\([^()'"`[]*\);?""", re.IGNORECASE | re.ASCII
)
_REPLACE: Final = re.compile(r"\breplace\b", re.IGNORECASE | re.ASCII)
_UPDATE: Final = re.compile(r"\bupdate\b", re.IGNORECASE | re.ASCII)
_COUNTERS: Final = "SELECT changes(), last_insert_rowid()"
_TEXT_OF: Final = itemgetter(0)
_NO_VACUUM: Final = (
    "VACUUM is not supported, because every write runs in a transaction; SQLite reuses the space of deleted rows, and "
    "raftify_cli snapshot save makes a backup"
)

#: The column names, rows, rowcount and lastrowid of a statement.
Answer = tuple[list[str], list[Any], int, int | None]
_NO_ANSWER: Final[Answer] = [], [], 0, None


class LeftChanges(Refused):
    """A statement is rejected after it has run. Its changes are still there, so its transaction must be rolled back."""


class KnownStatement:
    """A statement that has run on this connection since the schema last changed."""

    __slots__ = ("appends", "effects", "for_sequence", "is_counted", "replaces", "sql", "syntax", "updates")

    def __init__(self, text: str, prefix: str) -> None:
        self.syntax: Syntax = classify_by_keywords(text)
        self.effects = Effects()
        # The prefix keeps it apart from prepared statements that passed other rules.
        self.sql = prefix + text
        self.for_sequence = prefix + with_numbered_parameters(text)
        self.replaces = _REPLACE.search(text) is not None
        self.updates = _UPDATE.search(text) is not None
        #: Whether `sqlite3` counts the rows that it changes.
        self.is_counted = False
        #: Whether `_appends_one_row` is known to hold.
        self.appends = False


class Statements:
    """The statements of writes, on one connection."""

    def __init__(self, file: DatabaseFile) -> None:
        self._file = file
        self._db = file.db
        self.rules = WriteRules(file.db)
        self.functions = Functions(file.db)
        self._known: OrderedDict[str, KnownStatement] = OrderedDict()
        self._serial = 0
        self._is_interactive = self._keeps_counters = self._is_replay = False
        self._add_column: AddColumn | None = None
        #: For each written table, the query for its largest row id. None if it has no row ids.
        self._max_row_id_queries: dict[str, str | None] = {}
        #: Whether the connection may have cached something that a new one would not have.
        self.changed_schema = False
        #: The tables written since the last commit.
        self.written: set[str] = set()
        #: The position in its command of the statement that ran last.
        self.position = 0
        #: The checksum of the write's results so far.
        self.check = 0
        #: The statements of the running call that have run before, but were not inspected yet, with their parameters.
        self._repeated: dict[str, Any] = {}
        #: Whether the write may have made SQLite choose a row id at random.
        self.may_be_random = False
        self._read_schema()

    def _read_schema(self) -> None:
        rows = self._db.execute("SELECT name, sql FROM sqlite_master WHERE sql NOT NULL")
        self._definitions: dict[str, str] = {name.lower(): sql.lower() for name, sql in rows}
        texts = self._definitions.values()
        self._virtual = tuple(name for name, sql in self._definitions.items() if sql.startswith("create virtual"))
        #: Whether `COMMIT` can fail or has work to do.
        self.defers = bool(self._virtual) or any("deferred" in sql for sql in texts)
        self._may_batch = not self._db.execute(f"SELECT 1 FROM sqlite_master WHERE {PREVENTS_BATCHING}").fetchall()
        self._schema_is_stale = False

    @property
    def has_virtual_tables(self) -> bool:
        return bool(self._virtual)

    @property
    def schema_reads_changes(self) -> bool:
        """Whether a trigger, view or default may call `changes()`."""
        return not self._may_batch and any("changes" in sql for sql in self._definitions.values())

    def changes(self) -> int:
        """Returns the value of `changes()`."""
        return int(self._db.execute("SELECT changes()").fetchone()[0])

    def forget(self) -> None:
        """Drops what is known about statements, after SQLite has expired them."""
        self._known.clear()
        self._max_row_id_queries.clear()

    def are_quick(self, statements: list[list[Any]]) -> bool:
        """Returns whether these statements may run on the event loop."""
        for text in set(map(_TEXT_OF, statements)):
            known = self._known.get(text)
            if known is None:
                if text != SINGLE_CALLER_FLAG and not (self._may_batch and text in (BATCH_FLAG, OLD_BATCH_FLAG)):
                    return False
            elif not known.effects.is_quick:
                return False
        return not self.defers

    def begin_write(self, *, is_interactive: bool = False, last_row_id: int = 0, keeps_counters: bool = True) -> None:
        """Resets `last_insert_rowid()`, `changes()` and the checksum."""
        self._set_last_row_id(last_row_id)
        self.check, self.may_be_random, self._is_interactive = 0, False, is_interactive
        self._keeps_counters = keeps_counters

    def _set_last_row_id(self, row_id: int) -> None:
        """This also sets `changes()` to 1."""
        self._file.record_index(self._file.applied, self._file.version)
        if row_id:
            self._file.set_last_row_id(row_id)

    def run(
        self,
        statements: list[list[Any]],
        time: float,
        seed: int,
        *,
        logged: bool = True,
        zeroed: Container[int] = (),
        add_column: AddColumn | None = None,
        is_replay: bool = False,
    ) -> bytes:
        """Runs the statements of one call, and returns their encoded results. `zeroed` has the positions before which
        `changes()` is set to 0 (`zeroed_changes.py`). `add_column` replaces the results of `ALTER TABLE`. With
        `is_replay`, a leader has already accepted the call."""
        self._repeated.clear()
        self._add_column, self._is_replay = add_column, is_replay
        self.functions.begin(time, seed)
        self.rules.refused, self.rules.is_unlogged = "", not logged
        first = statements[0][0] if statements else None
        is_batch = first in (BATCH_FLAG, OLD_BATCH_FLAG)
        answers: list[Answer] = []
        changes = self._db.total_changes
        try:
            for text, same in groupby(statements, _TEXT_OF):
                self.position = len(answers)
                if self.position in zeroed:
                    self._file.set_changes(0)
                if not answers and (text == SINGLE_CALLER_FLAG or (is_batch and self._may_batch)):
                    answers += [_NO_ANSWER for _ in same]
                else:
                    self._run_group(text, list(same), answers, is_batch)
        finally:
            self.rules.effects = None
            if logged and self._db.in_transaction:
                self._end_call()
            elif not logged and self._db.total_changes != changes:
                raise LeftChanges("the statement looks like a read, but it writes", code="sqlite3.NotSupportedError")
        if not self._is_interactive and first not in (SINGLE_CALLER_FLAG, BATCH_FLAG):  # as in old log entries
            result = msgpack.encode([answer[:3] for answer in answers])
        else:
            result = msgpack.encode(answers)
        if logged:
            self._add_to_check(0 if self._virtual else self._db.total_changes - changes)
            self.check = zlib.crc32(result, self.check)
        if not self._is_interactive:
            self._inspect_repeated()
        return result

    def _inspect_repeated(self) -> None:
        """Decides which statements may run on the event loop. This resets `changes()`, so the write must have ended."""
        for text, row in self._repeated.items():
            if (known := self._known.get(text)) is not None and not self.changed_schema:
                sql = known.sql if type(row) is dict else known.for_sequence
                is_plain = known.syntax.kind in (Kind.WRITE, Kind.READ) and known.syntax.verb != "PRAGMA"
                known.effects.is_quick = is_plain and plan_of(self._db, sql, row).is_quick
                known.appends = known.effects.is_quick and self._appends_one_row(known)
        self._repeated.clear()

    def run_single_write(self, statements: list[list[Any]]) -> bytes | None:
        """A shortcut for `begin_write` and `run`, with the same result and checksum. It takes the most common command:
        one write that returns no rows. For any other, it does nothing and returns None.

        The statements must be quick, so they call no function that needs a time, a seed or a reset connection. After
        an error, the transaction must be rolled back.
        """
        if len(statements) != 2 or statements[0][0] != SINGLE_CALLER_FLAG or len(statements[1]) != 2:
            return None
        text, parameters = statements[1]
        known = self._known.get(text)
        if known is None or not known.is_counted or (known.updates and known.effects.inserts_into):
            return None
        db, before = self._db, self._db.total_changes
        self.check, self.may_be_random = 0, False
        self.written |= known.effects.tables
        cursor = db.execute(known.sql if type(parameters) is dict or not parameters else known.for_sequence, parameters)
        count, changes = cursor.rowcount, db.total_changes - before
        row_id = cursor.lastrowid if count and self._inserts_row_id(known) else None
        if changes != 1 or row_id in (None, MAX_ROW_ID):
            self._check_row_ids(known, changes)
        result = msgpack.encode((_NO_ANSWER, ((), (), count, row_id)))
        self.check = zlib.crc32(b"%d%b" % (changes, result), self.check)
        return result

    def _add_to_check(self, number: int) -> None:
        self.check = zlib.crc32(b"%d" % number, self.check)

    def _end_call(self) -> None:
        if self._schema_is_stale:
            self._read_schema()
        if self._virtual:
            # Full-text indexes are flushed at a savepoint. Their layout then does not depend on batching.
            changes, row_id = counters = self._db.execute(_COUNTERS).fetchone()
            self._db.execute("SAVEPOINT raftify_flush")
            self._db.execute("RELEASE raftify_flush")
            if self._is_interactive and self._keeps_counters and self._db.execute(_COUNTERS).fetchone() != counters:
                self._set_last_row_id(row_id)
                self._file.set_changes(changes)

    def _lookup(self, text: str) -> tuple[KnownStatement, bool]:
        """Returns a statement, and whether it has run before."""
        if self.rules.is_unlogged:
            if classify(text).verb == "PRAGMA" and "database_list" in text.lower():
                text = f"SELECT * FROM pragma_database_list WHERE name != '{CHECK_SCHEMA}'"
            return KnownStatement(text, "\t"), False
        if (known := self._known.get(text)) is not None:
            self._known.move_to_end(text)
            return known, True
        if (selects_from(text, OWN_TABLE) and classify(text).kind is not Kind.SKIPPED) or CHECK_SCHEMA in text.lower():
            raise Refused(NO_OWN_TABLE, code="sqlite3.NotSupportedError")  # a whole-table copy skips the authorizer
        if classify(text).verb == "EXPLAIN" and is_leader_only(text):
            raise Refused("EXPLAIN differs between nodes; run it with query()", code="sqlite3.NotSupportedError")
        if classify(text).verb == "VACUUM":
            raise Refused(_NO_VACUUM, code="sqlite3.NotSupportedError")
        # SQLite reports effects only when it prepares a statement, so this one must not come from `sqlite3`'s cache.
        self._serial += 1
        known = self._known[text] = KnownStatement(text, f"{self._serial:b}".translate(_BITS_AS_WHITESPACE) + "\t")
        if len(self._known) > _MAX_KNOWN_STATEMENTS:
            self._known.popitem(last=False)
        return known, False

    def _run_group(self, text: str, group: list[list[Any]], answers: list[Answer], is_batch: bool) -> None:
        """Runs consecutive statements that have the same text."""
        known, has_run = self._lookup(text)
        kind, effects = known.syntax.kind, known.effects
        if kind in (Kind.SKIPPED, Kind.BEGIN, Kind.COMMIT, Kind.FOREIGN_KEYS):  # `controls.py` has checked them
            answers += [_NO_ANSWER] * len(group)
            return
        if kind is Kind.WRITE and self._schema_is_stale:
            self._read_schema()
        changes = self._db.total_changes
        is_complete = False
        try:
            for number, statement in enumerate(group):
                self.position = len(answers)
                if kind is Kind.RAW_SCHEMA:
                    answers.append(self._write_schema(text))
                    continue
                if is_batch and known.updates and known.syntax.verb != "UPDATE":
                    self._set_last_row_id(0)  # hide the previous caller's row id
                answers.append(self._run_one(known, statement))
                if known.syntax.verb == "DROP" and not self._is_replay:
                    self._check_drop(effects, self._db.total_changes - changes)
                if is_batch and not number and len(group) > 1 and self._run_inserts(known, group[1:], answers):
                    break
            is_complete = True
        finally:
            self.rules.effects = None
            self.written |= effects.tables
            is_undo = kind is Kind.SAVEPOINT and self.changed_schema
            if kind in (Kind.SCHEMA, Kind.SETTING, Kind.RAW_SCHEMA) or effects.changes_schema or is_undo:
                self.changed_schema = self._schema_is_stale = True
                self.forget()
            if kind is Kind.WRITE and (is_complete or self._db.in_transaction):
                changes = self._db.total_changes - changes
                is_one_insert = is_complete and changes == len(group) == 1 and not known.updates
                if not is_one_insert or answers[-1][3] in (None, MAX_ROW_ID):
                    self._check_row_ids(known, changes)
        if has_run and effects.is_quick is None:
            self._repeated[text] = group[0][1] if len(group[0]) > 1 else ()

    def _run_one(self, known: KnownStatement, statement: list[Any]) -> Answer:
        """Runs a statement for each row of its parameters."""
        db, rules, effects = self._db, self.rules, known.effects
        is_write = known.syntax.kind is Kind.WRITE
        columns: list[str] = []
        rows: EncodedRows | None = None
        count, row_id = 0, None
        for number in range(1, len(statement)):
            parameters = statement[number]
            sql = known.sql if type(parameters) is dict or not parameters else known.for_sequence
            rules.effects, rules.verb, rules.has_checked_rows = effects, known.syntax.verb, False
            cursor = db.execute(sql, parameters)
            changed, row_id = cursor.rowcount, cursor.lastrowid
            if cursor.description is not None:
                columns, changed = [name for name, *_ in cursor.description], -1
                rows = rows or EncodedRows(MAX_RESULT_BYTES)
                rows.take(cursor)
            if self._add_column is not None and known.syntax.verb == "ALTER":
                columns = self._add_column.columns(sql, rules.has_checked_rows)
            if not is_write:
                continue
            known.is_counted = changed >= 0
            if changed < 0:  # `sqlite3` counts only if it recognizes the first word, and no rows are returned
                rules.effects = None
                changed = self.changes()
            elif number == 1 and len(statement) > 2 and len(set(map(type, statement))) == 2:
                count = changed + db.executemany(sql, statement[2:]).rowcount
                break
            count += changed
        rules.effects = None
        if not (count and len(statement) == 2 and self._inserts_row_id(known) and (row_id or not known.updates)):
            row_id = None
        return columns, rows.rows if rows is not None else [], count, row_id

    def _check_drop(self, effects: Effects, total_changes: int) -> None:
        """Rejects a `DROP TABLE` that has changed more than its own rows, through the actions of foreign keys."""
        if len(effects.tables) > 1 and total_changes > self.changes():
            raise LeftChanges(
                f"the transaction was rolled back. DROP TABLE would run ON DELETE actions among the tables "
                f"{', '.join(map(quoted, sorted(effects.tables)))}. To keep the referring rows, run PRAGMA foreign_keys "
                "= OFF before the transaction or at the start of the script, or use begin(foreign_keys=False). To run "
                "the actions, first delete the table's rows",
                code="sqlite3.IntegrityError",
            )

    def _inserts_row_id(self, known: KnownStatement) -> bool:
        table = known.effects.inserts_into
        return table is not None and self._max_row_id_query(table) is not None

    def _run_inserts(self, known: KnownStatement, others: list[list[Any]], answers: list[Answer]) -> bool:
        """Runs other callers' copies of a plain insert in a tight loop. Returns False if that is not possible."""
        if answers[-1][3] is None or answers[-1][0] or known.updates or set(map(len, others)) != {2}:
            return False
        rows = list(map(itemgetter(1), others))
        if known.sql != known.for_sequence or not known.is_counted:
            return False
        empty: list[Any] = []
        self.rules.effects = known.effects
        if known.appends:
            self._db.executemany(known.sql, rows)
            first = answers[-1][3] + 1
            answers += [(empty, empty, 1, row_id) for row_id in range(first, min(first + len(rows), MAX_ROW_ID))]
            return True
        cursors = map(self._db.cursor().execute, repeat(known.sql), rows)
        answers += [(empty, empty, (count := one.rowcount), one.lastrowid if count else None) for one in cursors]
        return True

    def _appends_one_row(self, known: KnownStatement) -> bool:
        """Returns whether each run of an insert either fails or adds one row with the next row id."""
        found, table = _ONE_ROW.fullmatch(known.sql.strip()), known.effects.inserts_into or ""
        if found is None or table in self._virtual or "conflict" in self._definitions.get(table, "conflict"):
            return False
        others = "SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE"
        keys = self._db.execute("SELECT lower(name) FROM pragma_table_info(?) WHERE pk", (table,)).fetchall()
        columns = {name.strip(' \t\r\n"') for name in found[1].lower().split(",")}
        is_automatic = columns.isdisjoint((*ROW_ID_NAMES, *(name for (name,) in keys)))
        return is_automatic and not self._db.execute(others, (table,)).fetchall()

    def _write_schema(self, sql: str) -> Answer:
        """Runs a statement with which a dump creates `sqlite_sequence` or a virtual table."""
        db = self._db
        if found := VIRTUAL_TABLE_IN_DUMP.match(sql):
            name, words = found[1].replace("''", "'"), list(words_of(found[2].replace("''", "'")))
            module = words[words.index("USING") + 1 :][:1] if "USING" in words else []
            if not MODULES.intersection(word.strip("'\"").lower() for word in module):
                raise Refused(f"the module of virtual table {name} is not supported", code="sqlite3.NotSupportedError")
            if db.execute("SELECT 1 FROM sqlite_master WHERE name = ? COLLATE NOCASE", (name,)).fetchall():
                raise sqlite3.OperationalError(f"table {name} already exists")
        (version,) = db.execute("PRAGMA schema_version").fetchone()
        db.execute("PRAGMA writable_schema = ON")
        try:
            db.execute(sql)
            db.execute(f"PRAGMA schema_version = {version + 1}")
        finally:
            db.execute("PRAGMA writable_schema = RESET")
        db.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()  # fails if the schema has become unreadable
        return _NO_ANSWER

    # ---- row ids -----------------------------------------------------------------------------------------------------

    def _check_row_ids(self, known: KnownStatement, changes: int) -> None:
        """Rejects the largest row id, after which SQLite chooses new ones at random."""
        effects = known.effects
        for table in sorted(effects.row_id_tables) if changes else ():
            # A virtual table prepares its own statements once per connection, so nodes see different ones here.
            owner, _, suffix = table.rpartition("_")
            is_shadow = owner in self._virtual and suffix in SHADOW_SUFFIXES
            if is_shadow or (query := self._max_row_id_query(table)) is None:
                continue
            ((largest,),) = self._db.execute(query).fetchall()
            if largest == MAX_ROW_ID:
                raise LeftChanges(
                    f"{MAX_ROW_ID} is the last row id, after which SQLite chooses random ones; use a smaller id",
                    code="sqlite3.NotSupportedError",
                )
            if largest is not None and largest > _LARGE_ROW_ID and changes > 1:
                self._add_to_check(largest)
                # The statement may have inserted the largest id, and removed it again.
                removes = effects.removes_rows or known.replaces or "replace" in self._definitions.get(table, "")
                self.may_be_random |= removes and known.syntax.verb != "DELETE"

    def _max_row_id_query(self, table: str) -> str | None:
        if table not in self._max_row_id_queries:
            db, query = self._db, None
            found = db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
            for real in (name for (name,) in found if name.lower() == table):
                taken = {name.lower() for (name,) in db.execute("SELECT name FROM pragma_table_xinfo(?)", (real,))}
                keys = db.execute("SELECT name FROM pragma_table_info(?) WHERE pk AND type LIKE 'integer'", (real,))
                names = [*(name for name in ROW_ID_NAMES if name not in taken), *(quoted(name) for (name,) in keys)]
                try:
                    text = f"SELECT max({names[0]}) FROM main.{quoted(real)}"
                    text += f" WHERE {names[0]} = {MAX_ROW_ID}" if table in self._virtual else ""
                    db.execute(text).fetchall()
                    query = text
                except (sqlite3.OperationalError, IndexError) as error:  # it has no row ids
                    if is_node_fault(error):
                        raise
            self._max_row_id_queries[table] = query
        return self._max_row_id_queries[table]
