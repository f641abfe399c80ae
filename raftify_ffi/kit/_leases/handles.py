"""Async handles for locks, semaphores, elections, groups and barriers."""

import asyncio
import inspect
import os
import socket
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Final

from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from ..._ffi.timeouts import DEFAULT, Timeout, seconds
from ..._model.background import spawn
from ..._model.watch import Watch
from ..._util.cancel_scope import CancelScope
from .._common.errors import LeaseLost
from .._common.renewal import MIN_TTL_S
from .._common.retry import until_closed
from .._common.values import MAX_DURATION_S, result_of, seconds_of
from .held import Acquisitions, Held
from .keeper import Claimed, Keeper, Terms
from .state import ANY, Holder, Leases

#: The default TTL: how many seconds a claim lasts without renewal.
DEFAULT_TTL_S: Final = 10.0


def terms(
    kind: str,
    name: str,
    ttl: Duration,
    limit: Timeout,
    *,
    room: int = 1,
    together: int = 1,
    value: str | None = None,
) -> Terms:
    """Builds the terms of a claim. Raises `InvalidArgument` if an argument is invalid."""
    if not isinstance(name, str):
        raise InvalidArgument(f"{kind}({name!r}): the name must be a string")
    length = seconds_of(f"{kind}({name!r})", ttl)
    if not 0 < length <= MAX_DURATION_S:
        raise InvalidArgument(
            f"{kind}({name!r}, ttl={ttl!r}): ttl must be greater than 0 and at most {MAX_DURATION_S:,.0f} seconds"
        )
    if value is None:
        value = f"{socket.gethostname()}:{os.getpid()}"
    elif not isinstance(value, str):
        raise InvalidArgument(
            f"{kind}({name!r}, {value!r}): the value must be a string, such as an address or the result of "
            "json.dumps(…)"
        )
    return Terms(f"{kind}/{name}", max(length, MIN_TTL_S), room, together, value, limit)


def count(kind: str, name: str, number: int) -> int:
    """Returns `number` if it is a valid count, and raises `InvalidArgument` otherwise."""
    if isinstance(number, bool) or not isinstance(number, int) or not 1 <= number < ANY:
        raise InvalidArgument(f"{kind}({name!r}, {number!r}): the count must be an integer of at least 1")
    return number


def check_callback(on_lost: object) -> None:
    if on_lost is not None and (not callable(on_lost) or inspect.iscoroutinefunction(on_lost)):
        raise InvalidArgument(f"acquire(on_lost={on_lost!r}): pass a regular function, such as the set of an Event")


class Lease:
    """A lock or semaphore, held while an `async with` block runs. The block gets the fencing token.

    If the lease is lost, the block is cancelled and `LeaseLost` is raised. Several tasks can use the same object.
    Where a block does not fit, use `acquire` and `release`.
    """

    def __init__(
        self, keeper: Keeper, terms: Terms, timeout: Duration | None, *, outlasts_outages: bool = False
    ) -> None:
        self._keeper = keeper
        self._terms = terms
        self._timeout = seconds(timeout, None)
        self._outlasts_outages = outlasts_outages
        #: The claim and cancel scope of each running block.
        self._bodies: list[tuple[Claimed, CancelScope]] = []
        self._acquisitions = Acquisitions()

    async def _claim(self, whose: object = None) -> Claimed:
        return await self._keeper.claim(self._terms, self._timeout, whose, outlasts_outages=self._outlasts_outages)

    async def _release(self, claimed: Claimed) -> None:
        await self._keeper.release(claimed)

    async def acquire(self, *, timeout: Timeout = DEFAULT, on_lost: Callable[[], object] | None = None) -> Held:
        """Waits for the lease, and holds it until `release`. The running event loop renews it.

        The lease belongs to no task, so nothing is cancelled if it is lost, and a second `acquire` waits for the
        release like any other caller.

        Args:
            timeout: How long to wait before `NotAcquired` is raised. Defaults to the handle's `timeout`.
            on_lost: A regular function that is called once, on the event loop, as soon as the lease may be lost.
        """
        check_callback(on_lost)
        return self._acquisitions.add(await self._acquire(timeout, on_lost), asyncio.current_task())

    async def _acquire(self, timeout: Timeout, on_lost: Callable[[], object] | None) -> Claimed:
        claimed = await self._keeper.claim(self._terms, seconds(timeout, self._timeout), object())
        if on_lost is not None:
            claimed.renewal.on_lost[self] = partial(asyncio.get_running_loop().call_soon, on_lost)
            claimed.renewal.start()
        return claimed

    async def release(self, held: Held | None = None) -> None:
        """Releases a lease that `acquire` has returned. Any task may call this, on any event loop.

        Without `held`, it releases the lease that this task acquired through this object, or else the oldest one.

        Raises:
            LeaseLost: The lease had been lost. It is released all the same.
            InvalidArgument: The lease is not held.
        """
        claimed = self._acquisitions.take(self._terms.name, held, asyncio.current_task())
        await self._release(claimed)
        if claimed.lost:
            raise claimed.error()

    async def __aenter__(self) -> int:
        claimed = await self._claim()
        scope = CancelScope()
        claimed.renewal.on_lost[scope] = partial(scope.cancel, f"{self._terms.name} was lost")
        claimed.renewal.start()
        self._bodies.append((claimed, scope))
        return claimed.token

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        claimed, scope = self._bodies.pop(self._last_body())
        claimed.renewal.on_lost.pop(scope, None)
        was_lost = scope.ends(kind)
        await self._release(claimed)
        if was_lost or (kind is None and claimed.lost):
            raise claimed.error() from error

    def _last_body(self) -> int:
        """Returns the index of the block that is ending: the last one that this task entered. If another task entered
        it, as happens with test fixtures, it is the last block of any task."""
        task = asyncio.current_task()
        places = [place for place, (claimed, _) in enumerate(self._bodies) if claimed.whose is task]
        return places[-1] if places else -1

    async def holders(self) -> list[Holder]:
        """Returns the value and fencing token of each current holder, in order of acquisition."""
        return await self._keeper.leases.within(self._terms.limit).call(Leases.holders, self._terms.name)


