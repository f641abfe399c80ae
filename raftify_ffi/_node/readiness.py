"""Finds out when a node has caught up after its start, so that a probe need not wait for that itself."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from .._errors import RaftError, Removed, WrongDirectory
from .._ffi.node import NativeNode
from .._model.background import CLOSED
from .running import RunningNode

_RETRY_DELAY_S: Final = 0.5


async def watch_readiness(node: RunningNode, wait_for_state: Callable[[], Awaitable[None]]) -> None:
    """Sets `node.caught_up` once a linearizable read has succeeded, and the store has its initial state."""
    while not node.caught_up:
        if node.status().leader_id is None:
            await node.progressed(_RETRY_DELAY_S)
            continue
        try:
            await node.request(NativeNode.read, timeout=None, default=node.request_timeout)
        except (*CLOSED, Removed):
            return
        except RaftError:  # the status has the reason, such as a full disk
            await asyncio.sleep(_RETRY_DELAY_S)
            continue
        await wait_for_state()
        try:
            node.note_caught_up()
        except WrongDirectory:  # the node is stopping
            return
