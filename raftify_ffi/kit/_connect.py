"""`Shared`: the async entry point to the kit."""

from collections.abc import Iterable
from copy import copy
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Self, overload

from .._calls.caller import Caller, Cluster, caller_of
from .._calls.calls import Path
from .._client.client import RaftServiceClient
from .._errors import InvalidArgument
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, milliseconds
from .._model.credentials import Credential, Credentials, FilePath
from .._model.sizes import Size
from .._model.tls import TlsConfig
from .._model.url import is_prefix
from ._channels.handles import Channel, Publisher
from ._channels.state import ChannelInfo, Channels
from ._common.breaker import CircuitBreaker
from ._common.namespace import Namespace
from ._common.paging import page_size
from ._common.part import PartProxy
from ._common.releases import Releases
from ._common.typed import value_codec
from ._common.values import size_of, text_of
from ._counters import Counter
from ._dicts.calls import DictCalls
from ._dicts.handles import Dict
from ._dicts.state import Dicts
from ._leases.handles import DEFAULT_TTL_S, Barrier, Election, Group, Lease, ReadWriteLock, count, terms
from ._leases.keeper import Keeper
from ._leases.listing import Listing
from ._leases.partition import Partition
from ._leases.state import ANY, Claimant, Holder, LeaseInfo
from ._limiters.handles import Limiter, limiters_in_use
from ._limiters.state import LimiterInfo
from ._limiters.waiters import Waiters
from ._prefixes import PrefixQuotas, PrefixUsage
from ._queues.calls import QueueCalls
from ._queues.handles import Queue, QueueGroup, list_queues
from ._queues.messages import QueueStats
from ._queues.timer_handles import Timers
from ._queues.timers import MAX_PAGE_ITEMS
from ._sets import Set
from ._shared import SharedState

#: The path of each part of a state, by its field name in `SharedState`.
Paths = dict[str, str | tuple[object, ...]]


