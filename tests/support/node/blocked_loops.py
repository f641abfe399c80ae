"""Helpers that the `test_blocked_loops.py` files share."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft
from support.harness import free_addrs, quick_config
from support.state_machines.stores import KeyValue


@pytest.fixture
def home(tmp_path: Path) -> Iterator[tuple[asyncio.AbstractEventLoop, Raft[Any]]]:
    """A node whose event loop is not running, like that of a fixture with a wider scope than its
    test's loop."""
    loop = asyncio.new_event_loop()
    raft = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path))
    loop.run_until_complete(raft.run())
    loop.run_until_complete(raft.propose(b"a=1"))
    yield loop, raft
    loop.run_until_complete(raft.close())
    loop.run_until_complete(loop.shutdown_asyncgens())
    assert not asyncio.all_tasks(loop)
    loop.close()


@contextmanager
def blocked(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Blocks this event loop meanwhile."""
    blocks, goes_on = threading.Event(), threading.Event()

    def block() -> None:
        blocks.set()
        goes_on.wait(60)

    loop.call_soon_threadsafe(block)
    assert blocks.wait(60)
    try:
        yield
    finally:
        goes_on.set()
