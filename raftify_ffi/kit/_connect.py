"""`Shared`: the way to what programs share, from any of them."""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from types import TracebackType
from typing import Any, TypeVar

from .._client.client import RaftServiceClient
from .._errors import InvalidArgument
from .._ffi.timeouts import DEFAULT, Timeout, milliseconds
from .._model.tls import TlsConfig
from .._node.raft import Raft
from .._replicated.replicated import layout_of
from ._common.part import Place, bounded
from ._common.releases import Releases
from ._common.values import Span, text_of
from ._counters import Counter
from ._dicts.calls import DictCalls
from ._dicts.handles import Dict
from ._leases.handles import TTL, Barrier, Election, Group, Lease, ReadWriteLock, claimants, count, terms
from ._leases.keeper import Keeper
from ._leases.partition import Partition
from ._leases.state import ANY, Claimant
from ._limiters import Limiter
from ._queues.calls import QueueCalls
from ._queues.handles import Queue
from ._queues.timer_handles import Timers
from ._sets import Set
from ._shared import SharedState

S = TypeVar("S", bound="Shared")

#: Where the parts of a state stand, by their names in `SharedState`.
Paths = dict[str, str | tuple[object, ...]]


class Shared:
    """What programs share. `connect` and `on` make it; its methods give a handle for each thing, by name.

    A handle is cheap, and keeps nothing of what it names.
    """

    def __init__(self, cluster: Raft[Any] | RaftServiceClient, parts: Paths) -> None:
        known = sorted(layout_of(SharedState).parts)
        if unknown := sorted(parts.keys() - known):
            raise InvalidArgument(f"{unknown[0]}={parts[unknown[0]]!r}: the parts are {', '.join(known)}")
        self._cluster = cluster
        #: The deadline that `within` has given.
        self._limit: Timeout = DEFAULT
        self._paths = {name: path if isinstance(path, tuple) else (path,) for name, path in parts.items()}
        self._releases = Releases()
        self._keeper = Keeper(self._part("leases"), self._releases)
        self._dicts = DictCalls(self._part("dicts"), cluster._abandoned)
        self._queues = QueueCalls(self._part("queues"), self._releases, cluster._abandoned)

    def _part(self, name: str) -> Place:
        """Returns the part that stands in this field of `SharedState`."""
        return bounded(self._cluster.at(*self._paths.get(name, (name,))), self._limit)

    def within(self: S, timeout: float | None) -> S:
        """Returns the same with a deadline for each call, in seconds, or with none:
        `await shared.within(0.5).dict("theme").get("colour")`.

        That is also how long a lock, a job and the like are waited for, unless they have a `timeout`. What goes on by
        itself has no deadline: `run`, `work`, `watch` and `changes`.
        """
        milliseconds(timeout)
        same = copy(self)
        same._limit = timeout
        return same

    # ---- leases ------------------------------------------------------------------------------------------------------------------------

    def lock(self, name: str, *, ttl: Span = TTL, timeout: float | None = None) -> Lease:
        """Returns a lock that one task of all programs has at a time, first come first served:

            async with shared.lock("report", ttl=10) as token:

        It is renewed while the body runs. If this program dies, the next one has it after `ttl`: seconds, or
        text such as `"1m"`.
        Give the token to whatever the body changes, so that it can refuse a lower one than it has seen.
        Raises `NotAcquired` if the lock is not free within `timeout` seconds; with 0 it does not wait.
        """
        return Lease(self._keeper, terms("lock", name, ttl, self._limit), timeout)

    def rwlock(self, name: str, *, ttl: Span = TTL, timeout: float | None = None) -> ReadWriteLock:
        """Returns a lock for any number of readers, `async with shared.rwlock("prices").read():`, or for
        one writer, `.write()`."""
        return ReadWriteLock(self._keeper, terms("rwlock", name, ttl, self._limit), timeout)

    def semaphore(self, name: str, places: int, *, ttl: Span = TTL, timeout: float | None = None) -> Lease:
        """Returns a lock that as many tasks have at once as there are places."""
        return Lease(
            self._keeper, terms("semaphore", name, ttl, self._limit, room=count("semaphore", name, places)), timeout
        )

    def election(
        self, name: str, value: str | None = None, *, ttl: Span = TTL, timeout: float | None = None
    ) -> Election:
        """Returns an election: `async with shared.election("mailer") as term:` waits until this program is
        elected. `value` tells others who it is, such as an address; without it that is `host:pid`."""
        return Election(self._keeper, terms("election", name, ttl, self._limit, value=value), timeout)

    def group(self, name: str, value: str | None = None, *, ttl: Span = TTL) -> Group:
        """Returns a group: this program is one of it while the body of `async with` runs. `value` tells
        others who it is, such as an address; without it that is `host:pid`."""
        return Group(self._keeper, terms("group", name, ttl, self._limit, room=ANY, value=value))

    def barrier(self, name: str, parties: int, *, ttl: Span = TTL) -> Barrier:
        """Returns a barrier: `await shared.barrier("start", 3).wait()` goes on once three wait there."""
        return Barrier(
            self._keeper, terms("barrier", name, ttl, self._limit, room=ANY, together=count("barrier", name, parties))
        )

    def partition(self, name: str, items: Iterable[str], *, ttl: Span = TTL) -> Partition:
        """Returns items that are divided among the programs which run this, one program for each item:
        `await shared.partition("shards", ["a", "b", "c"]).run(serve)`. All name the same items."""
        return Partition(self._keeper, terms("partition", name, ttl, DEFAULT), items)

    async def locks(self, name: str = "") -> list[Claimant]:
        """Returns who has a lock, an election or the like at this moment, and who waits for one, in the order in which
        they came: the first 10,000, or those of one name, `"lock/report"` or `"report"`."""
        return await claimants(self._part("leases"), text_of("locks()", name))

    # ---- queues, dicts and small things ------------------------------------------------------------------------------------------------

    def queue(self, name: str) -> Queue:
        """Returns a queue of jobs: `await queue.put("a letter")`, and `job = await queue.take()`."""
        return Queue(self._queues, name, self._limit)

    @property
    def timers(self) -> Timers:
        """What is due by the clock: `await shared.timers.every("cleanup", "1h", queue="jobs")`."""
        return Timers(self._part("queues"))

    def dict(self, name: str) -> Dict:
        """Returns a dict: `await shared.dict("config").set("colour", "blue")`."""
        return Dict(self._dicts, name, self._limit)

    def counter(self, name: str) -> Counter:
        """Returns a counter: `await shared.counter("visits").add(1)`."""
        return Counter(self._part("counters"), name)

    def set(self, name: str) -> Set:
        """Returns a set: `await shared.set("seen").add("ann")`."""
        return Set(self._part("sets"), name)

    def limiter(self, name: str, rate: float, burst: int = 1) -> Limiter:
        """Returns a limit of `rate` in a second, and `burst` at once: `if await limiter.allows():`."""
        return Limiter(self._part("limits"), name, rate, burst, self._limit)

    # ---- end ---------------------------------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Ends the connection that `connect` has made. One of `on` has none. Before that it waits some seconds for
        locks and jobs that are being given back. Those whose bodies still run lapse."""
        await self._releases.finish()

    async def __aenter__(self) -> Shared:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class Connected(Shared):
    """What `connect` returns: it has a client of its own."""

    _cluster: RaftServiceClient

    async def close(self) -> None:
        await super().close()
        await self._cluster.close()


def connect(*addrs: str, tls: TlsConfig | None = None) -> Shared:
    """Returns what the programs of a cluster share, for use with `async with`:

        async with kit.connect("10.0.0.1:4001", "10.0.0.2:4001") as shared:

    The cluster runs `SharedState`, as `raftify_cli serve` does. One address of a member is enough.
    """
    return Connected(RaftServiceClient.connect(*addrs, tls=tls), {})
