"""Drives an `SqliteStore` as a node does, without a cluster."""

from __future__ import annotations

import inspect
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

from raftify_ffi import Applied, Refused
from raftify_ffi._apply.faults import is_of_this_node
from raftify_ffi._model.store import placed
from raftify_ffi.kit._sqlite import SqliteStore
from raftify_ffi.kit._sqlite.format import read_answers, read_rows, write_command, write_query

#: Some day in 2033.
TIME = 2_000_000_000.25


def applied(index: int, time: float = TIME, format: int = 2) -> Applied:
    return placed(2, False, format)(index, 1, time)


class Alone:
    """The store of a node, called as a node calls it."""

    def __init__(self, path: Path, **options: Any) -> None:
        self.path = path
        self.store = SqliteStore(path, **options)
        self.methods = self.store.__raftify_methods__()
        self.index = 0
        #: The library format in which commands are applied.
        self.format = 2

    async def run(self, *commands: Any) -> list[Any]:
        """Applies commands in one batch. Each is SQL, or a list of SQL or (SQL, parameters). Returns the rows of the last
        statement of each, or its exception."""
        batch = []
        for command in commands:
            self.index += 1
            statements = [
                (one, [()]) if isinstance(one, str) else (one[0], [one[1]])
                for one in ([command] if isinstance(command, str) else command)
            ]
            batch.append((write_command(statements), applied(self.index, TIME + self.index, self.format)))
        outcome = self.methods.apply_all(batch)
        outcome = await outcome if inspect.isawaitable(outcome) else outcome
        found: list[Any] = []
        for command, _ in batch:
            try:
                found.append(list(read_answers(outcome(command))[-1]))
            except Exception as error:
                found.append(error)
                if is_of_this_node(error):
                    break
        return found

    async def apply(self, *commands: bytes) -> list[Any]:
        """Applies encoded commands in one batch. Returns the decoded answer of each, or the text of its refusal."""
        batch = [
            (command, applied(index, TIME + index, self.format))
            for index, command in enumerate(commands, start=self.index + 1)
        ]
        self.index += len(batch)
        outcome = self.methods.apply_all(batch)
        outcome = await outcome if inspect.isawaitable(outcome) else outcome
        found: list[Any] = []
        for command in commands:
            try:
                found.append([(rows.columns, list(rows), rows.rowcount) for rows in read_answers(outcome(command))])
            except Refused as error:
                found.append(f"{error.code}: {error}")
        return found

    async def restart(self) -> None:
        self.methods.reached(self.index)
        await self.methods.closed()
        assert await self.methods.applied_index() == self.index

    async def ask(self, sql: str, *parameters: Any) -> list[Any]:
        answer = self.methods.query(write_query(sql, parameters, 10.0))
        return list(read_rows(await answer if inspect.isawaitable(answer) else answer))

    def rows(self) -> list[str]:
        """Returns what another program sees in the file, but for the library's own table."""
        with closing(sqlite3.connect(self.path)) as db:
            # Newer Pythons check the foreign keys before a dump, which fails if a test has declared an invalid one.
            db.set_authorizer(
                lambda _, name, *__: sqlite3.SQLITE_IGNORE if name == "foreign_key_check" else sqlite3.SQLITE_OK
            )
            return [line for line in db.iterdump() if "_raftify" not in line]


@asynccontextmanager
async def opened(path: Path, **options: Any) -> AsyncIterator[Alone]:
    alone = Alone(path, **options)
    alone.index = await alone.methods.applied_index()
    try:
        yield alone
    finally:
        await alone.methods.closed()


async def copied(db: Alone) -> list[bytes]:
    """Returns the pieces of a snapshot."""
    db.methods.reached(db.index)
    copy = db.methods.snapshot()
    pieces = [piece async for piece in copy]
    await copy.aclose()
    return pieces
