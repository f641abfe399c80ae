"""Applies logged commands, batching as many as possible into one transaction.

Each command has the same outcome as it would alone. If one fails, the transaction is rolled back, and the commands
before it are rerun and committed. The failed command then runs first in a new transaction, where its outcome is the
same on every node. No reply is sent before its transaction commits.

Commands run on the event loop, because a thread would wait for the GIL at every statement while the application is
busy. A command that takes too long is rolled back and rerun on a thread.

Invariants:
- A local fault, such as a locked file or a full disk, is never the outcome of a command.
- Each command begins with the same state of the connection. A connection caches the schema, the planner's statistics
  and prepared statements, and neither a rollback nor a `DROP` resets all of them. So from format 2 on, commands run on
  a connection that was opened after the last attempt to change the schema, as after a restart.
- A command that never ends is rejected after the same number of SQLite steps on every node.
"""

from __future__ import annotations

import asyncio
import re
import sqlite3
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, closing
from functools import lru_cache, partial
from typing import Any, Final

from msgspec import msgpack

from ..._apply.faults import has_memory, is_of_this_node
from ..._errors import Refused
from ..._model.store import Applied
from ..._util.threads import in_thread
from .checkpoints import Checkpoints
from .file import DatabaseFile, connect
from .format import NOTICING, OLD_NOTICING, OLD_SHARED, SHARED, read_command, refusal_of
from .functions import Functions
from .rules import CommandRules
from .statements import Answer, RunApart, Statements

#: Commands yield to the event loop after `_TURN` seconds of CPU time, or `_LATE` seconds of elapsed time. On an
#: overloaded machine far more time elapses than is spent working, and a transaction for every few commands would add to
#: the load.
_TURN: Final = 0.005
_LATE: Final = 0.02
#: The number of commands between checks of the CPU time.
_FEW: Final = 32
#: A command that runs for more than this many seconds is moved off the event loop.
_LONG: Final = 0.02
#: The number of SQLite steps between checks of the clock.
_LOOK: Final = 20_000
#: Steps are counted in units of `_STEPS`, and a command may take `MOST_STEPS` such units. The limit affects a command's
#: outcome, so it must be the same on all nodes.
_STEPS: Final = 1_000_000
MOST_STEPS: Final = 2_000

#: Matches statements that free all pages of a table or index in a single SQLite step, which cannot be interrupted. In a
#: database with more than `_PAGES` pages (4 MB), they go straight to a thread.
_FREES_ALL: Final = re.compile(r"\s*(?:DROP\b|DELETE\s+FROM\b(?!.*\bWHERE\b))", re.IGNORECASE | re.DOTALL)
_PAGES: Final = 1024

#: SQLite's result code for an internally inconsistent virtual table.
_DAMAGED_INDEX: Final = 267

#: The first statement of a command that batches several callers, and its result when it succeeds.
_SHARED: Final = [SHARED, []]
_OLD_SHARED: Final = [OLD_SHARED, []]
_NOTHING_FOUND: Final[Answer] = ["alone"], [], 0

_CONNECTION: Final = re.compile("last_insert_rowid|changes", re.IGNORECASE)

#: The prefix for the SQL of commands that run on the event loop.
_HERE: Final = " "

Command = tuple[bytes, Applied]
#: Returns the outcome of the next command of a batch, or raises it.
Outcomes = Callable[[bytes], bytes]


