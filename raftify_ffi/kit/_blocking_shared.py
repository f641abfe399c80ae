"""`BlockingShared`: the way to what programs share, for threads, web workers, scripts and notebooks."""

from __future__ import annotations

from copy import copy
from functools import partial
from types import TracebackType

from .._client.blocking import BlockingClient
from .._client.blocking import connect_blocking as connect_client
from .._model.tls import TlsConfig
from ._common.runner import Runner
from ._common.values import Span
from ._connect import Paths, Shared
from ._counters import BlockingCounter
from ._dicts.blocking import BlockingDict
from ._leases.blocking import (
    BlockingBarrier,
    BlockingElection,
    BlockingGroup,
    BlockingLease,
    BlockingReadWriteLock,
)
from ._leases.handles import TTL, Lease
from ._leases.state import Claimant
from ._limiters import BlockingLimiter
from ._queues.blocking import BlockingQueue, BlockingTimers
from ._sets import BlockingSet


class BlockingShared:
    """What programs share, without an event loop. `connect_blocking` makes it; its methods are those of
    `Shared` without `partition`, and their handles have plain methods and `with`.

    Any number of threads may use it. After a fork the child uses the same object, and has no lease of its
    parent.
    """

    def __init__(self, client: BlockingClient, parts: Paths) -> None:
        self._client = client
        self._runner = Runner(client, partial(Shared, parts=parts))

    def within(self, timeout: float | None) -> BlockingShared:
        """Returns the same with a deadline for each call, as `Shared.within` does:
        `shared.within(0.5).dict("theme").get("colour")`."""
        same = copy(self)
        same._runner = self._runner.within(timeout)
        return same

    # ---- leases ------------------------------------------------------------------------------------------------------------------------

    def lock(self, name: str, *, ttl: Span = TTL, timeout: float | None = None) -> BlockingLease[Lease]:
        """Returns a lock that one thread of all programs has at a time, first come first served:

            with shared.lock("report", ttl=10) as held:

        `held.token` fences, and `held.lost` says whether somebody else may have it by now.
        """
        return BlockingLease(self._runner, lambda shared: shared.lock(name, ttl=ttl, timeout=timeout))

    def rwlock(self, name: str, *, ttl: Span = TTL, timeout: float | None = None) -> BlockingReadWriteLock:
        """Returns a lock for any number of readers, or for one writer."""
        return BlockingReadWriteLock(self._runner, lambda shared: shared.rwlock(name, ttl=ttl, timeout=timeout))

    def semaphore(
        self, name: str, places: int, *, ttl: Span = TTL, timeout: float | None = None
    ) -> BlockingLease[Lease]:
        """Returns a lock that as many threads have at once as there are places."""
        return BlockingLease(self._runner, lambda shared: shared.semaphore(name, places, ttl=ttl, timeout=timeout))

    def election(
        self, name: str, value: str | None = None, *, ttl: Span = TTL, timeout: float | None = None
    ) -> BlockingElection:
        """Returns an election: `with shared.election("mailer") as held:` waits until this program is
        elected."""
        return BlockingElection(self._runner, lambda shared: shared.election(name, value, ttl=ttl, timeout=timeout))

    def group(self, name: str, value: str | None = None, *, ttl: Span = TTL) -> BlockingGroup:
        """Returns a group: this program is one of it while the body of `with` runs."""
        return BlockingGroup(self._runner, lambda shared: shared.group(name, value, ttl=ttl))

    def barrier(self, name: str, parties: int, *, ttl: Span = TTL) -> BlockingBarrier:
        """Returns a barrier: `shared.barrier("start", 3).wait()` goes on once three wait there."""
        return BlockingBarrier(self._runner, lambda shared: shared.barrier(name, parties, ttl=ttl))

    def locks(self, name: str = "") -> list[Claimant]:
        """Returns who has a lock, an election or the like at this moment, and who waits for one, as `Shared.locks`
        does."""
        return self._runner.run("locks()", lambda shared: shared.locks(name))

    # ---- queues, dicts and small things ------------------------------------------------------------------------------------------------

    def queue(self, name: str) -> BlockingQueue:
        """Returns a queue of jobs: `queue.put("a letter")`, and `with queue.take() as job:`."""
        return BlockingQueue(self._runner, lambda shared: shared.queue(name))

    @property
    def timers(self) -> BlockingTimers:
        """What is due by the clock: `shared.timers.every("cleanup", "1h", queue="jobs")`."""
        return BlockingTimers(self._runner, lambda shared: shared.timers)

    def dict(self, name: str) -> BlockingDict:
        """Returns a dict: `shared.dict("config").set("colour", "blue")`."""
        return BlockingDict(self._runner, lambda shared: shared.dict(name))

    def counter(self, name: str) -> BlockingCounter:
        """Returns a counter: `shared.counter("visits").add(1)`."""
        return BlockingCounter(self._runner, lambda shared: shared.counter(name))

    def set(self, name: str) -> BlockingSet:
        """Returns a set: `shared.set("seen").add("ann")`."""
        return BlockingSet(self._runner, lambda shared: shared.set(name))

    def limiter(self, name: str, rate: float, burst: int = 1) -> BlockingLimiter:
        """Returns a limit of `rate` in a second, and `burst` at once: `if limiter.allows():`."""
        return BlockingLimiter(self._runner, lambda shared: shared.limiter(name, rate, burst))

    # ---- end ---------------------------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Closes the client."""
        self._runner.close()

    def __enter__(self) -> BlockingShared:
        self._client.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def connect_blocking(*addrs: str, tls: TlsConfig | None = None) -> BlockingShared:
    """Returns what the programs of a cluster share, for those without an event loop:

        with kit.connect_blocking("10.0.0.1:4001", "10.0.0.2:4001") as shared:

    It connects when a call needs it, so it may be made at the top of a module.
    """
    return BlockingShared(connect_client(*addrs, tls=tls), {})
