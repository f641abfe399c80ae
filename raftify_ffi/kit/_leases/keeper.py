"""Acquires, renews and releases the claims of one client: its locks, elections, groups and barriers.

Invariants:
- A claim that nobody waits for or holds is released, whatever ended the wait. If the release does not arrive, the
  claim expires.
- An owner name is used for one claim only. A waiter whose claim has expired starts again with a new one, so a late
  answer about the old claim cannot affect it.
- Claims with similar TTLs are renewed in one call. A short TTL never shortens the deadline of a long one.
"""

import asyncio
import math
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from ..._errors import InvalidArgument, RaftError
from ..._ffi.timeouts import DEFAULT, Timeout, seconds
from ..._model.background import CLOSED, spawn
from ..._util.cancel_scope import CancelScope, finishes
from ..._util.threads import tell
from .._common.errors import LeaseLost, NotAcquired, unavailable
from .._common.part import PartProxy
from .._common.releases import RELEASE_WAIT_S, Releases
from .._common.renewal import DEADLINE_FRACTION, MAX_LATE_GRANTS, Renewal, clock
from .._common.retry import log_failure, with_retries
from .._common.wait_queue import come_near
from .breaks import BreakWatch
from .state import Leases

#: The most claims in one command, which blocks other commands while it runs.
_MAX_BATCH_CLAIMS: Final = 1000
_MIN_RELEASE_DEADLINE_S: Final = 1.0


@dataclass(frozen=True)
class Terms:
    """What is claimed, and how: the arguments of `Leases.claim`."""

    name: str
    ttl: float
    room: int = 1
    together: int = 1
    value: str = ""
    #: The deadline set by `Shared.within`.
    limit: Timeout = DEFAULT
    #: Whether a holder that claims the name again shares its first claim.
    is_reentrant: bool = False


class Claimed:
    """One claim of this client."""

    __slots__ = (
        "depth",
        "had_it",
        "keeper",
        "owner",
        "renewal",
        "terms",
        "token",
        "was_broken",
        "was_overdue",
        "whose",
    )

    def __init__(self, terms: Terms, whose: object, keeper: Keeper) -> None:
        self.keeper = keeper
        self.terms = terms
        #: The task or the thread that has the claim.
        self.whose = whose
        self.owner = secrets.token_hex(12)
        self.renewal = Renewal(terms.ttl, partial(keeper._renew_due, terms.ttl))
        #: The index of the entry that granted it, or 0 while it waits.
        self.token = 0
        #: The number of nested blocks that share the claim. 0 once it is released.
        self.depth = 1
        #: Whether it was overdue when its last block ended, and whether the release found it. None: no answer.
        self.was_overdue = False
        self.had_it: bool | None = None
        #: Whether the cluster reported the claim as gone before its TTL had passed.
        self.was_broken = False

    @property
    def lost(self) -> bool:
        if self.depth:
            return self.renewal.lost
        return self.renewal.was_lost or (self.was_overdue if self.had_it is None else not self.had_it)

    def error(self) -> LeaseLost:
        name, ttl, why = self.terms.name, self.terms.ttl, self.renewal.stall_hint()
        if self.was_broken:
            return LeaseLost(f"{name} was broken by an operator, so another client may hold it", lease=name)
        if self.had_it is False or self.renewal.has_expired:
            return LeaseLost(f"{name} was lost, because it was not renewed for {ttl:g} s{why}", lease=name)
        return LeaseLost(
            f"{name} may be lost: the cluster has not confirmed a renewal for {ttl:g} s, so another client may hold "
            f"it{why}",
            lease=name,
        )