class Commands:
    """Applies one node's commands on its write connection."""

    def __init__(self, file: DatabaseFile) -> None:
        self._file = file
        self._checkpoints = Checkpoints(file.path)
        #: Held while a thread uses the connection.
        self._in_use = threading.Lock()
        self._closing = False
        #: The position in the batch up to which commands may share a transaction.
        self._upto = 0
        #: Whether the next command has to run on a thread.
        self._is_long = False
        #: The deadline of the command running on the event loop, and whether a command exceeded it.
        self._ends = 0.0
        self._was_long = False
        #: The steps that the command on a thread has taken, in `_STEPS`.
        self._steps = 0
        #: Whether work may be deferred until commit: checking a foreign key, or writing a full-text index. If so, each
        #: command needs its own transaction.
        self._defers = False
        #: Whether a trigger or a default may read the last row id or the number of changes.
        self._schema_asks = False
        #: Whether the schema allows batching several callers' commands. If so, `SHARED` need not run.
        self._may_share = False
        #: The same for `OLD_SHARED` in format 1. It must miss a new index until the next start, restore or table
        #: definition, because nodes of older releases do, and have acknowledged writes on that basis.
        self._old_may_share = False
        #: Whether a failed command has left its last row id and number of changes on the connection.
        self._has_traces = False
        #: Whether the connection may have cached something that a new one would not have.
        self._is_stale = True
        self._attach(Functions(file.db))
        self.content_replaced()

    def _attach(self, functions: Functions) -> None:
        """Prepares the file's connection for commands."""
        self._db = db = self._file.db
        self._functions = functions
        self._rules = CommandRules(db)
        self._statements = Statements(db, self._rules)
        db.set_progress_handler(self._look_at_clock, _LOOK)

    def _reconnect(self) -> None:
        """Replaces the connection, and everything that is cached about it."""
        with ExitStack() as on_failure:
            db = on_failure.enter_context(closing(connect(self._file.path)))
            functions = on_failure.enter_context(closing(Functions(db)))  # SQLite needs them to parse the schema
            self._file.switch_to(db)
            on_failure.pop_all()
        self._functions.close()
        apart = self._statements.apart
        self._attach(functions)
        self._statements.apart = apart
        self._read_schema()
        self._is_stale = False

    def content_replaced(self) -> None:
        """Drops what is cached about the schema, after the file was opened or restored."""
        self._rules.defines = True
        self._read_schema()

    def _read_schema(self) -> None:
        rules = self._rules
        rules.sql, self._is_stale = None, True
        texts = [text for (text,) in self._db.execute("SELECT sql FROM sqlite_master") if text is not None]
        self._defers = any("deferred" in text.lower() or text.startswith("CREATE VIRTUAL") for text in texts)
        self._schema_asks = any(map(_CONNECTION.search, texts))
        self._statements.schema_changed(texts)
        self._may_share = not self._schema_has(NOTICING)
        if rules.defines:
            self._old_may_share = not self._schema_has(OLD_NOTICING)
        rules.changes_schema = rules.defines = False

    def _schema_has(self, condition: str) -> bool:
        (count,) = self._db.execute(f"SELECT count(*) FROM sqlite_master WHERE {condition}").fetchone()
        return bool(count)

    # ---- batches -----------------------------------------------------------------------------------------------------

    def run(self, commands: Sequence[Command]) -> Outcomes | Awaitable[Outcomes]:
        """Runs commands in order, and returns a function that gives their outcomes one by one. Returns an awaitable
        instead if they do not finish within one time slice."""
        outcomes: list[bytes | Exception] = []
        self._upto = len(commands)
        if not self._checkpoints.is_overdue and self._go_on(commands, outcomes):
            return _given(outcomes)
        return self._rest(commands, outcomes)

    async def _rest(self, commands: Sequence[Command], outcomes: list[bytes | Exception]) -> Outcomes:
        if self._checkpoints.is_overdue:
            await in_thread(self._begin_log_anew)
        while not self._go_on(commands, outcomes):
            if self._is_long:
                self._is_long = False
                await in_thread(partial(self._run_long, commands[len(outcomes)], outcomes))
            else:
                await asyncio.sleep(0)
        return _given(outcomes)

    def _go_on(self, commands: Sequence[Command], outcomes: list[bytes | Exception]) -> bool:
        """Runs commands for one time slice. Returns True once all have an outcome, or after a local fault."""
        over = time.thread_time() + _TURN, time.monotonic() + _LATE
        while (first := len(outcomes)) < len(commands):
            if first and isinstance(outcomes[-1], Exception) and not isinstance(outcomes[-1], Refused):
                return True
            if _is_over(over):
                return False
            error, good = self._transact(commands[first : self._upto], outcomes, over)
            if isinstance(error, RunApart) and not self._was_long:
                self._statements.apart = True
                continue
            if error is None:
                self._statements.apart = False
                if len(outcomes) >= self._upto:
                    self._upto = len(commands)
            elif good:
                # Commit the successful commands first, however many time slices that takes.
                self._upto = first + good
            elif self._was_long or _says_damaged(error):
                self._is_long = True
                self._upto = len(commands)
                return False
            else:
                outcomes.append(self._verdict(error))
                self._statements.apart = False
                self._upto = len(commands)
        return True

    def _transact(
        self, commands: Sequence[Command], outcomes: list[bytes | Exception], over: tuple[float, float]
    ) -> tuple[Exception | None, int]:
        """Runs commands in one transaction: at least one, and more until the time slice ends.

        If one fails, rolls back, and returns the exception and the number of commands to retry without it. If that
        number is 0, the exception is the outcome of the first command.
        """
        answers: list[bytes] = []
        runs = True
        self._was_long = False
        try:
            self._begin(commands[0][1])
            for command, applied in commands:
                if applied.format != self._rules.format:
                    break
                now = time.monotonic()
                if answers and (now > over[1] or (len(answers) % _FEW == 0 and _is_over(over))):
                    break
                self._ends = now + _LONG
                answers.append(self._run(command, applied))
                last = applied
                if self._defers or self._rules.changes_schema:
                    break
            runs = False
            self._commit(last)
        except Exception as error:
            self._roll_back()
            return error, len(answers) if runs else len(answers) // 2
        outcomes += answers
        return None, 0

    def _run_long(self, command: Command, outcomes: list[bytes | Exception]) -> None:
        """Runs a command alone, on a thread, for as long as it takes."""
        with self._in_use:
            if self._closing:
                return
            # SQLite's step count carries over when it reuses a prepared statement, and that differs between nodes. So
            # make the text unique each time.
            index = command[1].index
            self._statements.apart = False
            try:
                outcome = self._outcome_of(command, f"/* {index} */ ")
                if isinstance(outcome, RunApart):
                    self._statements.apart = True
                    outcome = self._outcome_of(command, f"/* {index}: row by row */ ")
                outcomes.append(outcome)
            finally:
                self._statements.apart = False
                self._steps = 0
                self._db.set_progress_handler(self._look_at_clock, _LOOK)

    def _outcome_of(self, command: Command, mark: str) -> bytes | Exception:
        self._steps, self._was_long = 0, False
        self._is_stale = True  # the statements that virtual tables keep prepared count steps, too
        try:
            self._begin(command[1])
            self._db.set_progress_handler(self._count_steps, _STEPS)
            answer = self._run(*command, mark)
            self._commit(command[1])
        except Exception as error:
            self._roll_back()
            return error if isinstance(error, RunApart) else self._verdict(error)
        return answer

    def _look_at_clock(self) -> bool:
        if self._rules.sql is not None and time.monotonic() > self._ends:
            self._was_long = True
            return True
        return False  # the library's own statements are short, and never interrupted

    def _count_steps(self) -> bool:
        self._steps += 1
        return self._steps > MOST_STEPS or self._closing

    # ---- one command -------------------------------------------------------------------------------------------------

    def _run(self, command: bytes, applied: Applied, mark: str = _HERE) -> bytes:
        """Runs a command in the open transaction, and returns its encoded result.

        `mark` is prepended to its SQL, so that the text never equals one of the library's own statements, which
        `sqlite3` keeps prepared and which are exempt from the rules. If it were appended, the mark would become part of
        the schema.
        """
        statements = read_command(command)
        self._rules.sql, self._rules.refused = None, ""
        self._functions.begin(command, applied)
        found: list[Answer] = []
        if statements and self._is_known_to_pass(statements[0]):
            del statements[0]
            found.append(_NOTHING_FOUND)
        is_special = any(map(_is_special, {one[0] for one in statements}))
        if is_special and mark == _HERE and self._frees_many_pages(statements):
            self._was_long = True
            raise RunApart
        if self._schema_asks or self._has_traces or is_special:
            self._file.place(applied.index, applied.version)
            self._has_traces = False
        return msgpack.encode(found + self._statements.run(statements, mark))

    def _is_known_to_pass(self, statement: list[Any]) -> bool:
        """Returns whether this is the first statement of a shared command, and need not run."""
        if statement == _OLD_SHARED:
            return self._old_may_share and self._rules.format < 2
        return statement == _SHARED and self._may_share

    def _frees_many_pages(self, statements: Sequence[Sequence[Any]]) -> bool:
        if not any(_FREES_ALL.match(one[0]) for one in statements):
            return False
        (pages,) = self._db.execute("PRAGMA page_count").fetchone()
        return bool(pages > _PAGES)

    def _begin(self, first: Applied) -> None:
        """Begins a transaction for commands in the format of the first."""
        self._rules.sql = None
        self._rules.refused = self._functions.refused = ""  # a failure here is a fault of this node
        if first.format >= 2 and (self._is_stale or self._rules.changes_schema):
            self._reconnect()
        self._file.begin()
        if self._rules.changes_schema:
            self._read_schema()
        self._rules.format = first.format

    def _commit(self, applied: Applied) -> None:
        self._rules.sql = None
        self._file.commit(applied.index, applied.version)
        # Nothing may raise after the commit, or the commands would run again.
        self._checkpoints.written()

    def _roll_back(self) -> None:
        self._rules.sql = None
        self._has_traces = True
        self._file.roll_back()

    # ---- outcomes ----------------------------------------------------------------------------------------------------

    def _verdict(self, error: Exception) -> Exception:
        """Returns the outcome of a command that raised: a `Refused`, which is the same on every node, or the exception
        itself if it is a local fault."""
        if isinstance(error, Refused):
            return error
        if isinstance(error, sqlite3.DatabaseError) and (reason := self._functions.refused or self._rules.refused):
            return Refused(reason, code="sqlite3.NotSupportedError")
        if self._steps > MOST_STEPS:
            return Refused(
                f"it has not ended after {MOST_STEPS * _STEPS:,} steps of SQLite; do the same in smaller parts",
                code="sqlite3.OperationalError",
            )
        if isinstance(error, MemoryError) and has_memory():
            return Refused("it wants more memory than this node has", code="sqlite3.DataError")
        if is_of_this_node(error) and not (_says_damaged(error) and self._is_sound(error)):
            return error
        return refusal_of(error)

    def _is_sound(self, error: Exception) -> bool:
        """Returns whether the file is intact even though SQLite reported corruption. SQLite also reports that when a
        full-text index does not match its rows."""
        code = getattr(error, "sqlite_errorcode", None)
        if code is not None:
            return bool(code == _DAMAGED_INDEX)
        found = self._db.execute("PRAGMA quick_check").fetchall()
        return all(text == "ok" or "inverted index" in text for (text,) in found)

    # ---- the write-ahead log, and shutdown ---------------------------------------------------------------------------

    def _begin_log_anew(self) -> None:
        with self._in_use:
            if not self._closing:
                self._checkpoints.begin_anew()
                self._roll_back()

    def close(self) -> None:
        """Interrupts any command that is running on a thread, and closes the file. Blocks on disk I/O."""
        self._closing = True
        self._checkpoints.close()
        with self._in_use:
            self._functions.close()
            self._file.close()


def _given(outcomes: list[bytes | Exception]) -> Outcomes:
    left = iter(outcomes)

    def outcome(_command: bytes) -> bytes:
        one = next(left)
        if isinstance(one, bytes):
            return one
        raise one

    return outcome


def _is_over(over: tuple[float, float]) -> bool:
    """Returns whether the time slice has ended, by this thread's CPU time or by elapsed time."""
    return time.thread_time() > over[0] or time.monotonic() > over[1]


@lru_cache(maxsize=1024)
def _is_special(sql: str) -> bool:
    """Returns whether the SQL may read connection state left by the previous command, or free many pages."""
    return _CONNECTION.search(sql) is not None or _FREES_ALL.match(sql) is not None


def _says_damaged(error: Exception) -> bool:
    code = getattr(error, "sqlite_errorcode", None)
    return code & 0xFF == 11 if code is not None else "malformed" in str(error)
