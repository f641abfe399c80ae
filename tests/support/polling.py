"""Waits for a condition by polling."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

TIMEOUT = 60.0


def eventually(what: str, ask: Callable[[], Any], timeout: float = TIMEOUT) -> Any:
    """Returns the first true answer. The time limit is for broken programs."""
    deadline = time.monotonic() + timeout
    while True:
        answer = ask()
        if answer:
            return answer
        assert time.monotonic() < deadline, f"not within {timeout:g} s: {what}"
        time.sleep(0.05)
