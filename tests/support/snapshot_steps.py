"""Measures the steps of a snapshot."""

from __future__ import annotations

import asyncio
import time


class Steps:
    """What each turn of the loop takes of the processor: what else the machine does is not counted."""

    def __init__(self) -> None:
        self.longest = 0.0

    async def watch(self) -> None:
        before = time.thread_time()
        while True:
            await asyncio.sleep(0)
            now = time.thread_time()
            self.longest, before = max(self.longest, now - before), now
