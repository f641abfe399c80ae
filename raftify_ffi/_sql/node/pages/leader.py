"""The leader's step (S27): runs each write on the overlay, and logs the pages that it has changed.

Every command is its own transaction, so any failure is a rejection without an effect. Only damage stops the node.
"""

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from ...._errors import DiskFull, QuotaExceeded, Refused
from ...._model.prepare import FULL, WAIT, Fragment, PrepareBatch, Proposal, Reply, Verdict
from ...._model.quota import format_size
from ...._model.store_interface import Host
from ...commands import count_statements, read_texts
from ...controls import check_command, check_in_transaction
from ...errors import Rollback, stale_snapshot
from ...format import NO_RESULTS, REQUEST_PREFIX, Action, Begin, Request, with_counters
from ...syntax import Kind, classify, is_write
from ..leader import BATCH_TIME_LIMIT_S, Leader
from ..limits import DEADLINE_PASSED, LimitExceeded, RunningSql, Watchdog, WriteLimits
from ..lock_holder import OpenTransaction
from ..transfers import Transfer, batch_bytes, cursor_lost
from .file import PageFile
from .library import WRITE_FAILURES, NeedsThread, Stopped
from .native import PAGE_BYTES, Commit, Writer
from .space import RoomWait, SpaceRules

#: A batch moves to a thread after this long, and at a command of this size.
_LOOP_TIME_LIMIT_S: Final = 0.01
_MAX_LOOP_COMMAND_BYTES: Final = 256 << 10
#: How long the event loop blocks for that thread. A transaction's statements cannot try the loop itself, because SQLite
#: rolls the whole transaction back if a write is interrupted.
_LOOP_WAIT_S: Final = 0.005
#: The memory that a decoded statement needs besides its text.
_STATEMENT_BYTES: Final = 200
#: A session may have to keep the answer to an autocommit request for a retry.
_MAX_AUTOCOMMIT_ANSWER_BYTES: Final = 64 << 10
#: How long a `VACUUM` without room waits in any case, because members truncate their write-ahead logs unannounced.
_VACUUM_WAIT_S: Final = 3.0


