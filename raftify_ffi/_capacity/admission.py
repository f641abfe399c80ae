"""The owner of the plan's `work` share: the memory for one large command, one large result, or a second state.

A node runs no query while it applies a command or installs a snapshot. That leaves the queries on its threads, including
abandoned ones. Those with large results take turns, which costs no throughput, because they hold the GIL.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from msgspec import Struct

from .._errors import Refused
from .plan import MemoryPlan

#: An application's query can keep its turn indefinitely, so neither another query nor a snapshot waits for ever.
_MAX_QUERY_WAIT_S: Final = 60
_MAX_INSTALL_WAIT_S: Final = 10
_POLL_INTERVAL_S: Final = 0.01


class WorkShare:
    """Decides whether a node can afford a call."""

    def __init__(self, plan: MemoryPlan) -> None:
        self.plan = plan
        self.limit, self.small_result = plan.work, plan.small_result
        #: The bytes that the holder of the turn has reserved. Any thread may read this.
        self.used = 0
        self.turn = threading.Lock()

    def admit(self, what: str, needed: int, remedy: str, held: int = 0) -> None:
        """Raises `Refused` unless a call fits now. `held` is its own part of `used`. Applying a command never calls this."""
        if needed > self.limit:
            raise Refused(
                f"{what} needs about {needed:,} bytes of memory, but the limit is {self.limit:,} on this node; {remedy}, "
                "or give the nodes more memory",
                code="raftify.too_large",
                data={"limit": self.limit},
            )
        if needed + (others := self.used - held) > self.limit:
            raise Refused(
                f"{what} needs about {needed:,} bytes of memory, but a large read is using {others:,}, and the limit is "
                f"{self.limit:,} on this node; try again later, or give the nodes more memory",
                code="raftify.low_memory",
                data={"limit": self.limit},
            )

    @asynccontextmanager
    async def install(self) -> AsyncIterator[None]:
        """Takes the whole share while a snapshot is installed. It waits briefly for a running query, and never fails."""
        deadline = time.monotonic() + _MAX_INSTALL_WAIT_S
        while not self.turn.acquire(blocking=False):
            if time.monotonic() >= deadline:
                yield
                return
            await asyncio.sleep(_POLL_INTERVAL_S)
        try:
            self.used = self.limit
            yield
        finally:
            self.end_turn()

    def end_turn(self) -> None:
        self.used = 0
        self.turn.release()


class Reservation(Struct):
    """The claim of one running query on the share. If `held` is not 0 at its end, it must call `share.end_turn`."""

    share: WorkShare
    #: False on the event loop, which only runs queries that were quick a moment ago, and one at a time.
    may_wait: bool
    held: int = 0

    def grow_to(self, what: str, needed: int) -> None:
        """Waits until the query may use that many bytes. Raises `Refused` if the node cannot afford them."""
        share = self.share
        if needed <= share.small_result or needed <= self.held:
            return
        if self.may_wait and not self.held and needed <= share.limit:
            if not share.turn.acquire(timeout=_MAX_QUERY_WAIT_S):
                raise Refused(
                    f"{what} has waited for other large reads, and the limit is {_MAX_QUERY_WAIT_S} s; try again, or "
                    "read it in pages",
                    code="raftify.given_up",
                )
            share.used = self.held = needed
        share.admit(what, needed, "read it in pages", self.held)
        if self.held:
            share.used = self.held = needed
