"""The classes and the helpers that the tests of `raftify_cli table` share."""

import asyncio
import json
import subprocess
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal

from raftify_ffi import Datastore, Index, Json, Replicated, Table, Unique, command, query
from support.running.cli_runner import raftify_cli


@dataclass
class User:
    name: str
    email: str
    age: int = 0
    tags: list[str] = field(default_factory=list)


@dataclass
class Order:
    status: Literal["open", "paid"]
    total: Decimal
    at: datetime | None = None
    receipt: bytes = b""
    extra: Json = None


class Desk(Datastore):
    users: Annotated[Table[str, User], Unique("email")]
    orders: Annotated[Table[tuple[str, int], Order], Index("status", "total")]
    scores: Table[int, float]
    signups: int = 0

    @command
    def sign_up(self, users: list[User]) -> None:
        for user in users:
            self.users[user.name.lower()] = user
            self.signups += 1

    @command
    def place(self, customer: str, number: int, order: Order) -> None:
        self.orders[customer, number] = order

    @command
    def score(self, scores: dict[int, float | None], clear: bool = False) -> None:
        if clear:
            self.scores.clear()
        for key, score in scores.items():
            if score is None:
                self.scores.pop(key, None)
            else:
                self.scores[key] = score

    @query
    def everything(self) -> str:
        return repr([dict(self.users), dict(self.orders), dict(self.scores), self.signups])


class Shelf(Replicated):
    books: Table[str, int]

    def __init__(self) -> None:
        self.books = Table()

    @command
    def add(self, title: str, copies: int) -> None:
        self.books[title] = copies


class Library(Replicated):
    """A deterministic class with a table within a dict of parts."""

    loans: Table[int, str]
    shelves: dict[str, Shelf]
    visits: dict[int, list[int]]

    def __init__(self) -> None:
        self.loans, self.shelves, self.visits = Table(), {}, {}

    @command
    def lend(self, number: int, reader: str) -> None:
        self.loans[number] = reader

    @command
    def visit(self, day: int, count: int) -> None:
        self.visits[day] = list(range(count))


def users(count: int) -> list[User]:
    return [User(f"U{number:05}", f"u{number}@example.org", number) for number in range(count)]


async def table(directory: Path, *words: str, stdin: bytes = b"") -> subprocess.CompletedProcess[str]:
    """Runs `raftify_cli table` while the test's nodes keep running."""
    return await asyncio.to_thread(raftify_cli, directory, "table", *words, stdin=stdin)


def lines_of(done: subprocess.CompletedProcess[str]) -> list[Any]:
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]
