"""Pauses a replay after certain entries, so that the state can be hashed there (S47, checked replay)."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from ..._apply.faults import is_node_fault
from ..._model.digests import StateDigest
from ..._model.store_interface import Apply, Batch


class ReplayChecks:
    """Records the hashes of the state, and compares a replay with those of earlier runs.

    This base class does neither. `_node/classes/replay_check.py` does both.
    """

    #: Whether the replay has hashes left to compare.
    is_comparing = False

    def is_checkpoint(self, index: int) -> bool:
        return False

    async def check_state_at(self, index: int) -> None:
        """Called after the entry of a checkpoint. Raises `WrongDirectory` to stop the node."""

    def note_replayed(self, index: int) -> None:
        """Called with each command and activation up to `CodeChecks.replays_until`."""

    def record_digest(self, cursor: bytes, digest: StateDigest) -> None:
        """Called with each slice that the machine has hashed for a comparison of the members."""


@asynccontextmanager
async def checked_afterwards(checks: ReplayChecks, index: int) -> AsyncIterator[None]:
    """Surrounds the application of an entry. An exception is an outcome too, unless it stops the node."""
    if not checks.is_checkpoint(index):
        yield
        return

    try:
        yield
    except Exception as error:
        if not is_node_fault(error):
            await checks.check_state_at(index)
        raise
    await checks.check_state_at(index)


def with_checkpoints(apply: Callable[[bytes], bytes], batch: Batch, checks: ReplayChecks) -> Apply:
    positions = batch.positions()

    async def apply_and_check(entry: bytes, index: int) -> bytes:
        async with checked_afterwards(checks, index):
            return apply(entry)

    def apply_next(entry: bytes) -> Any:
        index, _, _ = next(positions)
        return apply_and_check(entry, index) if checks.is_checkpoint(index) else apply(entry)

    return apply_next
