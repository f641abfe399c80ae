"""Drives an `SqliteStore` as a node does, without a cluster."""

import inspect
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

from raftify_ffi import Applied, Refused
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._capacity.plan import AMPLE_PLAN, NodePlan
from raftify_ffi._model.prepare import WAIT, Fragment, PrepareBatch, Proposal, Reply
from raftify_ffi._model.store import placed
from raftify_ffi._model.store_interface import Batch
from raftify_ffi._sql.commands import write_command, write_query
from raftify_ffi._sql.format import read_answers, read_rows
from raftify_ffi.kit import SqliteStore
from support.sql.database_files import connect_beside_node

#: Some day in 2033.
TIME = 2_000_000_000.25


def applied(index: int, time: float = TIME, format: int = 2, version: int = 2) -> Applied:
    return placed(version, False, format)(index, 1, time)


async def _result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


class Alone:
    """The store of a node, called as a node calls it."""

    def __init__(self, path: Path, **options: Any) -> None:
        self.path = path
        self.store = SqliteStore(path, **options)
        self.methods = self.store.__raftify_store__()
        self.index = 0
        self.log: list[bytes] = []
        #: The library format in which commands are applied.
        self.format = self.methods.facts.requested_format
        self.version = self.methods.switch_version or 2

    async def prepare(self, *commands: bytes, deadline: float | None = None) -> list[Any]:
        """Returns the leader's verdicts."""
        proposals = [Proposal(command, deadline) for command in commands]
        batch = PrepareBatch(proposals, TIME + self.index + 1, self.version, self.format, False, 0, lambda: None)
        return list(await _result(self.methods.prepare(batch)))

    async def replay(self, *entries: bytes) -> list[Any]:
        """Applies log entries in one batch. Returns the result or exception of each, up to the first local fault."""
        numbered = enumerate(entries, self.index + 1)
        batch = [(entry, applied(at, TIME + at, self.format, self.version)) for at, entry in numbered]
        self.index += len(batch)
        self.log += entries
        outcome = await _result(self.methods.begin_batch(Batch.of(*batch)))
        found: list[Any] = []
        for entry in entries:
            try:
                found.append(outcome(entry))
            except Exception as error:
                found.append(error)
                if is_node_fault(error):
                    break
        return found

    async def propose(self, *commands: bytes) -> list[Any]:
        """Takes commands through a leader's steps. Returns the result or exception of each."""
        if self.format == 1:
            return await self.replay(*commands)
        found: list[Any] = [WAIT] * len(commands)
        while waiting := [at for at, one in enumerate(found) if one is WAIT]:
            verdicts = dict(zip(waiting, await self.prepare(*(commands[at] for at in waiting)), strict=True))
            assert any(one is not WAIT for one in verdicts.values()), "the write lock is held"
            if logged := {at: one for at, one in verdicts.items() if isinstance(one, bytes)}:
                verdicts.update(zip(logged, await self.replay(*logged.values())))
            for at, one in verdicts.items():
                while isinstance(one, Fragment):
                    await self.replay(one.data)
                    (one,) = await self.prepare(commands[at])
                    if isinstance(one, bytes):
                        (one,) = await self.replay(one)
                found[at] = one.result if isinstance(one, Reply) else one
        return found

    async def run(self, *commands: Any) -> list[Any]:
        """Proposes commands together. Each is SQL, or a list of SQL or (SQL, parameters). Returns the rows of the last
        statement of each, or its exception."""
        lists = ([command] if isinstance(command, str) else command for command in commands)
        encoded = [write_command((s, [()]) if isinstance(s, str) else (s[0], [s[1]]) for s in one) for one in lists]
        return [list(read_answers(one)[-1]) if isinstance(one, bytes) else one for one in await self.propose(*encoded)]

    async def apply(self, *commands: bytes) -> list[Any]:
        """Proposes encoded commands together. Returns the decoded answer of each, or the text of its refusal."""
        return [
            f"{one.code}: {one}"
            if isinstance(one, Refused)
            else [(rows.columns, list(rows), rows.rowcount) for rows in read_answers(one)]
            for one in await self.propose(*commands)
        ]

    async def restart(self) -> None:
        self.methods.reached(self.index)
        await self.methods.close()
        assert await self.methods.open() == self.index

    async def ask(self, sql: str, *parameters: Any) -> list[Any]:
        answer = self.methods.query(write_query(sql, parameters, 10.0))
        return list(read_rows(await answer if inspect.isawaitable(answer) else answer))

    def rows(self) -> list[str]:
        """Returns what another program sees in the file, but for the library's own table."""
        with closing(connect_beside_node(self.path)) as db:
            # Newer Pythons check the foreign keys before a dump, which fails if a test has declared an invalid one.
            db.set_authorizer(
                lambda _, name, *__: sqlite3.SQLITE_IGNORE if name == "foreign_key_check" else sqlite3.SQLITE_OK
            )
            return [line for line in db.iterdump() if "_raftify" not in line]


@asynccontextmanager
async def opened(path: Path, plan: NodePlan = AMPLE_PLAN, **options: Any) -> AsyncIterator[Alone]:
    alone = Alone(path, **options)
    alone.methods.use_plan(plan)
    alone.index = await alone.methods.open()
    try:
        yield alone
    finally:
        await alone.methods.close()


async def copied(db: Alone) -> list[bytes]:
    """Returns the pieces of a snapshot."""
    db.methods.reached(db.index)
    copy = db.methods.snapshot()
    pieces = [piece async for piece in copy]
    await copy.aclose()
    return pieces
