"""Orders the activation of a class version after that of the library format that it needs."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .raft import Raft


async def wait_for_format(raft: Raft[Any], requested: int, timeout: float | None) -> float | None:
    """Waits while the leader is about to activate the format that a store requests. Returns the remaining timeout."""
    deadline = None if timeout is None else time.monotonic() + timeout
    while timeout != 0:
        format = (await raft.wait_for(ready=True, timeout=timeout)).format
        if format is None or format.active >= requested or format.waiting_for:
            break
        await asyncio.sleep(raft.config.tick_interval)
        timeout = None if deadline is None else max(0.0, deadline - time.monotonic())
    return timeout
