"""The owner of the plan's `work` share: the memory for one large command, one large result, or a second state.

A node runs no query while it applies a command or installs a snapshot. That leaves the queries on its threads, including
abandoned ones. Those with large results take turns, which costs no throughput, because they hold the GIL.
"""

import asyncio
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from msgspec import Struct

from .._errors import QuotaExceeded, Refused
from .plan import MemoryPlan, work_for_quota

#: An application's query can keep its turn indefinitely, so neither another query nor a snapshot waits for ever.
_MAX_QUERY_WAIT_S: Final = 60
_MAX_INSTALL_WAIT_S: Final = 10
_POLL_INTERVAL_S: Final = 0.01


class WorkShare:
    """Decides whether a node can afford a call."""

    def __init__(self, plan: MemoryPlan) -> None:
        self.plan = plan
        self.limit, self.small_result = plan.largest_read, plan.small_result
        #: The memory for the rows that a datastore's command uses.
        self.command_memory = plan.work
        #: The bytes that the holder of the turn has reserved. Any thread may read this.
        self.used = 0
        self.turn = threading.Lock()

    def admit_command(self, what: str, own: int, needed: int, quota: int | None, state_size: int) -> None:
        """Raises unless a command fits now. `own` is the part of `needed` for its objects. The rest is for copies of its
        bytes, which the buffers' share covers unless a large read is running.
        """
        # The quota stands for the smallest member, which may have less memory than the leader.
        if quota is not None and own > work_for_quota(quota):
            raise QuotaExceeded(
                f"{what} needs more than {work_for_quota(quota):,} bytes of memory, but the state quota is {quota:,} bytes; "
                "split it into several calls, or raise the state quota with `raftify_cli quota set ADDR SIZE`"
            )
        _check_size(what, own, self.plan.largest_command(quota, state_size), "split it into several calls")
        self.check_free(what, needed)

    def admit_decoding(self, what: str, needed: int, limit: int) -> None:
        """Raises `Refused` unless a command can be decoded now. `limit` is the plan's `largest_decoding`."""
        _check_size(what, needed, limit, "split it into several calls")
        self.check_free(what, needed)

    def check_free(self, what: str, needed: int, held: int = 0) -> None:
        """Raises `Refused` unless a call fits beside a running large read. `held` is its own part of `used`."""
        if (others := self.used - held) and needed + others > self.limit:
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
        _check_size(what, needed, share.limit, "read it in pages")
        if self.may_wait and not self.held:
            if not share.turn.acquire(timeout=_MAX_QUERY_WAIT_S):
                raise Refused(
                    f"{what} has waited for other large reads, and the limit is {_MAX_QUERY_WAIT_S} s; try again, or "
                    "read it in pages",
                    code="raftify.given_up",
                )
            share.used = self.held = needed
        share.check_free(what, needed, self.held)
        if self.held:
            share.used = self.held = needed


def _check_size(what: str, needed: int, limit: int, remedy: str) -> None:
    if needed > limit:
        raise Refused(
            f"{what} needs about {needed:,} bytes of memory, but the limit is {limit:,} on this node; {remedy}, or give "
            "the nodes more memory",
            code="raftify.too_large",
            data={"limit": limit},
        )
