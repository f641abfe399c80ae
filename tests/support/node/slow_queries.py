"""Helpers that the `test_slow_queries.py` files share."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from raftify_ffi import (
    Replicated,
    command,
    query,
)
from support.polling import TIMEOUT


class Gate:
    """Holds the queries up."""

    def __init__(self) -> None:
        self.begun = threading.Semaphore(0)
        self.opened = threading.Event()

    def pass_through(self) -> None:
        self.begun.release()
        assert self.opened.wait(TIMEOUT)

    async def wait_for(self, count: int = 1) -> None:
        """Waits until so many more queries have begun."""
        for _ in range(count):
            assert await asyncio.to_thread(self.begun.acquire, True, TIMEOUT)


GATE = Gate()


@pytest.fixture(autouse=True)
def gate() -> Iterator[Gate]:
    global GATE
    GATE = Gate()
    yield GATE
    GATE.opened.set()


class Purse(Replicated):
    coins: list[int]

    def __init__(self) -> None:
        self.coins = []

    @command
    def put(self, coin: int) -> int:
        self.coins.append(coin)
        return len(self.coins)

    @query
    def count(self) -> int:
        return len(self.coins)

    @query
    def plus(self, number: int) -> int:
        return len(self.coins) + number

    @query
    def thread(self) -> int:
        return threading.get_ident()

    @query
    def slow(self, number: int = 0) -> list[int]:
        before = len(self.coins)
        GATE.pass_through()
        return [before, len(self.coins)]