class PageLeader(Leader[OpenTransaction]):
    """Runs the SQL of the commands that the write lock admits."""

    def __init__(self, file: PageFile, writer: Writer, limits: WriteLimits, watchdog: Watchdog, host: Host) -> None:
        super().__init__(limits, host)
        self._file = file
        self._writer = writer
        self._watchdog = watchdog
        self._space = SpaceRules(file, writer, host)
        self._room_wait = RoomWait()
        #: Whether the last verdict was a fragment, so that the next batch is the same command.
        self._has_fragments = False
        #: Whether the current batch has logged anything.
        self._has_logged = False
        #: Whether the current batch has a commit that waits for disk space.
        self._is_commit_waiting = False

    def prepare(self, batch: PrepareBatch) -> list[Verdict] | Awaitable[list[Verdict]]:
        self._has_logged = False
        self._space.start_batch(batch)
        if self._has_fragments:
            return self._prepare_later(batch, lambda: [self._next_entry()])

        verdicts: list[Verdict] = []
        if self._lock.holder is None:
            self._writer.start_round()
            must_wait = batch.waiting or batch.interrupted or self._lock.reserved_until is not None
            awaits_room = batch.full and self._room_wait.is_freeing(batch.disk)
            if not (must_wait or awaits_room or batch.proposals[0].command.startswith(REQUEST_PREFIX)):
                verdicts = self._prepare_on_loop(batch)
        if len(verdicts) == len(batch.proposals):
            return verdicts
        return self._prepare_later(batch, partial(self._decide_verdicts, batch, verdicts))

    def _prepare_on_loop(self, batch: PrepareBatch) -> list[Verdict]:
        """Returns the verdicts for the quick writes at the start of a batch."""
        verdicts: list[Verdict] = []
        ends = time.monotonic() + _LOOP_TIME_LIMIT_S
        write = partial(self._writer.write, quick=True, max_size=self._space.limit_small_write())
        for command, _ in batch.proposals:
            if len(command) > _MAX_LOOP_COMMAND_BYTES or command.startswith(REQUEST_PREFIX):
                break
            try:
                verdicts.append(self._run_command(command, read_texts(command), batch, write))
            except NeedsThread, Stopped, DiskFull:
                break
            except WRITE_FAILURES as error:
                verdicts.append(self._rejection(error))
            if self._has_fragments or time.monotonic() > ends:
                break
        return verdicts

    async def _prepare_later(self, batch: PrepareBatch, judge: Callable[[], list[Verdict]]) -> list[Verdict]:
        had_fragments = self._has_fragments
        self._is_commit_waiting = False
        try:
            verdicts = await self._file.workers.run(judge, writes=True, block_s=_LOOP_WAIT_S)
        finally:
            if self._writer.is_charged or self._writer.has_more_rows:
                transfer = None if self._lock.holder is None else self._lock.holder.transfer
                self._writer.delivered(0 if transfer is None else transfer.kept_bytes)

        if not had_fragments:  # the batch of a fragment does not count the waiting commands
            self._schedule_waiting(batch, verdicts)
        if self._is_commit_waiting or (had_fragments and not self._has_fragments):
            batch.wake()
        return verdicts

    def forget_transaction(self) -> None:
        if self._lock.holder is not None:
            super().forget_transaction()
            self._writer.rollback()

    async def discard(self) -> None:
        self.stop_timer()
        super().forget_transaction()
        self._has_fragments = False
        if not self._file.workers.is_closed:
            await self._file.workers.write(self._writer.discard)

    # ---- running SQL -------------------------------------------------------------------------------------------------

    def _accept(self, commit: Commit) -> Verdict:
        self._has_logged = True
        self._has_fragments = commit.is_fragment
        if commit.is_fragment:
            self._room_wait.note_fragment()
        elif commit.unerased_pages:
            self._host.warn(
                f"{format_size(commit.unerased_pages * PAGE_BYTES)} of deleted data were not erased, because the disks "
                "are short of space. Backups contain that data until its pages are reused; run VACUUM to erase it"
            )
        return Fragment(commit.entry) if commit.is_fragment else commit.entry

    def _next_entry(self) -> Verdict:
        self._has_fragments = False
        try:
            return self._accept(self._writer.next_entry())
        except WRITE_FAILURES as error:
            return self._rejection(error)

    def _watched[T](self, run: Callable[..., T], *arguments: object, deadline: float | None) -> T:
        """Makes a call of the writer that stops if its transaction is cancelled or the node stops."""
        with RunningSql(self._watchdog, self._writer, self._interruption):
            return run(*arguments, None if deadline is None else max(0.0, deadline - time.monotonic()))

    def _read_texts(self, command: bytes, deadline: float | None) -> list[list[Any]]:
        """Decodes the SQL of a command, once the pool has room for it."""
        if len(command) > _MAX_LOOP_COMMAND_BYTES:
            size = len(command) + _STATEMENT_BYTES * count_statements(command)
            self._watched(self._writer.reserve, size, deadline=deadline)
        return read_texts(command)

    def _interruption(self) -> str:
        if (tx := self._lock.holder) is not None and tx.id in self._watchdog.cancelled:
            return "was cancelled"
        return "was interrupted" if self.is_interrupted or self._file.workers.is_closed else ""

    def _write_rejection(self, error: Exception) -> Refused | QuotaExceeded:
        return self._space.quota_error(error) or self._rejection(error)

    def _rejection(self, error: Exception) -> Refused:
        """Converts a failure for its caller."""
        if isinstance(error, Stopped):
            reasons = {"interrupt": self._interruption(), "deadline": DEADLINE_PASSED}
            reason = reasons[error.reason] if error.reason in reasons else self._limits.exceeded(error.reason)
            refused: Refused = LimitExceeded(f"the write was rolled back, because it {reason}")
            refused.data = {} if error.statement is None else {"statement": error.statement}
        elif isinstance(error, Refused):
            refused = error
            if (error.data or {}).get("sqlite_errorname") == "SQLITE_TOOBIG":
                refused = Refused(f"{error}: {self._limits.value_limit}", code=error.code, data=error.data)
        elif isinstance(error, DiskFull):
            refused = LimitExceeded(self._space.disk_full_message(error))
        else:
            refused = LimitExceeded(f"the write was rolled back, because of an error on the leader: {error}")
        data = {**(refused.data or {}), "in_transaction": self._lock.holder is not None and self._writer.in_transaction}
        if self._lock.holder is not None and self._lock.holder.options.total_changes is not None:
            data["counters"] = list(self._writer.counters())
        return Refused(str(refused), code=refused.code, data=data, committed=False)

    # ---- a write that is its own transaction -------------------------------------------------------------------------

    def _run_command(
        self, command: bytes, statements: list[list[Any]], batch: PrepareBatch, write: Callable[[bytes, bool], Commit]
    ) -> Verdict:
        is_plain = all(classify(sql).kind in (Kind.READ, Kind.WRITE) for sql in {sql for (sql,) in statements})
        foreign_keys = is_plain or check_command(statements)
        if batch.full and not self._space.accepts_when_full(statements):
            return FULL
        return self._accept(write(command, foreign_keys))

    def _write(self, proposal: Proposal, batch: PrepareBatch) -> tuple[Verdict, bool]:
        verdict = WAIT if self._room_wait.continues(proposal, batch.disk) else self._try_write(proposal, batch)
        if (
            verdict is FULL
            and self._space.is_below_quota()
            and self._room_wait.after_failure(proposal, batch.disk, 0.0)
        ):
            verdict = WAIT
        if verdict is not WAIT:
            self._room_wait.end()
        return verdict, verdict is WAIT

    def _try_write(self, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        deadline, follows_other_writes = proposal.deadline, self._has_logged
        if follows_other_writes:  # a slow write starts the next batch, so that it does not delay the earlier ones
            deadline = time.monotonic() + BATCH_TIME_LIMIT_S
        statements = []
        try:
            statements = self._read_texts(proposal.command, deadline)
            limited = partial(self._writer.write, max_size=self._space.limit_write(statements))
            write = partial(self._watched, limited, deadline=deadline)
            return self._run_command(proposal.command, statements, batch, write)
        except WRITE_FAILURES as error:
            is_full = isinstance(error, DiskFull)
            if follows_other_writes and (is_full or (isinstance(error, Stopped) and error.reason == "deadline")):
                return WAIT
            is_vacuum = any(classify(sql).verb == "VACUUM" for (sql,) in statements)
            if is_full and self._room_wait.after_failure(proposal, batch.disk, _VACUUM_WAIT_S if is_vacuum else 0.0):
                return WAIT
            if is_vacuum and isinstance(error, (Stopped, DiskFull)):
                return self._vacuum_rejection(error)
            return self._write_rejection(error)

    def _vacuum_rejection(self, error: Stopped | DiskFull) -> Refused:
        """A `VACUUM` cannot be split, so its errors name other ways out."""
        size, limits = self._file.size_bytes, self._limits
        if isinstance(error, DiskFull):
            lack = self._space.lack_of_room(error)
            reason = f"{lack}. It needs up to {format_size(2 * size)}, and less after you delete rows"
        elif error.reason == "max_write_bytes":
            reason = (
                f"it rewrites the whole database, which exceeds max_write_bytes={limits.max_write_bytes}; raise that "
                f"setting of SqliteStore on every node, as with --sql-setting max_write_bytes={(size * 9 // 8 >> 20) + 1}MiB"
            )
        elif error.reason == "write_timeout":
            reason = f"it exceeded write_timeout={limits.write_timeout:g} seconds; raise that setting of SqliteStore"
        else:
            return self._rejection(error)
        return self._rejection(LimitExceeded(f"the VACUUM had no effect, because {reason}"))

    def _autocommit(self, request: Request, batch: PrepareBatch) -> Verdict:
        writer, options = self._writer, request.begin or Begin()
        try:
            check_in_transaction(
                self._read_texts(request.command, time.monotonic() + BATCH_TIME_LIMIT_S), options.foreign_keys
            )
            if not batch.full:
                max_size = self._space.limit_small_write()
                writer.begin(options.foreign_keys, options.last_row_id, options.total_changes or 0)
                run = partial(writer.run, max_size=max_size, batch_bytes=_MAX_AUTOCOMMIT_ANSWER_BYTES)
                answers = self._watched(run, request.command, deadline=time.monotonic() + BATCH_TIME_LIMIT_S)
                if len(answers) <= _MAX_AUTOCOMMIT_ANSWER_BYTES and not writer.has_more_rows:
                    result = self._with_counters(options, answers)
                    return self._accept(self._watched(writer.commit, result, deadline=None))
        except WRITE_FAILURES:
            pass  # the interactive transaction reports it, and keeps what `OR FAIL` keeps
        writer.rollback()
        return super()._autocommit(request, batch)

    # ---- interactive transactions ------------------------------------------------------------------------------------

    def _begin(self, id: bytes, options: Begin) -> OpenTransaction | Refused:
        if options.read_index is not None and self._file.changed_at > options.read_index:
            return stale_snapshot()
        try:
            self._writer.begin(options.foreign_keys, options.last_row_id, options.total_changes or 0)
        except WRITE_FAILURES as error:
            return self._rejection(error)
        return OpenTransaction(id, options, quota=self._host.state_quota())

    def _roll_back(self) -> None:
        self._writer.rollback()

    def _step(self, tx: OpenTransaction, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        transfer = tx.transfer
        tx.transfer = None
        try:
            if request.header is not None and request.header.after is not None:
                if transfer is None or not transfer.is_next(request.header.after):
                    raise cursor_lost()
                answers = self._watched(self._writer.fetch, batch_bytes(request.header), deadline=proposal.deadline)
                return self._reply(tx, transfer, answers)
            if request.action is not Action.RUN:
                return self._commit(tx, proposal, batch)

            statements = self._read_texts(request.command, proposal.deadline)
            check_in_transaction(statements, tx.options.foreign_keys)
            if batch.full and not (self._space.accepts_when_full(statements) or self._space.will_have_room()):
                self._abort(Rollback.QUOTA)
                return FULL

            max_size = self._space.limit_statements(tx, statements)
            run = partial(self._writer.run, max_size=max_size, batch_bytes=batch_bytes(request.header))
            answers = self._watched(run, request.command, deadline=proposal.deadline)
            if request.header is None:
                return Reply(answers)
            tx.latest_sql = statements
            return self._reply(tx, Transfer(self._limits), answers)
        except WRITE_FAILURES as error:
            rejection = self._write_rejection(error)
            if not self._writer.in_transaction:
                self._abort(Rollback.STATEMENT_FAILED)
            return rejection

    def _commit(self, tx: OpenTransaction, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        if self._space.may_need_freed_space(tx) and self._room_wait.after_failure(proposal, batch.disk, 0.0):
            self._is_commit_waiting = True
            return WAIT
        self._room_wait.end()

        self._space.limit_commit(tx)
        commit = self._watched(self._writer.commit, NO_RESULTS, deadline=proposal.deadline)
        if commit.changed_pages:
            self._end(Rollback.COMMIT_NOT_LOGGED)  # what a retry hears if the entry is lost
            return self._accept(commit)

        self._writer.discard()
        self._end(Rollback.UNCHANGED)
        return Reply(NO_RESULTS)

    def _reply(self, tx: OpenTransaction, transfer: Transfer, answers: bytes) -> Reply:
        try:
            reply = transfer.reply(answers, self._writer.has_more_rows)
        except Refused:
            if any(is_write(sql) for (sql,) in tx.latest_sql):  # its caller sees it fail, so its changes must not stay
                self._writer.rollback()
            raise
        tx.transfer = transfer
        return Reply(reply if self._writer.has_more_rows else self._with_counters(tx.options, reply))

    def _with_counters(self, options: Begin, answers: bytes) -> bytes:
        return answers if options.total_changes is None else with_counters(self._writer.counters(), answers)
