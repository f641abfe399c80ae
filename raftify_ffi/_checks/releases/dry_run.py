"""Replays a node's log on a scratch state, to compare it with recorded hashes (S47, checked replay)."""

from collections.abc import Iterable
from contextlib import aclosing

from ..._apply.faults import is_node_fault
from ..._bridge.recording import Recording
from ..._classes.snapshot.framing import Pacer
from ..._machine.base import Machine
from .hash_comparison import CannotCheck, HashComparison, ReplayDifference
from .log_replay import LogReplay, UnsupportedEntry
from .state_hashes import HashedSlice


async def first_difference(
    machine: Machine, recording: Recording, slices: Iterable[HashedSlice]
) -> ReplayDifference | None:
    """`machine` has no state yet. Raises `CannotCheck`, or any error that would stop a node or fail its digest."""
    replay = LogReplay(machine, recording)
    await replay.restore()

    comparison = HashComparison(machine, slices)
    pacer = Pacer()
    try:
        async with aclosing(replay.apply_entries()) as entries:
            async for entry in entries:
                if entry.error is not None and is_node_fault(entry.error):
                    raise entry.error

                difference = await comparison.compare(entry.index)
                if difference is not None or comparison.next_index is None:
                    return difference
                await pacer.rest()
    except UnsupportedEntry:
        raise CannotCheck("this release does not support the log's class version or library format") from None
    return None
