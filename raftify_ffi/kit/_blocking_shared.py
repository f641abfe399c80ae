"""`BlockingShared`: the synchronous entry point to the kit."""

from collections.abc import Awaitable, Callable, Iterable
from copy import copy
from functools import partial
from types import TracebackType
from typing import Any, overload

from .._client.blocking import BlockingClient, threads_of
from .._client.blocking import connect_blocking as connect_client
from .._ffi.durations import Duration
from .._model.credentials import Credential, Credentials, FilePath
from .._model.sizes import Size
from .._model.tls import TlsConfig
from ._channels.handles import BlockingChannel
from ._channels.state import ChannelInfo
from ._common.runner import Runner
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
from ._leases.handles import DEFAULT_TTL_S, Lease
from ._leases.state import Claimant, Holder, LeaseInfo
from ._limiters.handles import BlockingLimiter
from ._limiters.state import LimiterInfo
from ._prefixes import PrefixUsage
from ._queues.blocking import BlockingQueue, BlockingQueueGroup, BlockingTimers
from ._queues.consumer import list_of
from ._queues.messages import QueueStats
from ._queues.timers import MAX_PAGE_ITEMS
from ._sets import BlockingSet


class BlockingShared:
    """The kit for code without an event loop. Get one from `connect_blocking`.

    It has the methods of `Shared`, except `partition`. Its handles have synchronous methods, and use `with` instead
    of `async with`. It is thread-safe. A forked child can keep using the same object, but does not inherit its
    parent's leases.
    """

    def __init__(self, client: BlockingClient, parts: Paths, *, fail_fast: bool = False) -> None:
        self._client = client
        threads, make = threads_of(client), partial(Shared, parts=parts, fail_fast=fail_fast)
        self._runner = Runner(threads, make, make(threads.make()))

    def _run[T](self, what: str, work: Callable[[Shared], Awaitable[T]]) -> T:
        return self._runner.run(what, work)

    def within(self, timeout: Duration | None) -> BlockingShared:
        """Returns a copy whose calls have a deadline, like `Shared.within`."""
        return self._copy(self._runner.within(timeout))

    def with_headroom(self, share: float = 1.0) -> BlockingShared:
        """Returns a copy whose writes may use the headroom above a quota, like `Shared.with_headroom`."""
        return self._copy(self._runner.with_headroom(share))

    def _copy(self, runner: Runner[Shared]) -> BlockingShared:
        same = copy(self)
        same._runner = runner
        return same

    # ---- leases ------------------------------------------------------------------------------------------------------

    def lock(
        self, name: str, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None
    ) -> BlockingLease[Lease]:
        """Returns a distributed lock. One thread in the whole cluster holds it at a time, in FIFO order.

        A thread cannot be cancelled, so check `held.lost`, which is true once another client may hold the lock.
        `held.token` is the fencing token.

        Example:
            ```python
            with shared.lock("report", ttl=10) as held:
                write_report(held.token)
            ```
        """
        return BlockingLease(self._runner, lambda shared: shared.lock(name, ttl=ttl, timeout=timeout))

    def rwlock(
        self, name: str, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None
    ) -> BlockingReadWriteLock:
        """Returns a read-write lock, which admits any number of readers or one writer."""
        return BlockingReadWriteLock(self._runner, lambda shared: shared.rwlock(name, ttl=ttl, timeout=timeout))

    def semaphore(
        self, name: str, places: int, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None
    ) -> BlockingLease[Lease]:
        """Returns a semaphore that up to `places` threads can hold at a time."""
        return BlockingLease(self._runner, lambda shared: shared.semaphore(name, places, ttl=ttl, timeout=timeout))

    def election(
        self, name: str, value: str | None = None, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None
    ) -> BlockingElection:
        """Returns a leader election. `with shared.election("mailer") as held:` waits until this process is elected."""
        return BlockingElection(self._runner, lambda shared: shared.election(name, value, ttl=ttl, timeout=timeout))

    def group(self, name: str, value: str | None = None, *, ttl: Duration = DEFAULT_TTL_S) -> BlockingGroup:
        """Returns a group. This process is a member while the `with` block runs."""
        return BlockingGroup(self._runner, lambda shared: shared.group(name, value, ttl=ttl))

    def barrier(self, name: str, parties: int, *, ttl: Duration = DEFAULT_TTL_S) -> BlockingBarrier:
        """Returns a barrier. `shared.barrier("start", 3).wait()` returns once three callers are waiting."""
        return BlockingBarrier(self._runner, lambda shared: shared.barrier(name, parties, ttl=ttl))

    # ---- queues, dicts, counters, sets and rate limits ---------------------------------------------------------------

    @overload
    def queue(self, name: str) -> BlockingQueue[Any]: ...
    @overload
    def queue[T](self, name: str, type: type[T]) -> BlockingQueue[T]: ...
    @overload
    def queue(self, name: str, type: object) -> BlockingQueue[Any]: ...
    def queue(self, name: str, type: object = None) -> BlockingQueue[Any]:
        """Returns a job queue: `queue.put("a letter")`, then `with queue.take() as job:`. `type` works as in
        `Shared.queue`."""
        return BlockingQueue(self._runner, lambda shared: shared.queue(name, type))

    @overload
    def queues(self, names: Iterable[str], *, round_robin: bool = False) -> BlockingQueueGroup[Any]: ...
    @overload
    def queues[T](self, names: Iterable[str], type: type[T], *, round_robin: bool = False) -> BlockingQueueGroup[T]: ...
    @overload
    def queues(self, names: Iterable[str], type: object, *, round_robin: bool = False) -> BlockingQueueGroup[Any]: ...
    def queues(
        self, names: Iterable[str], type: object = None, *, round_robin: bool = False
    ) -> BlockingQueueGroup[Any]:
        """Returns a handle that takes jobs from several queues, like `Shared.queues`."""
        kept = list_of("queues()", names, str)
        return BlockingQueueGroup(self._runner, lambda shared: shared.queues(kept, type, round_robin=round_robin))

    @property
    def timers(self) -> BlockingTimers:
        """Timers that enqueue jobs on a schedule: `shared.timers.every("cleanup", "1h", queue="jobs")`."""
        return BlockingTimers(self._runner, lambda shared: shared.timers)

    @overload
    def dict(self, name: str) -> BlockingDict[Any]: ...
    @overload
    def dict[T](self, name: str, type: type[T]) -> BlockingDict[T]: ...
    @overload
    def dict(self, name: str, type: object) -> BlockingDict[Any]: ...
    def dict(self, name: str, type: object = None) -> BlockingDict[Any]:
        """Returns a dict: `shared.dict("config").set("colour", "blue")`. `type` works as in `Shared.dict`."""
        return BlockingDict(self._runner, lambda shared: shared.dict(name, type))

    def counter(self, name: str) -> BlockingCounter:
        """Returns a counter: `shared.counter("visits").add(1)`."""
        return BlockingCounter(self._runner, lambda shared: shared.counter(name))

    def set(self, name: str) -> BlockingSet:
        """Returns a set: `shared.set("seen").add("ann")`."""
        return BlockingSet(self._runner, lambda shared: shared.set(name))

    def limiter(self, name: str, rate: float, burst: int = 1) -> BlockingLimiter:
        """Returns a rate limit of `rate` operations per second, with bursts of up to `burst`."""
        return BlockingLimiter(self._runner, lambda shared: shared.limiter(name, rate, burst))

    # ---- publish and subscribe ---------------------------------------------------------------------------------------

    @overload
    def channel(self, name: str) -> BlockingChannel[Any]: ...
    @overload
    def channel[T](self, name: str, type: type[T]) -> BlockingChannel[T]: ...
    @overload
    def channel(self, name: str, type: object) -> BlockingChannel[Any]: ...
    def channel(self, name: str, type: object = None) -> BlockingChannel[Any]:
        """Returns a channel for publish and subscribe. With `type`, its messages are checked and decoded."""
        return BlockingChannel(self._runner, lambda shared: shared.channel(name, type))

    # ---- closing -----------------------------------------------------------------------------------------------------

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

    # ---- generated from `Shared` by tools/generate_blocking.py; do not edit ------------------------------------------

    def locks(self, name: str = "") -> list[Claimant]:
        """Returns the current holders and waiters of locks, elections and other leases, in order of arrival.

        See `Shared.locks` for details.
        """
        return self._run("locks()", lambda shared: shared.locks(name))

    def list_locks(self, prefix: str = "", *, after: str | None = None, limit: int = 1000) -> list[LeaseInfo]:
        """Returns a page of the locks, semaphores, elections and other leases in use, sorted by name.

        See `Shared.list_locks` for details.
        """
        return self._run("list_locks()", lambda shared: shared.list_locks(prefix, after=after, limit=limit))

    def break_lock(self, name: str, *, token: int | None = None) -> list[Holder]:
        """Takes a lease away from its holders, and returns them. The next waiter gets it, with a higher fencing token.

        See `Shared.break_lock` for details.
        """
        return self._run("break_lock()", lambda shared: shared.break_lock(name, token=token))

    def list_queues(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = MAX_PAGE_ITEMS
    ) -> list[QueueStats]:
        """Returns one page of the queues, sorted by name, each with its numbers of jobs and workers.

        See `Shared.list_queues` for details.
        """
        return self._run("list_queues()", lambda shared: shared.list_queues(prefix, after=after, limit=limit))

    def list_limiters(self, prefix: str = "", *, after: str | None = None, limit: int = 1000) -> list[LimiterInfo]:
        """Returns a page of the rate limiters that do not have their full burst, like `list_locks`."""
        return self._run("list_limiters()", lambda shared: shared.list_limiters(prefix, after=after, limit=limit))

    def list_channels(self, prefix: str = "", *, after: str | None = None, limit: int = 1000) -> list[ChannelInfo]:
        """Returns a page of the channels that have messages in the cluster's buffer, like `list_locks`."""
        return self._run("list_channels()", lambda shared: shared.list_channels(prefix, after=after, limit=limit))

    def set_prefix_quota(self, prefix: str, size: Size | None) -> None:
        """Limits the data under a prefix to a size such as `"500MB"`, or with None removes that limit.

        See `Shared.set_prefix_quota` for details.
        """
        self._run("set_prefix_quota()", lambda shared: shared.set_prefix_quota(prefix, size))

    def list_prefixes(self) -> list[PrefixUsage]:
        """Returns the `prefix`, `size` and `quota` of each prefix that has a quota, and of up to 1,000 others."""
        return self._run("list_prefixes()", lambda shared: shared.list_prefixes())


def connect_blocking(
    *addrs: str,
    tls: TlsConfig | None = None,
    token: Credential | None = None,
    token_file: FilePath | None = None,
    secret: Credential | None = None,
    secret_file: FilePath | None = None,
    insecure: bool | None = None,
    allow_in_event_loop: bool = False,
    fail_fast: bool = False,
) -> BlockingShared:
    """Connects to the kit like `connect`, for threads, web workers, scripts and notebooks.

    It connects on demand, so you can call it at module level. With `allow_in_event_loop=True`, you can also make calls
    from a thread that runs an event loop, which they block.

    Example:
        ```python
        with kit.connect_blocking("10.0.0.1:7001", "10.0.0.2:7001") as shared:
            shared.counter("visits").add(1)
        ```
    """
    credentials = Credentials.of(tls, token, token_file, secret, secret_file, insecure)
    client = connect_client(*addrs, allow_in_event_loop=allow_in_event_loop, **credentials.arguments())
    return BlockingShared(client, {}, fail_fast=fail_fast)
