"""Waits for a condition by polling: `until` in async code, and `eventually` in blocking code."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

#: The seconds that tests, nodes and clients wait for something that must happen. Only a broken program reaches it.
TIMEOUT = 120.0


async def until(read: Callable[[], Any], holds: Callable[[Any], object] = bool, *, timeout: float = TIMEOUT) -> Any:
    """Returns the first result of `read` that `holds` accepts, by default the first true one. `read` may be async."""
    deadline = time.monotonic() + timeout
    while True:
        value = read()
        if inspect.isawaitable(value):
            value = await value
        if holds(value):
            return value
        assert time.monotonic() < deadline, f"not within {timeout:g} s; the last value was {value!r}"
        await asyncio.sleep(0.01)


def eventually(what: str, ask: Callable[[], Any], timeout: float = TIMEOUT) -> Any:
    """Returns the first true answer. The time limit is for broken programs."""
    deadline = time.monotonic() + timeout
    while True:
        answer = ask()
        if answer:
            return answer
        assert time.monotonic() < deadline, f"not within {timeout:g} s: {what}"
        time.sleep(0.05)
