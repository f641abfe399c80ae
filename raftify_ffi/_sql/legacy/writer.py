"""The write connection of one node: it holds the leader's uncommitted writes, and applies log entries.

Invariants:
- Only committed entries are committed to the file, together with their index.
- An entry has succeeded on the leader, so a failure to apply it is a local fault. A different result is not: it becomes
  the entry's outcome, which the nodes compare (S17). Before either, `zeroed_changes.py` or `older_sqlite.py` may explain
  the difference.
- In format 2, a command that is not an `Entry` is rejected without running. Only a leader of an older release logs one.
- Each write begins with the same state of the connection. A connection caches the schema and the planner's statistics,
  so it is replaced after every attempt to change them.
- A failure on the event loop is never a result. The work is rolled back, and repeated on a thread.
"""

import contextlib
import sqlite3
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import product, starmap
from operator import itemgetter
from typing import Any, Final, NamedTuple

from ..._apply.faults import LocalFault, is_node_fault
from ..._errors import Refused, WrongDirectory
from ..._formats import PREPARED_SQL_FORMAT
from ..._model.store import Applied
from ..errors import NOT_PREPARED
from ..format import NO_RESULTS, Entry, read_entry
from ..node.limits import MAX_VALUE_BYTES, Watchdog
from ..node.workers import Workers
from .budget import limit_values
from .checkpoints import Checkpoints
from .commit_check import CommitCheck
from .file import DatabaseFile, connect, used_bytes
from .format1 import Format1
from .older_sqlite import AddColumn, Quirks, drop_samples, has_samples
from .plans import LOOP_TIME_LIMIT_S, limit_time
from .statements import Statements
from .zeroed_changes import Position, guesses

Command = tuple[bytes, Applied]
Outcome = bytes | Exception
#: Returns the outcome of the next command of a batch, or raises it.
Outcomes = Callable[[bytes], bytes]

#: Larger batches go to a thread.
MAX_LOOP_BATCH_BYTES: Final = 256 << 10
_MEASURE_INTERVAL_S: Final = 0.5
#: The errors that a logged statement can have on every node, and all errors that reject a write on the leader.
_STATEMENT_ERRORS: Final = (sqlite3.Error, sqlite3.Warning, Refused, ValueError)
SQL_ERRORS: Final = (*_STATEMENT_ERRORS, MemoryError, OverflowError)
_DATA_OF: Final = itemgetter(0)
_RESULT_OF: Final = itemgetter(1)


class ResultDiffers(Exception):
    """A write had another result on this node than on the leader."""


class Guess(NamedTuple):
    """How an entry's leader may have differed from this node."""

    zeroed: Collection[Position] = ()
    add_column: AddColumn | None = None


_NO_GUESS: Final = Guess()


