"""The leader's step (S27): runs each write before it is logged, and holds the open interactive transaction.

A write is logged only if it has succeeded and its `COMMIT` would succeed. Any error here is a rejection, except damage
to the file.
"""

import contextlib
import random
import sqlite3
import time
from collections.abc import Awaitable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from ..._apply.faults import is_node_fault
from ..._errors import Refused
from ..._model.prepare import FULL, WAIT, PrepareBatch, Proposal, Reply, Verdict
from ..._model.store_interface import Host
from ..commands import read_command, write_command
from ..controls import check_command, check_in_transaction, frees_space
from ..errors import Rollback, refusal_of, stale_snapshot
from ..format import NO_RESULTS, Action, Begin, Call, Entry, Request, write_entry
from ..node.leader import BATCH_TIME_LIMIT_S, Leader
from ..node.limits import LimitExceeded, WriteLimits
from ..node.lock_holder import OpenTransaction
from ..syntax import Kind, classify, is_leader_only
from .budget import Budget, stopping_functions
from .file import is_local_damage, says_damaged, used_bytes
from .plans import LOOP_TIME_LIMIT_S
from .sql_text import as_query_plan
from .statements import LeftChanges, Statements
from .writer import MAX_LOOP_BATCH_BYTES, SQL_ERRORS, Writer

_CALL_OVERHEAD_BYTES: Final = 32

_seeds: Final = random.SystemRandom()


@dataclass(kw_only=True)
class StatementTransaction(OpenTransaction):
    """An interactive transaction, with the commands that its entry will hold."""

    statements: Statements
    calls: list[Call] = field(default_factory=list)
    size: int = 0
    budget: Budget | None = None