class ReadWriteLock:
    """A lock that admits any number of readers, or one writer."""

    def __init__(self, keeper: Keeper, terms: Terms, timeout: Duration | None) -> None:
        self._keeper = keeper
        self._terms = terms
        self._timeout = timeout

    def read(self) -> Lease:
        """Returns the read lock, for `async with`. It is reentrant."""
        return Lease(self._keeper, replace(self._terms, room=ANY, is_reentrant=True), self._timeout)

    def write(self) -> Lease:
        """Returns the write lock, for `async with`. Readers that arrive after a writer wait for it."""
        return Lease(self._keeper, self._terms, self._timeout)


class Election(Lease):
    """A leader election: at most one candidate leads at a time. Use `run`, or `async with election as term:`."""

    async def run[T](self, work: Callable[[int], Awaitable[T]]) -> T:
        """Calls `work(term)` once this process is elected, and returns its result.

        If leadership is lost, `work` is cancelled, and called again in this process's next term.
        """
        was_elected = False
        while True:
            try:
                async with self._candidacy(was_elected) as term:
                    return await result_of(work(term))
            except LeaseLost as error:
                if error.lease != self._terms.name:
                    raise  # `work` has lost a lease of its own
            was_elected = True

    def _candidacy(self, was_elected: bool) -> Election:
        """Returns the election for one term of `run`. A former leader waits through outages."""
        return Election(self._keeper, replace(self._terms, limit=DEFAULT), self._timeout, outlasts_outages=was_elected)

    async def leader(self) -> str | None:
        """Returns the current leader's value, or None if there is no leader."""
        return await self._keeper.leases.within(self._terms.limit).call(Leases.leader, self._terms.name)

    def watch(self) -> Watch[str | None]:
        """Returns an async iterator that yields the result of `leader()`, and then each change."""
        return self._keeper.leases.watch(Leases.leader, self._terms.name)


class Group:
    """Tracks which processes are alive: `async with shared.group("web", "10.0.0.5:8000"):`.

    The block keeps running while the cluster is unavailable. A member whose lease has expired rejoins automatically.
    If the cluster rejects that, as it does at its quota, the member logs a warning and keeps trying.
    """

    def __init__(self, keeper: Keeper, terms: Terms) -> None:
        self._keeper = keeper
        self._terms = terms
        #: For each running block: its latest claim, and the task that keeps it in the group.
        self._stays: list[tuple[list[Claimed], asyncio.Task[None]]] = []

    async def __aenter__(self) -> None:
        last = [await self._keeper.claim(self._terms)]
        self._stays.append((last, spawn(f"the membership of {self._terms.name}", self._stay(last))))

    async def __aexit__(self, *_: object) -> None:
        last, stay = self._stays.pop()
        stay.cancel()  # it may not have begun yet
        await self._keeper.release(last[0])

    async def _stay(self, last: list[Claimed]) -> None:
        """Rejoins the group whenever the latest claim expires, until cancelled."""
        rejoin = partial(self._keeper.claim, self._terms, outlasts_outages=True)
        while True:
            lapsed = asyncio.Event()
            last[0].renewal.on_lapsed = lapsed.set
            if not last[0].renewal.has_expired:
                await lapsed.wait()
            last[0].keeper.forget(last[0])
            last[0] = await until_closed(f"rejoining {self._terms.name}", rejoin)

    async def members(self) -> list[str]:
        """Returns the values of the current members, in the order in which they joined."""
        return await self._keeper.leases.within(self._terms.limit).call(Leases.members, self._terms.name)

    def watch(self) -> Watch[list[str]]:
        """Returns an async iterator that yields the current members, and then each change."""
        return self._keeper.leases.watch(Leases.members, self._terms.name)


class Barrier:
    """Blocks callers until a given number of them are waiting."""

    def __init__(self, keeper: Keeper, terms: Terms) -> None:
        self._keeper = keeper
        self._terms = terms

    async def wait(self, *, timeout: Duration | None = None) -> int:
        """Waits for the other parties. Returns a number that is the same for all callers that pass together.

        Raises:
            NotAcquired: `timeout` seconds have passed. This caller no longer counts, so the others need one more.
        """
        claimed = await self._keeper.claim(self._terms, seconds(timeout, None))
        await self._keeper.release(claimed)
        return claimed.token
