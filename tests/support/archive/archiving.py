"""Runs an archiver on the test's event loop."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

from raftify_ffi._archive.archiver import Archiver
from raftify_ffi._archive.catalog import open_destination
from raftify_ffi.cli._times import utc_text
from support.polling import TIMEOUT


@contextlib.asynccontextmanager
async def archiving(addrs: Iterable[str], path: Path | str) -> AsyncIterator:
    """Yields a function that waits until the archive covers the present, and returns that time."""
    archiver = Archiver(list(addrs), open_destination(path), interval=0.02, idle_interval=0.05)

    async def archived() -> str:
        now_us = time.time_ns() // 1000
        await asyncio.wait_for(archiver.catch_up(), TIMEOUT)
        return utc_text(now_us)

    task = asyncio.create_task(archiver.run())
    try:
        await archived()
        yield archived
    finally:
        archiver.stop(TIMEOUT)
        await task
