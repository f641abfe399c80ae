"""Helpers for the files and connections of both kinds of replication."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol, TypeVar

from ..._util.cancel_scope import shielded
from ..._util.threads import in_thread


class Closable(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=Closable)


@contextlib.contextmanager
def closing_on_error(resource: C) -> Iterator[C]:
    try:
        yield resource
    except BaseException:
        resource.close()
        raise


async def open_in_thread(open_resource: Callable[[], C]) -> C:
    """Opens a resource on a thread. A cancelled caller waits for that and closes it, so that its file is free again."""
    opening = asyncio.create_task(in_thread(open_resource))
    try:
        return await shielded(opening)
    except asyncio.CancelledError:
        with contextlib.suppress(Exception):
            (await opening).close()
        raise


def sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