class Shared:
    """The entry point to the kit. Get one from `connect` or `on`.

    Its methods return a handle for a named lock, queue, dict and so on. Handles are cheap to create, and cache no
    data. Durations such as `ttl` are seconds, `timedelta`s, or strings such as `"500ms"` and `"1h30m"`.
    """

    def __init__(self, cluster: Cluster | Caller, parts: Paths, *, fail_fast: bool = False) -> None:
        known = sorted(name.removeprefix("_") for name in SharedState.__annotations__ if name != "_quotas")
        if unknown := sorted(parts.keys() - known):
            raise InvalidArgument(
                f"{unknown[0]}={parts[unknown[0]]!r}: unknown part; the kit's parts are {', '.join(known)}"
            )
        self._caller = caller_of(cluster)
        self._names = Namespace(self._caller.prefix)
        #: The deadline set by `within`, and the percentage set by `with_headroom`.
        self._limit: Timeout = DEFAULT
        self._headroom = 0
        self._paths = {name: path if isinstance(path, tuple) else (path,) for name, path in parts.items()}
        self._paths.setdefault("channels", ("_channels",))
        self._breaker: CircuitBreaker | None = None
        if fail_fast:  # the probe's proxy is created first, so that it has no breaker
            self._breaker = CircuitBreaker(self._caller, partial(self._part("dicts").call, Dicts.get, "", ""))
        self._releases = Releases()
        #: By the percentage of the headroom, because only calls with the same one can share a batch.
        self._senders: dict[int, tuple[Keeper, DictCalls, QueueCalls, Waiters, Publisher]] = {}
        self._configure(DEFAULT, 0)

    def _configure(self, limit: Timeout, headroom: int) -> Self:
        self._limit, self._headroom = limit, headroom
        if self._headroom not in self._senders:
            part = self._shared_part
            self._senders[self._headroom] = (
                Keeper(part("leases"), self._releases),
                DictCalls(part("dicts")),
                QueueCalls(part("queues"), self._releases),
                Waiters(part("limits"), self._releases),
                Publisher(part("channels")),
            )
        self._keeper, self._dicts, self._queues, self._waiters, self._publisher = self._senders[self._headroom]
        return self

    def _copy(self, limit: Timeout, headroom: int) -> Self:
        return copy(self)._configure(limit, headroom)

    def _part(self, name: str) -> PartProxy:
        """Returns the part that corresponds to this field of `SharedState`."""
        return self._shared_part(name).within(self._limit)

    def _shared_part(self, name: str) -> PartProxy:
        """Like `_part`, but without the deadline of this copy, for the helpers that all copies share."""
        return PartProxy(self._caller, Path(self._paths.get(name, (name,))), DEFAULT, self._breaker, self._headroom)

    def within(self, timeout: Duration | None) -> Self:
        """Returns a copy whose calls have a deadline, in seconds or None for no limit.

        The deadline also limits the wait for a lock, a job and so on, unless that has its own `timeout`. It does not
        apply to the long-running `run`, `work`, `watch` and `changes`.

        Example:
            ```python
            await shared.within(0.5).dict("theme").get("colour")
            ```
        """
        milliseconds(timeout)
        return self._copy(timeout, self._headroom)

    def with_headroom(self, share: float = 1.0) -> Self:
        """Returns a copy whose writes may exceed a quota by up to an eighth, which is its headroom.

        Use it for the writes that a worker needs in order to finish a job, so that a full cluster can be drained.

        Args:
            share: The part of the headroom that these writes may use, from 0 to 1. The rest remains for other writes.

        Example:
            ```python
            await shared.with_headroom().dict("results").set(str(job.number), result, ttl="1h")
            await job.done()
            ```
        """
        if isinstance(share, bool) or not isinstance(share, (int, float)) or not 0 <= share <= 1:
            raise InvalidArgument(f"with_headroom({share!r}): the share must be a number from 0 to 1")
        return self._copy(self._limit, round(100 * share))

    # ---- leases ------------------------------------------------------------------------------------------------------

    def lock(self, name: str, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None) -> Lease:
        """Returns a distributed lock. One task in the whole cluster holds it at a time, in FIFO order.

        The lock is renewed while the block runs. Pass its fencing token to the resource that you protect, and have
        that reject any token lower than the highest it has seen.

        Args:
            name: The lock's name.
            ttl: How long the lock lasts without renewal, for example after this process dies.
            timeout: How long to wait for the lock before `NotAcquired` is raised. 0 does not wait.

        Example:
            ```python
            async with shared.lock("report", ttl=10) as token:
                await write_report(token)
            ```
        """
        return Lease(self._keeper, terms("lock", self._names.stored(name), ttl, self._limit), timeout)

    def rwlock(self, name: str, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None) -> ReadWriteLock:
        """Returns a read-write lock: `async with shared.rwlock("prices").read():`, or `.write()`.

        `ttl` and `timeout` work as in `lock`.
        """
        return ReadWriteLock(self._keeper, terms("rwlock", self._names.stored(name), ttl, self._limit), timeout)

    def semaphore(
        self, name: str, places: int, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None
    ) -> Lease:
        """Returns a semaphore that up to `places` tasks can hold at a time. `ttl` and `timeout` work as in `lock`."""
        return Lease(
            self._keeper,
            terms("semaphore", self._names.stored(name), ttl, self._limit, room=count("semaphore", name, places)),
            timeout,
        )

    def election(
        self, name: str, value: str | None = None, *, ttl: Duration = DEFAULT_TTL_S, timeout: Duration | None = None
    ) -> Election:
        """Returns a leader election. `async with shared.election("mailer") as term:` waits until this process is
        elected.

        `value` identifies the candidate to others, for example by its address, and defaults to `host:pid`. `ttl` and
        `timeout` work as in `lock`.
        """
        return Election(
            self._keeper, terms("election", self._names.stored(name), ttl, self._limit, value=value), timeout
        )

    def group(self, name: str, value: str | None = None, *, ttl: Duration = DEFAULT_TTL_S) -> Group:
        """Returns a group. This process is a member while the `async with` block runs.

        `value` identifies the member to others, for example by its address, and defaults to `host:pid`.
        """
        return Group(self._keeper, terms("group", self._names.stored(name), ttl, self._limit, room=ANY, value=value))

    def barrier(self, name: str, parties: int, *, ttl: Duration = DEFAULT_TTL_S) -> Barrier:
        """Returns a barrier. `await shared.barrier("start", 3).wait()` returns once three callers are waiting."""
        return Barrier(
            self._keeper,
            terms(
                "barrier",
                self._names.stored(name),
                ttl,
                self._limit,
                room=ANY,
                together=count("barrier", name, parties),
            ),
        )

    def partition(self, name: str, items: Iterable[str], *, ttl: Duration = DEFAULT_TTL_S) -> Partition:
        """Returns a `Partition`, which assigns each item to one of the processes that run it.

        Every process must list the same items.

        Example:
            ```python
            await shared.partition("shards", ["a", "b", "c"]).run(serve)
            ```
        """
        return Partition(self._keeper, terms("partition", self._names.stored(name), ttl, DEFAULT), items)

    async def locks(self, name: str = "") -> list[Claimant]:
        """Returns the current holders and waiters of locks, elections and other leases, in order of arrival.

        The list has at most 10,000 entries. To see only one lease, pass its name: `"lock/report"` or `"report"`.
        """
        return await self._leases().claimants(text_of("locks()", name))

    async def list_locks(self, prefix: str = "", *, after: str | None = None, limit: int = 1000) -> list[LeaseInfo]:
        """Returns a page of the locks, semaphores, elections and other leases in use, sorted by name.

        Args:
            prefix: The start of the names, with or without their kind: `"rep"`, `"lock/rep"` or `"election/"`.
            after: The last name of the previous page. The page after the last one is empty.
            limit: The maximum number of results, up to 100,000.
        """
        limit = page_size("list_locks()", limit)
        return await self._leases().page(text_of("list_locks()", prefix), after and text_of("after", after), limit)

    async def break_lock(self, name: str, *, token: int | None = None) -> list[Holder]:
        """Takes a lease away from its holders, and returns them. The next waiter gets it, with a higher fencing token.

        The former holders are told that they have lost it, but may still be running when the next one starts.

        Args:
            name: The name of a lock, or a name with its kind, such as `"election/mailer"`.
            token: Only break the lease of holders with this fencing token, not that of a later holder.
        """
        return await self._leases().break_lease(text_of("break_lock()", name), token)

    def _leases(self) -> Listing:
        return Listing(self._part("leases"), self._names)

    # ---- queues, dicts, counters, sets and rate limits ---------------------------------------------------------------

    @overload
    def queue(self, name: str) -> Queue[Any]: ...
    @overload
    def queue[T](self, name: str, type: type[T]) -> Queue[T]: ...
    @overload
    def queue(self, name: str, type: object) -> Queue[Any]: ...
    def queue(self, name: str, type: object = None) -> Queue[Any]:
        """Returns a job queue: `await queue.put("a letter")`, then `job = await queue.take()`.

        With a `type`, such as a dataclass, the handle checks values in `put`, and decodes them in `job.value`.
        """
        return Queue(self._queues, self._names, name, value_codec("queue()", type), self._limit)

    @overload
    def queues(self, names: Iterable[str], *, round_robin: bool = False) -> QueueGroup[Any]: ...
    @overload
    def queues[T](self, names: Iterable[str], type: type[T], *, round_robin: bool = False) -> QueueGroup[T]: ...
    @overload
    def queues(self, names: Iterable[str], type: object, *, round_robin: bool = False) -> QueueGroup[Any]: ...
    def queues(self, names: Iterable[str], type: object = None, *, round_robin: bool = False) -> QueueGroup[Any]:
        """Returns a handle that takes jobs from several queues. `type` works as in `queue`.

        It prefers the first of `names` that has a job. With `round_robin`, the queues take turns instead.
        """
        return QueueGroup(self._queues, self._names, names, value_codec("queues()", type), self._limit, round_robin)

    async def list_queues(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = MAX_PAGE_ITEMS
    ) -> list[QueueStats]:
        """Returns one page of the queues, sorted by name, each with its numbers of jobs and workers.

        Args:
            prefix: Lists only the names that start with this text.
            after: The name of the last queue on the previous page.
            limit: The size of the page, or None for all queues. A shorter page is the last.
        """
        return await list_queues(self._part("queues"), self._names, prefix, after, limit)

    @property
    def timers(self) -> Timers:
        """Timers that enqueue jobs on a schedule: `await shared.timers.every("cleanup", "1h", queue="jobs")`."""
        return Timers(self._part("queues"), self._names)

    @overload
    def dict(self, name: str) -> Dict[Any]: ...
    @overload
    def dict[T](self, name: str, type: type[T]) -> Dict[T]: ...
    @overload
    def dict(self, name: str, type: object) -> Dict[Any]: ...
    def dict(self, name: str, type: object = None) -> Dict[Any]:
        """Returns a dict: `await shared.dict("config").set("colour", "blue")`.

        With a `type`, such as a dataclass, the handle checks values on each write, and decodes them on each read.
        """
        return Dict(self._dicts, self._names.stored(name), self._limit, value_codec("dict()", type))

    def counter(self, name: str) -> Counter:
        """Returns a counter: `await shared.counter("visits").add(1)`."""
        return Counter(self._part("counters"), self._names.stored(name))

    def set(self, name: str) -> Set:
        """Returns a set: `await shared.set("seen").add("ann")`."""
        return Set(self._part("sets"), self._names.stored(name))

    def limiter(self, name: str, rate: float, burst: int = 1) -> Limiter:
        """Returns a rate limit of `rate` operations per second, with bursts of up to `burst`."""
        return Limiter(self._waiters, self._names.stored(name), rate, burst, self._limit)

    async def list_limiters(
        self, prefix: str = "", *, after: str | None = None, limit: int = 1000
    ) -> list[LimiterInfo]:
        """Returns a page of the rate limiters that do not have their full burst, like `list_locks`."""
        stored, limit = self._names.stored, page_size("list_limiters()", limit)
        found = await limiters_in_use(self._part("limits"), stored(prefix), stored(after), limit)
        return [replace(one, name=self._names.local(one.name)) for one in found]

    # ---- publish and subscribe ---------------------------------------------------------------------------------------

    @overload
    def channel(self, name: str) -> Channel[Any]: ...
    @overload
    def channel[T](self, name: str, type: type[T]) -> Channel[T]: ...
    @overload
    def channel(self, name: str, type: object) -> Channel[Any]: ...
    def channel(self, name: str, type: object = None) -> Channel[Any]:
        """Returns a channel for publish and subscribe. With `type`, its messages are checked and decoded."""
        return Channel(self._publisher, self._names.stored(name), value_codec("channel()", type), self._limit)

    async def list_channels(
        self, prefix: str = "", *, after: str | None = None, limit: int = 1000
    ) -> list[ChannelInfo]:
        """Returns a page of the channels that have messages in the cluster's buffer, like `list_locks`."""
        stored, limit = self._names.stored, page_size("list_channels()", limit)
        part, start, after = self._publisher.part.within(self._limit), stored(prefix), stored(after)
        found = await self._publisher.query(self._limit, lambda: part.call(Channels.channel_page, start, after, limit))
        return [replace(one, name=self._names.local(one.name)) for one in found]

    # ---- prefixes ----------------------------------------------------------------------------------------------------

    async def set_prefix_quota(self, prefix: str, size: Size | None) -> None:
        """Limits the data under a prefix to a size such as `"500MB"`, or with None removes that limit.

        Args:
            prefix: The path of a cluster URL, such as `shop`. The prefix of this connection does not matter.
            size: Once the prefix has this much data, writes that add to it raise `QuotaExceeded`.
        """
        if not text_of("set_prefix_quota()", prefix) or not is_prefix(prefix):
            raise InvalidArgument(f"the prefix {prefix!r} is invalid; use 1 to 100 letters, digits, '.', '_' and '-'")
        quota = None if size is None else size_of("set_prefix_quota()", size)
        await self._part("_quotas").call(PrefixQuotas.set_prefix_quota, prefix, quota)

    async def list_prefixes(self) -> list[PrefixUsage]:
        """Returns the `prefix`, `size` and `quota` of each prefix that has a quota, and of up to 1,000 others."""
        return await self._caller.call(SharedState.prefix_usage, (), {}, self._limit)

    # ---- closing -----------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Closes the connection that `connect` opened. A node or client that you passed to `on` stays open.

        It first waits a few seconds for locks and jobs that are being released. Leases whose blocks are still
        running expire after their TTL.
        """
        await self._releases.finish()
        if self._breaker is not None:
            await self._breaker.close()

    async def __aenter__(self) -> Shared:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


def part_of(shared: Shared, name: str) -> tuple[PartProxy, Namespace]:
    """Returns a part of the kit and its namespace, for the CLI's queries that no handle offers."""
    return shared._part(name), shared._names


