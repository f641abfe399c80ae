"""Keeps a cancelled write from overtaking a later one when it is part of a batch.

A session never applies a cancelled command after a later one. But a batch (`_client/batcher.py`) is one command
for several callers, and is still retried for the others when one of them is cancelled. So later commands of
the same client or node wait until that batch has finished.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any

from .._errors import RaftTimeout
from .._ffi.timeouts import remaining
from .._util.latch import Latch


class AbandonedBatches(dict["asyncio.Task[Any]", Latch[None]]):
    """The batches in flight that contain a cancelled write, in the order of the cancellations."""

    def add(self, batch: asyncio.Task[Any]) -> None:
        if not batch.done() and batch not in self:
            self[batch] = Latch()
            batch.add_done_callback(lambda _: self.pop(batch).set(None))

    async def wait(self, limit: float | None) -> float | None:
        """Waits for the currently abandoned batches, and returns the remaining seconds of `limit`."""
        own, begun, left = asyncio.current_task(), time.monotonic(), limit
        for batch, finished in self.copy().items():
            if batch is own:
                break  # the later ones wait for this one
            if not batch.get_loop().is_running():
                continue
            try:
                await finished.wait(left)
            except asyncio.TimeoutError:
                raise RaftTimeout(
                    f"the command was not sent within {limit:g} s, because the cluster has not yet answered an earlier "
                    "write that was cancelled; check that the cluster is reachable, and retry",
                    retryable=True,
                ) from None
            left = remaining(limit, begun)
        return left
