"""Helpers for the files and connections of both kinds of replication."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

from ..._util.cancel_scope import shielded
from ..._util.threads import in_thread


class Closable(Protocol):
    def close(self) -> None: ...


@contextlib.contextmanager
def closing_on_error[C: Closable](resource: C) -> Iterator[C]:
    try:
        yield resource
    except BaseException:
        resource.close()
        raise


async def finish_in_thread[T](work: Callable[[], T], discard: Callable[[T], None] = lambda _: None) -> T:
    """Runs work that uses the node's file on a thread.

    A cancelled caller waits for it and passes its result to `discard`, so that the next node finds the file unused.
    """
    running = asyncio.create_task(in_thread(work))
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        with contextlib.suppress(Exception):
            discard(await running)
        raise


async def open_in_thread[C: Closable](open_resource: Callable[[], C]) -> C:
    return await finish_in_thread(open_resource, lambda resource: resource.close())


def sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
