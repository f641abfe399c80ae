"""Helpers that the `test_shutdown.py` files share."""

import asyncio
import threading
import warnings
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Raft,
)
from support.harness import free_addrs, quick_config
from support.state_machines.stores import KeyValue

#: A time longer than anything here takes.
SOON = 20.0


def node(directory: Path, store: Any = None, **settings: Any) -> Raft[Any]:
    return Raft.build(1, free_addrs(1)[0], store or KeyValue(), quick_config(directory, **settings))


@pytest.fixture(autouse=True)
def threads_end_with_their_test() -> Iterator[None]:
    """Waits for the threads that free what a closed event loop left. They wait for the starts on
    that loop and then warn, which must not happen in the middle of another test."""
    yield
    for thread in threading.enumerate():
        if thread.name == "raftify-call":
            thread.join(SOON)
            assert not thread.is_alive(), "it waits for ever"


def elsewhere(body: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Runs `body` in the event loop of another thread. Called where no loop runs."""
    found: list[BaseException | None] = []

    def run() -> None:
        try:
            asyncio.run(body())
            found.append(None)
        except BaseException as error:
            found.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(SOON)
    assert not thread.is_alive(), "it waits for ever"
    if found[0] is not None:
        raise found[0]


@pytest.fixture
def orphan(tmp_path: Path) -> Raft[Any]:
    """A node whose event loop was closed under it, which the package has not noticed yet."""
    loop = asyncio.new_event_loop()
    raft = node(tmp_path)
    loop.run_until_complete(raft.run())
    loop.run_until_complete(raft.wait_for(leader=True))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        loop.close()
    return raft
