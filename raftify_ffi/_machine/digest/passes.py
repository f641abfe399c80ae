"""The digest callback of a `Replicated` class (S25, state digests).

A cursor does not name a position in the state. It tells each node to continue its own walk (`state_walk.py`), and
carries the leader's hash of the pass so far. A node abstains for the rest of the pass if it has no walk, as after a
restart, or if its hash differs. That difference has been reported, and later slices would blame the wrong keys.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from ..._apply.digest_slice import FINER_PREFIX, DigestSlice, short_hash
from ..._model.digests import StateDigest
from .state_walk import Pause, StateWalk

#: Nodes compare their states only while they all have the same number.
DIGEST_VERSION: Final = 2
#: The first byte of a cursor: whether the slice hashes entries, or sorts the members of a set.
_HASH: Final = b"h"
_SORT: Final = b"s"
#: What a slice costs in Python apart from its walk: waking the event loop, and passing on the request and the reply.
_SLICE_OVERHEAD_S: Final = 0.0007


class ClassDigests:
    """Hashes the slices of one node's state."""

    def __init__(self, new_walk: Callable[[], StateWalk]) -> None:
        self._new_walk = new_walk
        self._walk: StateWalk | None = None
        self._last_slice = DigestSlice(b"")
        #: The hash of all slices of the pass so far.
        self._chain = b""
        self._is_sorting = False
        #: When the current slice would have started if the event loop had run nothing else, in CPU time.
        self._started = 0.0

    def abandon_pass(self) -> None:
        """Drops the walk and all its references to the state."""
        if self._walk is not None:
            self._walk.close()
        self._walk, self._last_slice = None, DigestSlice(b"")

    async def digest(self, cursor: bytes) -> StateDigest:
        """Hashes the next slice. Commands must wait until this returns."""
        if cursor.startswith(FINER_PREFIX):
            return self._last_slice.finer(cursor)
        self._started = time.thread_time()
        if not cursor or (self._walk is not None and cursor[1:] != self._chain):
            self.abandon_pass()
        # The walk is only put back after a complete slice, so that an exception ends this node's pass.
        walk, self._walk = self._walk, None
        if not cursor:
            walk, self._chain, self._is_sorting = self._new_walk(), b"", False
        elif walk is None:
            return StateDigest(None)
        self._last_slice = DigestSlice(cursor)
        has_more = True
        if not cursor.startswith(_SORT):
            while self._is_sorting:  # this node's set is larger than the leader's
                await self._advance(walk)
                await self._yield_to_loop()
            has_more = await self._advance(walk)
        elif self._is_sorting:
            await self._advance(walk)
        parts = self._last_slice.parts()
        self._chain = short_hash(b"".join([self._chain, *(part.hash for part in parts)]))
        seconds = time.thread_time() - self._started + _SLICE_OVERHEAD_S
        if not has_more:
            walk.close()
            return StateDigest(parts, b"", 1.0, seconds)
        self._walk = walk
        return StateDigest(parts, (_SORT if self._is_sorting else _HASH) + self._chain, walk.progress, seconds)

    async def _advance(self, walk: StateWalk) -> bool:
        """Does one slice's worth of work, and returns whether the walk has more."""
        walk.begin_slice(self._last_slice)
        while (pause := next(walk.steps, None)) is Pause.BREATHE:
            await self._yield_to_loop()
        self._is_sorting = pause is Pause.SORTING
        return pause is not None

    async def _yield_to_loop(self) -> None:
        paused = time.thread_time()
        await asyncio.sleep(0)
        self._started += time.thread_time() - paused
