"""`Shared`: the async entry point to the kit."""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from types import TracebackType
from typing import Any, TypeVar, overload

from .._client.client import RaftServiceClient
from .._errors import InvalidArgument
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, milliseconds
from .._model.tls import TlsConfig
from .._node.raft import Raft
from .._replicated.replicated import layout_of
from ._common.namespace import Namespace
from ._common.part import Place, bounded
from ._common.releases import Releases
from ._common.typed import value_codec
from ._common.values import text_of
from ._counters import Counter
from ._dicts.calls import DictCalls
from ._dicts.handles import Dict
from ._leases.handles import DEFAULT_TTL_S, Barrier, Election, Group, Lease, ReadWriteLock, claimants, count, terms
from ._leases.keeper import Keeper
from ._leases.partition import Partition
from ._leases.state import ANY, Claimant
from ._limiters import Limiter
from ._queues.calls import QueueCalls
from ._queues.handles import Queue, QueueGroup, queue_stats
from ._queues.state import QueueStats
from ._queues.timer_handles import Timers
from ._queues.timers import MAX_PAGE_ITEMS
from ._sets import Set
from ._shared import SharedState

S = TypeVar("S", bound="Shared")
T = TypeVar("T")

#: The path of each part of a state, by its field name in `SharedState`.
Paths = dict[str, str | tuple[object, ...]]


class Shared:
    """The entry point to the kit. Get one from `connect` or `on`.

    Its methods return a handle for a named lock, queue, dict and so on. Handles are cheap to create, and cache no
    data. Durations such as `ttl` are seconds, `timedelta`s, or strings such as `"500ms"` and `"1h30m"`.
    """

    def __init__(self, cluster: Raft[Any] | RaftServiceClient, parts: Paths) -> None:
        known = sorted(layout_of(SharedState).parts)
        if unknown := sorted(parts.keys() - known):
            raise InvalidArgument(
                f"{unknown[0]}={parts[unknown[0]]!r}: unknown part; the kit's parts are {', '.join(known)}"
            )
        self._cluster = cluster
        self._names = Namespace(cluster._prefix if isinstance(cluster, RaftServiceClient) else "")
        #: The deadline set by `within`.
        self._limit: Timeout = DEFAULT
        self._paths = {name: path if isinstance(path, tuple) else (path,) for name, path in parts.items()}
        self._releases = Releases()
        self._keeper = Keeper(self._part("leases"), self._releases)
        self._dicts = DictCalls(self._part("dicts"), cluster._abandoned)
        self._queues = QueueCalls(self._part("queues"), self._releases, cluster._abandoned)

    def _part(self, name: str) -> Place:
        """Returns the part that corresponds to this field of `SharedState`."""
        return bounded(self._cluster.at(*self._paths.get(name, (name,))), self._limit)

    def within(self: S, timeout: Duration | None) -> S:
        """Returns a copy whose calls have a deadline, in seconds or None for no limit.

        The deadline also limits the wait for a lock, a job and so on, unless that has its own `timeout`. It does not
        apply to the long-running `run`, `work`, `watch` and `changes`.

        Example:
            ```python
            await shared.within(0.5).dict("theme").get("colour")
            ```
        """
        milliseconds(timeout)
        same = copy(self)
        same._limit = timeout
        return same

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
        kind, slash, rest = text_of("locks()", name).partition("/")
        stored = f"{kind}/{self._names.stored(rest)}" if slash else name and self._names.stored(name)
        found = await claimants(self._part("leases"), stored)
        return [one for one in found if self._names.has(one.name.partition("/")[2])]

    # ---- queues, dicts, counters, sets and rate limits ---------------------------------------------------------------

    @overload
    def queue(self, name: str) -> Queue[Any]: ...
    @overload
    def queue(self, name: str, type: type[T]) -> Queue[T]: ...
    @overload
    def queue(self, name: str, type: object) -> Queue[Any]: ...
    def queue(self, name: str, type: object = None) -> Queue[Any]:
        """Returns a job queue: `await queue.put("a letter")`, then `job = await queue.take()`.

        With a `type`, such as a dataclass, the handle checks the values that you put and decodes those that you take.
        """
        return Queue(self._queues, self._names, name, value_codec("queue()", type), self._limit)

    @overload
    def queues(self, names: Iterable[str], *, round_robin: bool = False) -> QueueGroup[Any]: ...
    @overload
    def queues(self, names: Iterable[str], type: type[T], *, round_robin: bool = False) -> QueueGroup[T]: ...
    @overload
    def queues(self, names: Iterable[str], type: object, *, round_robin: bool = False) -> QueueGroup[Any]: ...
    def queues(self, names: Iterable[str], type: object = None, *, round_robin: bool = False) -> QueueGroup[Any]:
        """Returns a handle that takes jobs from several queues. `type` works as in `queue`.

        It prefers the first of `names` that has a job. With `round_robin`, the queues take turns instead.
        """
        return QueueGroup(self._queues, self._names, names, value_codec("queues()", type), self._limit, round_robin)

    async def queue_stats(self, *, after: str | None = None, limit: int | None = MAX_PAGE_ITEMS) -> list[QueueStats]:
        """Returns one page of the queues, sorted by name, each with its numbers of jobs and workers.

        Args:
            after: The name of the last queue on the previous page.
            limit: The size of the page, or None for all queues. A shorter page is the last.
        """
        return await queue_stats(self._part("queues"), self._names, after, limit)

    @property
    def timers(self) -> Timers:
        """Timers that enqueue jobs on a schedule: `await shared.timers.every("cleanup", "1h", queue="jobs")`."""
        return Timers(self._part("queues"), self._names)

    def dict(self, name: str) -> Dict:
        """Returns a dict: `await shared.dict("config").set("colour", "blue")`."""
        return Dict(self._dicts, self._names.stored(name), self._limit)

    def counter(self, name: str) -> Counter:
        """Returns a counter: `await shared.counter("visits").add(1)`."""
        return Counter(self._part("counters"), self._names.stored(name))

    def set(self, name: str) -> Set:
        """Returns a set: `await shared.set("seen").add("ann")`."""
        return Set(self._part("sets"), self._names.stored(name))

    def limiter(self, name: str, rate: float, burst: int = 1) -> Limiter:
        """Returns a rate limit of `rate` operations per second, with bursts of up to `burst`."""
        return Limiter(self._part("limits"), self._names.stored(name), rate, burst, self._limit)

    # ---- closing -----------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Closes the connection that `connect` opened. A node or client that you passed to `on` stays open.

        It first waits a few seconds for locks and jobs that are being released. Leases whose blocks are still
        running expire after their TTL.
        """
        await self._releases.finish()

    async def __aenter__(self) -> Shared:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class Connected(Shared):
    """A `Shared` that owns its client. `connect` returns it."""

    _cluster: RaftServiceClient

    async def close(self) -> None:
        await super().close()
        await self._cluster.close()


def connect(*addrs: str, tls: TlsConfig | None = None) -> Shared:
    """Connects to the kit of a cluster that runs `SharedState`, as `raftify_cli serve` does.

    Args:
        *addrs: The `host:port` of one or more members, or one URL such as `raftify://a:7001/prefix?node=b:7001`.
        tls: The client's certificates, if the cluster uses TLS.

    Example:
        ```python
        async with kit.connect("10.0.0.1:7001", "10.0.0.2:7001") as shared:
            await shared.counter("visits").add(1)
        ```
    """
    return Connected(RaftServiceClient.connect(*addrs, tls=tls), {})
