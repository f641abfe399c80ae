"""Orders the activation of a class version after that of the library format that it needs."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

from .._ffi.timeouts import remaining

if TYPE_CHECKING:
    from .raft import Raft


async def wait_for_format(raft: Raft[Any], version: int, needed: int, timeout: float | None) -> float | None:
    """Waits while the leader is about to activate the format that a version needs. Returns the remaining timeout."""
    limit, begun = timeout, time.monotonic()
    while timeout != 0:
        status = await raft.wait_for(ready=True, timeout=timeout)
        is_active = status.versions is not None and status.versions.in_force >= version
        if is_active or status.format is None or status.format.active >= needed or status.format.waiting_for:
            break
        await asyncio.sleep(raft.config.tick_interval)
        timeout = remaining(limit, begun)
    return timeout
