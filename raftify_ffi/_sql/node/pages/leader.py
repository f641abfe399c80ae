"""The leader's step (S27): runs each write on the overlay, and logs the pages that it has changed.

Every command is its own transaction, so any failure is a rejection without an effect. Only damage stops the node.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, TypeVar

from ...._errors import DiskFull, QuotaExceeded, Refused
from ...._model.prepare import FULL, WAIT, DiskRoom, Fragment, PrepareBatch, Proposal, Reply, Verdict
from ...._model.quota import format_size
from ...._model.store_interface import Host
from ...commands import count_statements, read_texts
from ...controls import check_command, check_in_transaction, frees_space
from ...errors import stale_snapshot
from ...format import NO_RESULTS, Action, Begin, Request, read_request, with_counters
from ...syntax import Kind, classify, is_write
from ..limits import DEADLINE_PASSED, LimitExceeded, RunningSql, Watchdog, WriteLimits
from ..lock_holder import OpenTransaction
from ..transfers import Transfer, batch_bytes, cursor_lost
from ..write_lock import BATCH_TIME_LIMIT_S, WriteLock
from .disk import RoomWait, rounded_room
from .file import PageFile
from .library import WRITE_FAILURES, NeedsThread, Stopped
from .native import PAGE_BYTES, Commit, Writer

T = TypeVar("T")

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
#: How far a transaction may take the database beyond its quota. Small writes can therefore reach the quota, which makes
#: the cluster report it, and they need not look it up.
_QUOTA_MARGIN_BYTES: Final = 256 << 10
#: How long a `VACUUM` without room waits in any case, because members truncate their write-ahead logs unannounced.
_VACUUM_WAIT_S: Final = 3.0
#: The most changed pages that a transaction keeps in memory, and the most disk space that a member needs for each byte.
_MAX_UNSPILLED_BYTES: Final = 6 << 20
_DISK_BYTES_PER_BYTE: Final = 4
_UNLIMITED_BYTES: Final = 1 << 63


class PageLeader(WriteLock[OpenTransaction]):
    """Gives verdicts on proposed commands."""

    def __init__(self, file: PageFile, writer: Writer, limits: WriteLimits, watchdog: Watchdog, host: Host) -> None:
        super().__init__(limits, host)
        self._file, self._writer, self._watchdog = file, writer, watchdog
        #: Whether the last verdict was a fragment, so that the next batch is the same command.
        self._has_fragments = False
        #: Whether the current batch has logged anything.
        self._has_logged = False
        self._disk: DiskRoom | None = None
        #: Whether the current batch is full, but may write into free pages.
        self._is_reusing = False
        #: Whether the latest transaction has run a statement that does not free space.
        self._has_added = False
        #: The arguments of the latest `Writer.limit_disk`.
        self._room, self._frees_space, self._for_freeing = _UNLIMITED_BYTES, False, 0
        self._room_wait = RoomWait()
        #: Whether the current batch has a commit that waits for disk space.
        self._is_commit_waiting = False

    def prepare(self, batch: PrepareBatch) -> list[Verdict] | Awaitable[list[Verdict]]:
        self._has_logged, self._disk = False, batch.disk
        self._is_reusing = batch.full and self._may_use_free_pages(batch)
        if self._has_fragments:
            return self._prepare_later(batch, lambda: [self._next_entry()])
        verdicts: list[Verdict] = []
        if self._open is None:
            self._writer.start_round()
            must_wait = batch.waiting or batch.interrupted or self._reserved_until is not None
            if not must_wait and not (batch.full and self._room_wait.is_freeing(batch.disk)):
                verdicts = self._prepare_on_loop(batch)
        if len(verdicts) == len(batch.proposals):
            return verdicts
        return self._prepare_later(batch, partial(self._decide_verdicts, batch, verdicts))

    def _prepare_on_loop(self, batch: PrepareBatch) -> list[Verdict]:
        """Returns the verdicts for the quick writes at the start of a batch."""
        verdicts: list[Verdict] = []
        ends = time.monotonic() + _LOOP_TIME_LIMIT_S
        self._limit_disk(False)
        write = partial(self._writer.write, quick=True, max_size=self._file.size_bytes + _QUOTA_MARGIN_BYTES)
        for command, _ in batch.proposals:
            if len(command) > _MAX_LOOP_COMMAND_BYTES or read_request(command) is not None:
                break
            try:
                verdicts.append(self._run_command(command, read_texts(command), batch, write))
            except (NeedsThread, Stopped, DiskFull):
                break
            except WRITE_FAILURES as error:
                verdicts.append(self._rejection(error))
            if self._has_fragments or time.monotonic() > ends:
                break
        return verdicts

    async def _prepare_later(self, batch: PrepareBatch, judge: Callable[[], list[Verdict]]) -> list[Verdict]:
        had_fragments, self._is_commit_waiting = self._has_fragments, False
        try:
            verdicts = await self._file.workers.run(judge, writes=True, block_s=_LOOP_WAIT_S)
        finally:
            transfer = None if self._open is None else self._open.transfer
            self._writer.delivered(0 if transfer is None else transfer.kept_bytes)
        if not had_fragments:  # the batch of a fragment does not count the waiting commands
            self._schedule_waiting(batch, verdicts)
        if self._is_commit_waiting or (had_fragments and not self._has_fragments):
            batch.wake()
        return verdicts

    def forget_transaction(self) -> None:
        if self._open is not None:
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
        self._has_logged, self._has_fragments = True, commit.is_fragment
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

    def _watched(self, run: Callable[..., T], *arguments: object, deadline: float | None) -> T:
        """Makes a call of the writer that stops if its transaction is cancelled or the node stops."""
        with RunningSql(self._watchdog, self._writer, self._interruption):
            return run(*arguments, None if deadline is None else max(0.0, deadline - time.monotonic()))

    def _read_texts(self, command: bytes, deadline: float | None) -> list[list[Any]]:
        """Decodes the SQL of a command, once the pool has room for it."""
        if len(command) > _MAX_LOOP_COMMAND_BYTES:
            size = len(command) + _STATEMENT_BYTES * count_statements(command)
            self._watched(self._writer.reserve, size, deadline=deadline)
        return read_texts(command)

    def _within_quota(self, run: Callable[..., T], statements: list[list[Any]]) -> Callable[..., T]:
        """Limits a call of the writer to the members' disks, and to the quota unless its statements free space."""
        frees = frees_space(statements)
        self._has_added = not frees or (self._has_added and self._open is not None)
        # The statements of an interactive transaction log nothing, and its commit waits for the space being freed.
        self._limit_disk(not self._has_added, counts_freed=self._open is not None)
        quota = None if frees else self._host.state_quota() if self._open is None else self._open.quota
        return run if quota is None else partial(run, max_size=quota + _QUOTA_MARGIN_BYTES)

    def _limit_disk(self, frees: bool, *, counts_freed: bool = False) -> None:
        disk, room, for_freeing = self._disk, _UNLIMITED_BYTES, 0
        if disk is not None:
            room = disk.for_freeing if frees else disk.for_growth
            room = rounded_room(min(room + disk.being_freed, _UNLIMITED_BYTES) if counts_freed else room)
            for_freeing = rounded_room(disk.for_freeing) if self._file.size_bytes < self._file.total_bytes else 0
        if (room, frees, for_freeing) != (self._room, self._frees_space, self._for_freeing):
            self._room, self._frees_space, self._for_freeing = room, frees, for_freeing
            self._writer.limit_disk(room, frees, for_freeing)

    def _may_use_free_pages(self, batch: PrepareBatch) -> bool:
        """Returns whether only the disks make a batch full, and its writes may fit without enlarging the file."""
        size = sum(len(command) + _STATEMENT_BYTES for command, _ in batch.proposals)
        lacks_room = batch.disk is not None and batch.disk.for_growth < size * _DISK_BYTES_PER_BYTE
        return lacks_room and self._file.size_bytes < self._file.total_bytes and self._is_short()

    def _lack_of_room(self, error: DiskFull) -> str:
        reason = (self._disk and self._disk.reason) or f"{error}; free some disk space"
        return f"it needs more disk space than is left: {reason}"

    def _is_short(self) -> bool:
        """Returns whether a full state is below its quota, so that the disks are the cause."""
        return self._file.size_bytes < (self._host.state_quota() or _UNLIMITED_BYTES)

    def _interruption(self) -> str:
        if (tx := self._open) is not None and tx.id in self._watchdog.cancelled:
            return "was cancelled"
        return "was interrupted" if self.is_interrupted or self._file.workers.is_closed else ""

    def _write_rejection(self, error: Exception) -> Refused | QuotaExceeded:
        if isinstance(error, DiskFull) and self._is_reusing and not self._frees_space:
            return QuotaExceeded(
                f"the write was rolled back, because {self._lack_of_room(error)}. Otherwise, write less at a time"
            )
        if isinstance(error, Stopped) and error.reason == "quota":
            return QuotaExceeded(
                "the write was rolled back, because the database would exceed its state quota of "
                f"{format_size(self._host.state_quota() or 0)}; delete data, or raise the quota with raftify_cli quota set"
            )
        return self._rejection(error)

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
            smaller = "delete in smaller batches" if self._frees_space else "write less at a time"
            reason = f"{self._lack_of_room(error)}. Otherwise, {smaller}"
            refused = LimitExceeded(f"the write was rolled back, because {reason}")
        else:
            refused = LimitExceeded(f"the write was rolled back, because of an error on the leader: {error}")
        data = {**(refused.data or {}), "in_transaction": self._open is not None and self._writer.in_transaction}
        if self._open is not None and self._open.options.total_changes is not None:
            data["counters"] = list(self._writer.counters())
        return Refused(str(refused), code=refused.code, data=data, committed=False)

    # ---- a write that is its own transaction -------------------------------------------------------------------------

    def _run_command(
        self, command: bytes, statements: list[list[Any]], batch: PrepareBatch, write: Callable[[bytes, bool], Commit]
    ) -> Verdict:
        is_plain = all(classify(sql).kind in (Kind.READ, Kind.WRITE) for sql in {sql for (sql,) in statements})
        foreign_keys = is_plain or check_command(statements)
        if batch.full and not (self._is_reusing or frees_space(statements)):
            return FULL
        return self._accept(write(command, foreign_keys))

    def _write(self, proposal: Proposal, batch: PrepareBatch) -> tuple[Verdict, bool]:
        verdict = WAIT if self._room_wait.continues(proposal, batch.disk) else self._try_write(proposal, batch)
        if verdict is FULL and self._is_short() and self._room_wait.after_failure(proposal, batch.disk, 0.0):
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
            write = partial(self._watched, self._within_quota(self._writer.write, statements), deadline=deadline)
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
            reason = (
                f"{self._lack_of_room(error)}. It needs up to {format_size(2 * size)}, and less after you delete rows"
            )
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
                self._limit_disk(False)
                writer.begin(options.foreign_keys, options.last_row_id, options.total_changes or 0)
                max_size = self._file.size_bytes + _QUOTA_MARGIN_BYTES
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
        self._has_added = False
        return OpenTransaction(id, options, quota=self._host.state_quota())

    def _roll_back(self) -> None:
        self._writer.rollback()

    def _continue(self, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        if request.action is Action.COMMIT and self._open is not None and self._open.id == request.id:
            if self._may_need_freed_space() and self._room_wait.after_failure(proposal, batch.disk, 0.0):
                self._is_commit_waiting = True
                return WAIT
            self._room_wait.end()
        return super()._continue(request, proposal, batch)

    def _will_have_room(self, batch: PrepareBatch) -> bool:
        return batch.disk is not None and batch.disk.being_freed > 0 and self._is_short()

    def _may_need_freed_space(self) -> bool:
        """A commit that does not fit cannot be repeated, so this uses an upper bound on the transaction's size."""
        if (disk := self._disk) is None or not disk.being_freed:
            return False
        size = self._file.database.disk_usage().temporary_bytes + _MAX_UNSPILLED_BYTES
        return size * _DISK_BYTES_PER_BYTE > (disk.for_growth if self._has_added else disk.for_freeing)

    def _step(self, tx: OpenTransaction, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        writer, transfer, tx.transfer = self._writer, tx.transfer, None
        try:
            if request.header is not None and request.header.after is not None:
                if transfer is None or not transfer.is_next(request.header.after):
                    raise cursor_lost()
                answers = self._watched(writer.fetch, batch_bytes(request.header), deadline=proposal.deadline)
                return self._reply(tx, transfer, answers)
            if request.action is Action.RUN:
                statements = self._read_texts(request.command, proposal.deadline)
                check_in_transaction(statements, tx.options.foreign_keys)
                if batch.full and not (self._is_reusing or frees_space(statements) or self._will_have_room(batch)):
                    self._abort("the database has reached its quota")
                    return FULL
                run = self._within_quota(partial(writer.run, batch_bytes=batch_bytes(request.header)), statements)
                answers = self._watched(run, request.command, deadline=proposal.deadline)
                if request.header is None:
                    return Reply(answers)
                tx.latest_sql = statements
                return self._reply(tx, Transfer(self._limits), answers)
            self._limit_disk(not self._has_added)
            commit = self._watched(writer.commit, NO_RESULTS, deadline=proposal.deadline)
        except WRITE_FAILURES as error:
            rejection = self._write_rejection(error)
            if not writer.in_transaction:
                self._abort("a statement failed")
            return rejection
        if commit.changed_pages:
            self._end("its commit did not reach the log")
            return self._accept(commit)
        self._end("it changed nothing")
        writer.discard()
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