class Keeper:
    """Makes, renews and releases claims. Each event loop that makes claims gets its own keeper."""

    def __init__(self, leases: PartProxy, releases: Releases) -> None:
        self.leases = leases
        self.releases = releases
        #: The event loop of this keeper's claims, and the keepers of other loops.
        self.loop: asyncio.AbstractEventLoop | None = None
        self._others: dict[asyncio.AbstractEventLoop, Keeper] = {}
        self._breaks = BreakWatch(leases, self._renew_soon)
        #: The claims that the cluster has confirmed, by the magnitude of their TTL and by owner.
        self._kept: dict[int, dict[str, Claimed]] = {}
        #: The granted claims, by name and holder.
        self._held: dict[tuple[str, object], Claimed] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        #: The claims that ended in this turn of the event loop, each with a future for its release.
        self._ended: list[tuple[Claimed, asyncio.Future[None]]] = []

    def _here(self) -> Keeper:
        """Returns the keeper for the running event loop."""
        loop = asyncio.get_running_loop()
        if self.loop is loop:
            return self
        if loop not in self._others:
            for closed in [one for one in [*self._others] if one.is_closed()]:
                self._others.pop(closed, None)
            keeper = self._others[loop] = Keeper(self.leases, self.releases)
            keeper.loop = loop
        return self._others[loop]

    # ---- acquiring ---------------------------------------------------------------------------------------------------

    async def claim(
        self, terms: Terms, timeout: float | None = None, whose: object = None, *, outlasts_outages: bool = False
    ) -> Claimed:
        """Returns the claim once it is granted.

        After `timeout` seconds it raises `NotAcquired`, or `NoLeader` if the cluster does not answer. With 0 it does
        not wait for other holders. If the first call fails, so does the claim, unless the caller is patient.
        """
        if (here := self._here()) is not self:
            return await here.claim(terms, timeout, whose, outlasts_outages=outlasts_outages)
        whose = whose or asyncio.current_task()
        if (held := self._held.get((terms.name, whose))) is not None:
            if terms.is_reentrant and held.terms.is_reentrant:
                held.depth += 1  # a second claim could queue behind a writer that waits for the first
                return held
            if timeout is None and 1 in (terms.room, held.terms.room):
                raise InvalidArgument(
                    f"{terms.name} is already held by this caller, so waiting for it would deadlock; release it first"
                )
        waits, scope, timer = timeout != 0, CancelScope(), None
        if terms.limit is not DEFAULT and not outlasts_outages:
            timeout, outlasts_outages = timeout or seconds(terms.limit, None), True
        if timeout:
            timer = asyncio.get_running_loop().call_later(timeout, scope.cancel, "timeout")
        claimed, retries = Claimed(terms, whose, self), outlasts_outages
        is_answered, late = False, 0
        try:
            while True:
                token: int | None = await _call(partial(self._ask, claimed, waits), retries)
                if token == 0 and not waits:
                    raise NotAcquired(f"{terms.name} is not available", retryable=True)
                is_answered, retries = True, retries or waits
                self._keep(claimed)
                token = token or await self._wait_for_token(claimed)
                while token:
                    # A barrier is passed and not held, so it needs no time left.
                    if claimed.renewal.is_usable(late) or terms.together > 1:
                        claimed.token = token
                        self._held[terms.name, whose] = claimed
                        self._breaks.add(claimed)
                        return claimed
                    if claimed.renewal.has_expired:
                        break
                    if (late := late + 1) > MAX_LATE_GRANTS and not outlasts_outages:
                        raise _too_slow(terms)
                    await _call(partial(self._renew, [claimed], DEFAULT), retries)
                # The claim has expired, because this client was paused or cut off.
                self.forget(claimed)
                claimed = Claimed(terms, whose, self)
        except (asyncio.CancelledError, Exception) as error:
            timed_out = scope.ends(type(error))
            if not is_answered and getattr(error, "committed", None) is False:
                raise
            released = self._end(claimed)
            if not timed_out:
                raise
        finally:
            if timer is not None:
                timer.cancel()
        assert timeout is not None
        if is_answered:
            await released  # it shows whether the cluster still answers
        if claimed.had_it is None:
            raise unavailable(terms.name, timeout)
        outcome = "did not open" if terms.together > 1 else "was not acquired"
        raise NotAcquired(f"{terms.name} {outcome} within {timeout:g} s", retryable=True)

    async def _ask(self, claimed: Claimed, waits: bool) -> int:
        terms, sent = claimed.terms, clock()
        arguments = terms.name, claimed.owner, terms.ttl, terms.room, terms.together, terms.value, waits
        token = await self.leases.call(Leases.claim, *arguments)
        claimed.renewal.confirm(sent)
        return token

    async def _wait_for_token(self, claimed: Claimed) -> int | None:
        """Returns the token once the claim has one, or None if the claim has expired."""
        turn = asyncio.ensure_future(with_retries(partial(self._turn, claimed.terms.name, claimed.owner)))
        # A waiter far back in the queue does not watch its own claim, so only a renewal notices the expiry.
        claimed.renewal.on_lapsed = turn.cancel
        return turn.result() if await finishes(turn) else None

    async def _turn(self, name: str, owner: str) -> int | None:
        turn = await self.leases.call(Leases.turn, owner)
        if turn is None or turn.token:
            return None if turn is None else turn.token
        await come_near(turn.place, turn.head, lambda level: self.leases.watch(Leases.head, name, level))
        tokens = self.leases.watch(Leases.token, owner)
        while (token := await anext(tokens)) == 0:
            pass
        return token

    # ---- releasing ---------------------------------------------------------------------------------------------------

    async def release(self, claimed: Claimed) -> None:
        """Ends the claim. If the cluster takes longer than a second, the release continues in the background."""
        here, home = self._here(), claimed.keeper
        if claimed.depth > 1:
            claimed.depth -= 1
        elif home is here or home.loop is None or not home.loop.is_running():
            await here._end(claimed)
        else:
            released = asyncio.run_coroutine_threadsafe(home.release(claimed), home.loop)
            await asyncio.wait([asyncio.wrap_future(released)], timeout=RELEASE_WAIT_S)

    def release_soon(self, claimed: Claimed) -> None:
        """Ends one of this keeper's claims unless it has ended, from any thread and without waiting."""
        if claimed.depth and self.loop is not None:
            tell(self.loop, lambda: claimed.depth and self._end(claimed))

    def _end(self, claimed: Claimed) -> asyncio.Future[None]:
        """Releases the claim, in one call with others that end in this turn of the event loop. The future is done
        after that, or after a second."""
        claimed.keeper.forget(claimed)
        claimed.was_overdue, claimed.depth = claimed.renewal.left <= 0, 0
        if not self._ended:
            self.releases.begin(self._release())
        told: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._ended.append((claimed, told))
        return told

    async def _release(self) -> None:
        ended, self._ended = self._ended, []

        def wake() -> None:
            for _, told in ended:
                if not told.done():
                    told.set_result(None)

        timer = asyncio.get_running_loop().call_later(RELEASE_WAIT_S, wake)
        try:
            for start in range(0, len(ended), _MAX_BATCH_CLAIMS):
                await self._release_some([claimed for claimed, _ in ended[start : start + _MAX_BATCH_CLAIMS]])
        finally:
            timer.cancel()
            wake()

    async def _release_some(self, claims: list[Claimed]) -> None:
        limit = max(_MIN_RELEASE_DEADLINE_S, *(one.terms.ttl for one in claims))
        try:
            lapsed = await self.leases.within(limit).call(Leases.release, [one.owner for one in claims])
        except RaftError as error:
            log_failure(f"the release of {claims[0].terms.name}", error, "the lease is left to expire")
        else:
            for one in claims:
                one.had_it = one.owner not in lapsed
                one.was_broken = one.was_broken or (not one.had_it and one.renewal.left > 0)

    # ---- renewing ----------------------------------------------------------------------------------------------------

    def _keep(self, claimed: Claimed) -> None:
        self._kept.setdefault(_magnitude(claimed.terms.ttl), {})[claimed.owner] = claimed
        claimed.renewal.start()

    def forget(self, claimed: Claimed) -> None:
        """Stops renewing the claim."""
        claimed.renewal.stop()
        self._breaks.discard(claimed)
        self._kept.get(_magnitude(claimed.terms.ttl), {}).pop(claimed.owner, None)
        key = claimed.terms.name, claimed.whose
        if self._held.get(key) is claimed:
            del self._held[key]

    def _renew_due(self, ttl: float) -> None:
        """Renews the claims with a similar TTL that are due or nearly due."""
        now = clock()
        due = [one for one in self._kept[_magnitude(ttl)].values() if one.renewal.is_nearly_due(now)]
        for one in due:
            one.renewal.attempted = now
        self._renew_soon(due)

    def _renew_soon(self, claims: list[Claimed]) -> None:
        for start in range(0, len(claims), _MAX_BATCH_CLAIMS):
            batch = claims[start : start + _MAX_BATCH_CLAIMS]
            spawn("the renewal of a lease", self._renew_in_background(batch), self._tasks)

    async def _renew_in_background(self, claims: list[Claimed]) -> None:
        try:
            await self._renew(claims, max(one.terms.ttl for one in claims) * DEADLINE_FRACTION)
        except CLOSED:
            for one in claims:
                one.renewal.give_up()
        except RaftError as error:
            log_failure(f"the renewal of {claims[0].terms.name}", error)

    async def _renew(self, claims: list[Claimed], limit: Timeout) -> None:
        sent, part = clock(), self.leases.within(limit)
        lapsed = set(await part.call(Leases.renew, [one.owner for one in claims]))
        for one in claims:
            if not one.depth:
                continue  # it was released meanwhile, and the reply to that says whether it still existed
            if one.owner in lapsed:
                one.was_broken = one.was_broken or one.renewal.left > 0
                one.renewal.expire()
            else:
                one.renewal.confirm(sent)


def _magnitude(ttl: float) -> int:
    """Returns a number that is the same only for TTLs within a factor of two."""
    return math.frexp(ttl)[1]


def _call[T](call: Callable[[], Awaitable[T]], outlasts_outages: bool) -> Awaitable[T]:
    return with_retries(call) if outlasts_outages else call()


def _too_slow(terms: Terms) -> LeaseLost:
    return LeaseLost(
        f"{terms.name} was granted too late, because calls take longer than its ttl of {terms.ttl:g} s; use a longer "
        "ttl"
    )