class StatementLeader(Leader[StatementTransaction]):
    """Gives verdicts on proposed commands."""

    def __init__(self, writer: Writer, limits: WriteLimits, host: Host) -> None:
        super().__init__(limits, host)
        self._writer = writer
        self._wal = writer.file.path.with_name(f"{writer.file.path.name}-wal")

    def prepare(self, batch: PrepareBatch) -> list[Verdict] | Awaitable[list[Verdict]]:
        self._writer.use_version(batch.version)
        if self._open is None and not batch.waiting and not batch.full and (verdicts := self._prepare_on_loop(batch)):
            return verdicts
        return self._prepare_later(batch)

    async def discard(self) -> None:
        """Drops all uncommitted work."""
        self.stop_timer()
        self.forget_transaction()
        if self._writer.is_dirty and not self._writer.workers.is_closed:
            await self._writer.on_thread(self._writer.roll_back)

    # ---- batches -----------------------------------------------------------------------------------------------------

    def _prepare_on_loop(self, batch: PrepareBatch) -> list[Verdict] | None:
        commands, _ = zip(*batch.proposals)
        if sum(map(len, commands)) > MAX_LOOP_BATCH_BYTES:
            return None
        try:
            decoded = list(map(read_command, commands))
        except Refused:
            return None
        deadline = time.monotonic() + LOOP_TIME_LIMIT_S

        def run(statements: Statements) -> list[Verdict] | None:
            verdicts: list[Verdict] = []
            self._writer.limit_values(self._limits.max_value_bytes)
            for data, command in zip(commands, decoded):
                if time.monotonic() > deadline:
                    batch.wake()
                    return verdicts + [WAIT] * (len(decoded) - len(verdicts)) if verdicts else None
                call = Call(data, batch.time, 0)  # a quick statement draws no random numbers
                result = statements.run_single_write(command) or self._run(statements, command, call)
                if statements.may_be_random:
                    return None
                verdicts.append(self._accept(self._entry(statements, [call]), result))
            return verdicts

        return self._writer.on_loop(decoded, run)

    async def _prepare_later(self, batch: PrepareBatch) -> list[Verdict]:
        def run() -> list[Verdict]:
            if self._open is None and self._writer.is_dirty:
                self._writer.roll_back()
            return self._decide_verdicts(batch)

        return self._schedule_waiting(batch, await self._writer.on_thread(run))

    # ---- running SQL -------------------------------------------------------------------------------------------------

    def _run(self, statements: Statements, command: list[list[Any]], call: Call, *, logged: bool = True) -> bytes:
        self._writer.limit_values(self._limits.max_value_bytes)
        statements.begin_write()
        return statements.run(command, call.time, call.seed, logged=logged)

    def _entry(self, statements: Statements, calls: list[Call]) -> Entry:
        return Entry(calls, statements.check, self._limits.max_value_bytes, keeps_counters=True)

    def _accept(self, entry: Entry, result: bytes) -> bytes:
        data = write_entry(entry)
        self._writer.prepared.append((data, result))
        return data

    @contextlib.contextmanager
    def _within(self, budget: Budget, follows_other_writes: bool = False) -> Iterator[None]:
        """Enforces the limits on a block. With `follows_other_writes` it stops early, because those wait for it."""
        writer, file, tx = self._writer, self._writer.file, self._open
        size, written, started = used_bytes(file.db), budget.written, time.monotonic()

        def check() -> str:
            if tx is not None and tx.id in writer.watchdog.cancelled:
                return "was cancelled"
            if (
                writer.workers.is_closed
                or self.is_interrupted
                or (follows_other_writes and time.monotonic() - started > BATCH_TIME_LIMIT_S)
            ):
                return "was interrupted"
            return budget.exceeded()

        with writer.watchdog.watching(file.db, check) as watch, stopping_functions(watch):
            try:
                yield
            except SQL_ERRORS:
                if not watch.reason:
                    raise
        if reason := watch.reason or budget.exceeded(written + used_bytes(file.db) - size):
            raise LimitExceeded(f"the write was rolled back, because it {reason}")

    def _rejection(self, statements: Statements, error: Exception, in_transaction: bool = False) -> Refused:
        """Converts an error for its caller. Raises it if this node's file is damaged."""
        if says_damaged(error) and is_local_damage(self._writer.file.db, error):
            raise error
        if isinstance(error, MemoryError):
            error = LimitExceeded("the write was rolled back, because the leader ran out of memory; split the work")
        elif isinstance(error, sqlite3.Error) and (reason := statements.functions.refused or statements.rules.refused):
            error = Refused(reason, code="sqlite3.NotSupportedError")
        refused = error if isinstance(error, Refused) else refusal_of(error)
        data = {name: getattr(error, name) for name in ("sqlite_errorcode", "sqlite_errorname") if hasattr(error, name)}
        if statements.position >= 0:
            data["statement"] = statements.position
        data.update(refused.data or {}, in_transaction=in_transaction)
        return Refused(str(refused), code=refused.code, data=data, committed=False)

    def _verify(self, statements: Statements, entry: Entry) -> None:
        """Runs a write again if it may have used random row ids, and rejects it if the results differ."""
        if statements.may_be_random:
            self._writer.roll_back()
            statements = self._writer.begin(entry.foreign_keys)
            if not isinstance(self._writer.replay(statements, entry), bytes):
                raise Refused(
                    "the write used the last row id, after which SQLite chooses random ones; use a smaller id",
                    code="sqlite3.NotSupportedError",
                )

    # ---- a write that is its own transaction -------------------------------------------------------------------------

    def _write(self, proposal: Proposal, batch: PrepareBatch) -> tuple[Verdict, bool]:
        """Returns the verdict, and whether the batch must end here."""
        writer = self._writer
        try:
            command = read_command(proposal.command)
            texts = {one[0] for one in command}
            kinds = {classify(sql).kind for sql in texts}
            is_logged = kinds != {Kind.READ} or not any(map(is_leader_only, texts))
            is_plain = is_logged and kinds <= {Kind.READ, Kind.WRITE}
            foreign_keys = is_plain or check_command(command)
        except Refused as error:
            return error, False
        if batch.full and not frees_space(command):
            return FULL, False
        follows_other_writes = bool(writer.prepared)
        if follows_other_writes and not is_plain:
            return WAIT, True
        statements = writer.statements if follows_other_writes else writer.begin(foreign_keys)
        db, call = writer.file.db, Call(proposal.command, batch.time, _seeds.getrandbits(63))
        if follows_other_writes:
            db.execute("SAVEPOINT raftify_write")
        try:
            with self._within(Budget(self._limits, self._wal, proposal.deadline), follows_other_writes):
                result = self._run(statements, command, call, logged=is_logged)
                statements.position = -1
                if is_logged and (statements.defers or not is_plain):
                    writer.check_commit()
            if not is_logged:
                writer.roll_back()
                return Reply(result), False
            entry = self._entry(statements, [call])
            entry.foreign_keys, entry.is_alone = foreign_keys, not is_plain or statements.changed_schema
            if follows_other_writes and statements.may_be_random:
                raise LimitExceeded("it must run alone")
            self._verify(statements, entry)
        except SQL_ERRORS as error:
            if not follows_other_writes:
                writer.roll_back()
                rejection = self._rejection(statements, error)
                if isinstance(error, LimitExceeded) or is_node_fault(error):
                    writer.release_disk_space()
                return rejection, False
            if isinstance(error, sqlite3.IntegrityError) and db.in_transaction and not statements.has_virtual_tables:
                db.execute("ROLLBACK TO raftify_write")
                db.execute("RELEASE raftify_write")
                return self._rejection(statements, error), statements.changed_schema
            writer.roll_back()  # the earlier writes are replayed once they commit, and this one starts the next batch
            return WAIT, True
        if follows_other_writes:
            db.execute("RELEASE raftify_write")
        return self._accept(entry, result), entry.is_alone

    # ---- interactive transactions ------------------------------------------------------------------------------------

    def _begin(self, id: bytes, options: Begin) -> StatementTransaction | Refused:
        if options.read_index is not None and self._writer.file.changed_at > options.read_index:
            return stale_snapshot()
        statements = self._writer.begin(options.foreign_keys)
        self._writer.limit_values(self._limits.max_value_bytes)
        statements.begin_write(is_interactive=True, last_row_id=options.last_row_id)
        return StatementTransaction(id, options, statements=statements)

    def _roll_back(self) -> None:
        self._writer.roll_back()

    def _step(self, tx: StatementTransaction, request: Request, proposal: Proposal, batch: PrepareBatch) -> Verdict:
        """Runs a request of the open transaction."""
        writer, statements = self._writer, tx.statements
        statements.position, statements.rules.refused, statements.functions.refused = -1, "", ""
        call: Call | None = None
        is_verifying = False
        try:
            command = read_command(request.command) if request.action is Action.RUN else []
            check_in_transaction(command, tx.options.foreign_keys)
            if any(classify(sql).kind is not Kind.READ for sql, *_ in command):
                if batch.full and not frees_space(command):
                    self._abort(Rollback.QUOTA)
                    return FULL
                call = self._add_call(tx, request.command, batch.time)
            tx.budget = Budget(self._limits, self._wal, proposal.deadline, tx.budget)
            with self._within(tx.budget):
                if call is not None:
                    return Reply(statements.run(command, call.time, call.seed))
                if request.action is Action.RUN:
                    return Reply(self._read(tx, command, batch.time))
                if statements.defers or statements.changed_schema:
                    writer.check_commit()
            if not tx.calls:
                self._abort(Rollback.UNCHANGED)
                return Reply(NO_RESULTS)
            entry = self._entry(statements, tx.calls)
            entry.foreign_keys, entry.last_row_id = tx.options.foreign_keys, tx.options.last_row_id
            entry.is_alone = entry.is_interactive = True
            is_verifying = True
            self._verify(statements, entry)
        except SQL_ERRORS as error:
            is_fatal = is_verifying or isinstance(error, (LimitExceeded, LeftChanges, MemoryError, OverflowError))
            # A write with too many rows in its `RETURNING` clause has already made its changes.
            is_fatal |= call is not None and isinstance(error, Refused) and error.code == "sqlite3.DataError"
            if is_fatal or is_node_fault(error) or not writer.file.db.in_transaction:
                self._abort(Rollback.STATEMENT_FAILED)
            elif call is not None:
                call.fails = True  # it may have left changes, as with `OR FAIL`, so followers repeat it
            return self._rejection(statements, error, self._open is not None)
        self._end(Rollback.COMMIT_NOT_LOGGED)
        return self._accept(entry, NO_RESULTS)

    def _add_call(self, tx: StatementTransaction, command: bytes, now: float) -> Call:
        """Adds a command to the transaction's log entry."""
        tx.size += len(command) + _CALL_OVERHEAD_BYTES
        if tx.size > self._limits.max_transaction_size:
            raise LimitExceeded(
                "the transaction was rolled back, because its statements and parameters exceed "
                f"max_transaction_size={self._limits.max_transaction_size} bytes; split it"
            )
        tx.calls.append(Call(command, now, _seeds.getrandbits(63)))
        return tx.calls[-1]

    def _read(self, tx: StatementTransaction, command: list[list[Any]], now: float) -> bytes:
        """Runs reads, which are not logged. `EXPLAIN` of DML sets `changes()` to 0, so the followers get its
        `EXPLAIN QUERY PLAN`, which does the same."""
        statements, before = tx.statements, tx.statements.changes()
        try:
            return statements.run(command, now, _seeds.getrandbits(63), logged=False)
        except SQL_ERRORS:
            command = command[: statements.position]
            raise
        finally:
            if self._writer.file.db.in_transaction and statements.changes() != before:
                self._log_query_plans(tx, command, now)

    def _log_query_plans(self, tx: StatementTransaction, command: list[list[Any]], now: float) -> None:
        statements, position = tx.statements, tx.statements.position
        if plans := [(plan, rows[:1]) for sql, *rows in command if rows and (plan := as_query_plan(sql))]:
            call = self._add_call(tx, write_command(plans), now)
            with contextlib.suppress(*SQL_ERRORS):
                statements.run(call.statements(), call.time, call.seed)
                statements.position = position
                return
        raise LeftChanges(
            "the transaction was rolled back, because this statement resets changes() and the other nodes cannot "
            "repeat it; run it outside the transaction",
            code="sqlite3.NotSupportedError",
        )
