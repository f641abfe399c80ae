"""Pauses a replay after certain entries, so that the state can be hashed there (S47, checked replay)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Protocol

from ..._apply.faults import is_node_fault
from ..._model.store_interface import Apply, Batch


class Checkpoints(Protocol):
    def is_checkpoint(self, index: int) -> bool: ...

    async def check_state_at(self, index: int) -> None:
        """Called after the entry of a checkpoint. Raises `WrongDirectory` to stop the node."""


@asynccontextmanager
async def checked_afterwards(checkpoints: Checkpoints | None, index: int) -> AsyncIterator[None]:
    """Surrounds the application of an entry. An exception is an outcome too, unless it stops the node."""
    if checkpoints is None or not checkpoints.is_checkpoint(index):
        yield
        return

    try:
        yield
    except Exception as error:
        if not is_node_fault(error):
            await checkpoints.check_state_at(index)
        raise
    await checkpoints.check_state_at(index)


def with_checkpoints(apply: Callable[[bytes], bytes], batch: Batch, checkpoints: Checkpoints) -> Apply:
    positions = batch.positions()

    async def apply_and_check(entry: bytes, index: int) -> bytes:
        async with checked_afterwards(checkpoints, index):
            return apply(entry)

    def apply_next(entry: bytes) -> Any:
        index, _, _ = next(positions)
        return apply_and_check(entry, index) if checkpoints.is_checkpoint(index) else apply(entry)

    return apply_next