class Connected(Shared):
    """A `Shared` that owns its client. `connect` returns it."""

    def __init__(self, client: RaftServiceClient, fail_fast: bool = False) -> None:
        super().__init__(client, {}, fail_fast=fail_fast)
        self._client = client

    async def close(self) -> None:
        for _, _, _, waiters, _ in list(self._senders.values()):
            await waiters.close()
        await super().close()
        await self._client.close()


def connect(
    *addrs: str,
    tls: TlsConfig | None = None,
    token: Credential | None = None,
    token_file: FilePath | None = None,
    secret: Credential | None = None,
    secret_file: FilePath | None = None,
    insecure: bool | None = None,
    fail_fast: bool = False,
) -> Shared:
    """Connects to the kit of a cluster that runs a `Datastore` or `SharedState`, as `raftify_cli serve` does.

    Args:
        *addrs: The `host:port` of one or more members, or one URL such as `raftify://a:7001/prefix?node=b:7001`.
        tls: The client's certificates, if the cluster uses certificates in place of a secret.
        token: A token from `raftify_cli secret token`. The default is the variable `RAFTIFY_ACCESS_TOKEN`. This
            argument, `token_file`, `secret`, `secret_file` and `insecure` are the same as for `RaftServiceClient`.
        fail_fast: Whether to use a circuit breaker. Once every node refuses connections, or a call has timed out
            without a leader, calls raise `NoLeader` immediately until the cluster answers again.

    Example:
        ```python
        async with kit.connect("10.0.0.1:7001", "10.0.0.2:7001") as shared:
            await shared.counter("visits").add(1)
        ```
    """
    credentials = Credentials.of(tls, token, token_file, secret, secret_file, insecure)
    return Connected(RaftServiceClient.connect(*addrs, **credentials.arguments()), fail_fast)