class Writer:
    """Owns the write connection. Its users take turns, because the applier calls the store one method at a time."""

    def __init__(
        self,
        file: DatabaseFile,
        max_wal_bytes: int,
        on_commit: Callable[[set[str] | None], None],
        end_old_reads: Callable[[], None],
        on_failure: Callable[[Exception], object],
    ) -> None:
        """`on_commit` is called on the event loop with the written tables, or None if anything may have changed.
        `end_old_reads` is called on a thread while readers keep a full write-ahead log from being truncated, and
        `on_failure` if a checkpoint has an I/O error."""
        self.file = file
        self.watchdog = Watchdog()
        self.workers = Workers()
        #: The size of the committed data. It can miss the latest small writes.
        self.size_bytes = used_bytes(file.db)
        #: Measures it on the event loop, where the write connection would call its authorizer.
        self._size_reader: sqlite3.Connection | None = None
        self._unmeasured_bytes = 0
        self._measure_at = 0.0
        self._on_commit = on_commit
        self._end_old_reads = end_old_reads
        self._checkpoints = Checkpoints(file.path, max_wal_bytes, on_failure)
        self._format1: Format1 | None = None
        self._statements: Statements | None = None
        self._commit_check = CommitCheck(file.db, file.path)
        self._foreign_keys = True
        #: The quirks that the next writes must have, and the connection's current ones.
        self._quirks = self._connected_quirks = Quirks.NONE
        self._drops_samples = False
        self._max_value_bytes = MAX_VALUE_BYTES
        #: Whether the open transaction has changes, and the entries and results that they amount to.
        self.is_dirty = False
        self.prepared: list[tuple[bytes, bytes]] = []
        #: Whether they were made on the event loop, and so are small.
        self._is_small = False
        self._written: set[str] | None = set()

    # ---- the connection ----------------------------------------------------------------------------------------------

    def use_version(self, version: int) -> None:
        """Sets the store's version for the next writes."""
        self._quirks = Quirks.of(self.file.sqlite_of(version))

    @property
    def _has_other_quirks(self) -> bool:
        return self._quirks != self._connected_quirks

    def on_thread[T](self, work: Callable[[], T]) -> Awaitable[T]:
        """Runs work that uses the connection on a thread."""
        self._is_small = False
        return self.workers.write(work)

    def on_loop[T](self, commands: Sequence[list[list[Any]]], work: Callable[[Statements], T]) -> T | None:
        """Runs work for these commands immediately, if they are quick and succeed. Otherwise returns None."""
        statements = self._statements
        if statements is None or statements.changed_schema or self.is_dirty or not self._foreign_keys:
            return None
        if self._checkpoints.is_overdue or self._has_other_quirks or not all(map(statements.are_quick, commands)):
            return None
        limit_time(self.file.db, time.monotonic() + LOOP_TIME_LIMIT_S)
        try:
            self.file.begin()
            self.is_dirty = self._is_small = True
            result = work(statements)
        except SQL_ERRORS:
            result = None
        finally:
            self.file.db.set_progress_handler(None, 0)
        if result is None or statements.may_be_random:
            self.roll_back()
            return None
        return result

    def begin(self, foreign_keys: bool) -> Statements:
        """Prepares the connection for writes. The open transaction must have no changes."""
        self._empty_log_if_overdue()
        if self._statements is None or self._statements.changed_schema or self._has_other_quirks:
            self._reconnect()
            self._statements = Statements(self.file)
        if foreign_keys != self._foreign_keys:
            self.file.set_foreign_keys(foreign_keys)
            self._foreign_keys = foreign_keys
            self._statements.forget()
        self.file.begin()
        self.is_dirty = True
        return self._statements

    @property
    def statements(self) -> Statements:
        """The statements of the transaction that `begin` has opened."""
        assert self._statements is not None
        return self._statements

    def _empty_log_if_overdue(self) -> None:
        if self._checkpoints.is_overdue:
            self._checkpoints.empty_log(self.file.truncate_log, self._end_old_reads)
            self.file.roll_back()

    def release_disk_space(self) -> None:
        """Shrinks the write-ahead log after a large write was rolled back."""
        self._checkpoints.exclusively(self.file.truncate_log)

    def _reconnect(self) -> None:
        self.file.reconnect()
        self._connected_quirks = self._quirks
        self._connected_quirks.configure(self.file.db)
        self._drops_samples = Quirks.NO_SAMPLES in self._quirks and not has_samples(self.file.db)
        self._close_helpers()
        self._commit_check = CommitCheck(self.file.db, self.file.path)
        self._foreign_keys, self._max_value_bytes = True, MAX_VALUE_BYTES

    def _close_helpers(self) -> None:
        self._commit_check.close()
        if self._statements is not None:
            self._statements.functions.close()
        if self._format1 is not None:
            self._format1.close()
        if self._size_reader is not None:
            self._size_reader.close()
        self._statements = self._format1 = self._size_reader = None

    def limit_values(self, size: int) -> None:
        self.statements.functions.max_blob_bytes = size
        if size != self._max_value_bytes:
            limit_values(self.file.db, size)
            self._max_value_bytes = size

    def check_commit(self) -> None:
        """Raises the error that committing the open transaction would raise."""
        self._commit_check.run()

    def roll_back(self) -> None:
        self.is_dirty, self.prepared = False, []
        self.file.roll_back()

    def _commit(self, applied: Applied) -> None:
        assert self._statements is not None
        if self._drops_samples and self._statements.changed_schema:
            drop_samples(self.file.db)
        self._commit_check.allow_commit()
        self.file.commit(applied.index, applied.version)
        self.is_dirty, self.prepared = False, []
        if self._statements.changed_schema:
            self._written = None
        elif self._written is not None:
            self._written |= self._statements.written
        self._statements.written = set()
        self._checkpoints.written()

    def _measure(self, db: sqlite3.Connection) -> None:
        self.size_bytes = used_bytes(db)
        self._unmeasured_bytes, self._measure_at = 0, time.monotonic() + _MEASURE_INTERVAL_S

    def reached(self, index: int) -> None:
        """Records the index in the file, unless the leader is using the transaction. The next commit covers it."""
        if not self.is_dirty:
            self._commit_check.allow_commit()
            self.file.reached(index)

    def replace_content(self, restore: Callable[[], None]) -> None:
        """Restores a snapshot. Blocks on disk I/O."""
        self.roll_back()
        self._reconnect()
        self._checkpoints.exclusively(restore)
        self._measure(self.file.db)

    def close(self) -> None:
        """Interrupts any running SQL, and closes the file. Blocks on disk I/O."""
        self.workers.close()
        self._checkpoints.close()
        with self.workers.writing:
            self.file.close()
            self._close_helpers()

    # ---- applying entries --------------------------------------------------------------------------------------------

    def apply(self, commands: Sequence[Command]) -> Outcomes | Awaitable[Outcomes]:
        """Applies a batch, and returns a function that gives the outcomes one by one."""
        self.use_version(commands[0][1].version)
        outcomes: list[Outcome] = []
        try:
            if self._apply_on_loop(commands, outcomes):
                return self._report(outcomes)
        except (sqlite3.Error, WrongDirectory) as error:
            return self._report([error if is_node_fault(error) else self._local_fault(error)])
        return self._apply_later(commands)

    def _is_prepared(self, commands: Sequence[Command]) -> bool:
        return list(map(_DATA_OF, self.prepared)) == list(map(_DATA_OF, commands))

    def _apply_on_loop(self, commands: Sequence[Command], outcomes: list[Outcome]) -> bool:
        size = sum(map(len, map(_DATA_OF, commands)))
        if size > MAX_LOOP_BATCH_BYTES:
            return False
        if self.is_dirty:
            if not (self._is_small and self._is_prepared(commands)):
                return False
            outcomes += map(_RESULT_OF, self.prepared)
        else:
            if commands[0][1].format < PREPARED_SQL_FORMAT:
                return False
            entries = [entry for data, _ in commands if (entry := read_entry(data)) is not None and not entry.is_alone]
            if len(entries) < len(commands):
                return False
            decoded = [entry.calls[0].statements() for entry in entries]
            deadline = time.monotonic() + LOOP_TIME_LIMIT_S

            def replay(statements: Statements) -> list[Outcome] | None:
                found = []
                for entry, command in zip(entries, decoded):
                    if time.monotonic() > deadline:
                        return None
                    found.append(self.replay(statements, entry, command))
                    if self._quirks and not isinstance(found[-1], bytes):
                        return None  # `_replay_alone` may explain it
                return found

            if (replayed := self.on_loop(decoded, replay)) is None:
                return False
            outcomes += replayed
        self._commit(commands[-1][1])
        self._unmeasured_bytes += size
        if self._unmeasured_bytes > MAX_LOOP_BATCH_BYTES or time.monotonic() > self._measure_at:
            with contextlib.suppress(sqlite3.Error):
                self._size_reader = self._size_reader or connect(self.file.path, timeout=0)
                self._measure(self._size_reader)
        return True

    async def _apply_later(self, commands: Sequence[Command]) -> Outcomes:
        return self._report(await self.on_thread(partial(self._apply_on_thread, commands)))

    def _apply_on_thread(self, commands: Sequence[Command]) -> list[Outcome]:
        outcomes: list[Outcome] = []
        try:
            if self._is_prepared(commands):
                results = list(map(_RESULT_OF, self.prepared))
                self._commit(commands[-1][1])
                outcomes += results
            else:
                if self.is_dirty:
                    self.roll_back()
                (self._apply_format1 if commands[0][1].format < PREPARED_SQL_FORMAT else self._replay_all)(
                    commands, outcomes
                )
            with contextlib.suppress(sqlite3.Error):
                self._measure(self.file.db)
        except Exception as error:
            with contextlib.suppress(sqlite3.Error):
                self.roll_back()
            outcomes.append(error if is_node_fault(error) else self._local_fault(error))
        return outcomes

    def _local_fault(self, error: Exception) -> LocalFault:
        fault = LocalFault(
            f"a write that succeeded on the leader failed here with {type(error).__name__}: {error}; if a restart does "
            f"not help, move {self.file.path} away, and the node rebuilds it"
        )
        fault.__cause__ = error
        return fault

    def _interruptible(self) -> contextlib.AbstractContextManager[object]:
        return self.watchdog.watching(self.file.db, lambda: "closing" if self.workers.is_closed else "")

    def _apply_format1(self, commands: Sequence[Command], outcomes: list[Outcome]) -> None:
        self._written = None
        if self._format1 is None or self._has_other_quirks:
            self._reconnect()
            self._format1 = Format1(self.file, drops_samples=self._drops_samples)
        self._empty_log_if_overdue()
        with self._interruptible():
            for command, applied in commands:
                outcomes.append(self._format1.apply(command, applied))
        self._checkpoints.written()

    def _replay_all(self, commands: Sequence[Command], outcomes: list[Outcome]) -> None:
        for run in _transactions(commands):
            if not run:
                outcomes.append(_not_prepared())
            elif len(run) > 1 and (found := self._commit_if_equal(run)):
                outcomes += found
            else:
                for one in run:
                    outcomes += self._replay_alone(one)

    def _replay_alone(self, one: tuple[Entry, Applied]) -> list[Outcome]:
        if found := self._commit_if_explained(one):
            return found

        # During an upgrade of SQLite, a leader may have run the write with its newer one.
        quirks = self._quirks
        if quirks:
            self._quirks = Quirks.NONE
            try:
                found = self._commit_if_explained(one)
            finally:
                self._quirks = quirks
            if found:
                return found

        found = self._replay_run([one])
        self._commit(one[1])
        return found

    def _commit_if_explained(self, one: tuple[Entry, Applied]) -> list[Outcome]:
        """Commits an entry if it has the leader's results, as it is or with a guess."""
        if found := self._commit_if_equal([one]):
            return found

        entry, _ = one
        reads_changes = self.begin(entry.foreign_keys).schema_reads_changes
        zeroed_guesses: list[Collection[Position]] = [(), *guesses(entry, reads_changes)]
        add_column_guesses: list[AddColumn | None] = [*AddColumn.guesses(entry)] or [None]
        for guess in starmap(Guess, product(zeroed_guesses, add_column_guesses)):
            if guess != _NO_GUESS and (found := self._commit_if_equal([one], guess)):
                return found
        self.roll_back()
        return []

    def _replay_run(self, run: list[tuple[Entry, Applied]], guess: Guess = _NO_GUESS) -> list[Outcome]:
        statements = self.begin(run[0][0].foreign_keys)
        with self._interruptible():
            return [self.replay(statements, entry, guess=guess) for entry, _ in run]

    def _commit_if_equal(self, run: list[tuple[Entry, Applied]], guess: Guess = _NO_GUESS) -> list[Outcome]:
        """Commits entries if they have the leader's results. Otherwise rolls them back, and returns no outcomes."""
        try:
            found = self._replay_run(run, guess)
            if all(isinstance(outcome, bytes) for outcome in found):
                self._commit(run[-1][1])
                return found
        except _STATEMENT_ERRORS as error:
            if is_node_fault(error):
                raise
        self.roll_back()
        return []

    def replay(
        self,
        statements: Statements,
        entry: Entry,
        decoded: list[list[Any]] | None = None,
        *,
        guess: Guess = _NO_GUESS,
    ) -> Outcome:
        """Runs an entry in the open transaction, and returns its outcome. `decoded` is its command, if that is quick."""
        self.limit_values(entry.max_value_bytes)
        if decoded and (result := statements.run_single_write(decoded)):
            return result if statements.check == entry.check else _result_differs()
        statements.begin_write(
            is_interactive=entry.is_interactive, last_row_id=entry.last_row_id, keeps_counters=entry.keeps_counters
        )
        result, differs = b"", False
        positions: dict[int, set[int]] = {}
        for number, position in guess.zeroed:
            positions.setdefault(number, set()).add(position)
        for number, call in enumerate(entry.calls):
            try:
                command = decoded or call.statements()
                result = statements.run(
                    command,
                    call.time,
                    call.seed,
                    zeroed=positions.get(number, ()),
                    add_column=guess.add_column,
                    is_replay=True,
                )
                differs |= call.fails
            except _STATEMENT_ERRORS as error:
                if not call.fails or is_node_fault(error) or not self.file.db.in_transaction:
                    raise
        if differs or statements.check != entry.check:
            return _result_differs()
        return NO_RESULTS if entry.is_interactive else result

    def _report(self, outcomes: list[Outcome]) -> Outcomes:
        written, self._written = self._written, set()
        self._on_commit(written)
        left = iter(outcomes)

        def outcome(_command: bytes) -> bytes:
            one = next(left)
            if isinstance(one, bytes):
                return one
            raise one

        return outcome


def _transactions(commands: Sequence[Command]) -> Iterator[list[tuple[Entry, Applied]]]:
    """Groups the entries that can share a transaction. An empty group stands for a command that is not an entry."""
    run: list[tuple[Entry, Applied]] = []
    for data, applied in commands:
        entry = read_entry(data)
        if run and (entry is None or entry.is_alone or run[-1][0].is_alone):
            yield run
            run = []
        if entry is None:
            yield []
        else:
            run.append((entry, applied))
    if run:
        yield run


def _result_differs() -> ResultDiffers:
    return ResultDiffers("this write had another result on the leader; the nodes' rows or SQLite builds differ")


def _not_prepared() -> Refused:
    return Refused(
        "the write had no effect, because a leader of an older release logged it while the cluster was being upgraded; "
        "retry it",
        code=NOT_PREPARED,
    )
