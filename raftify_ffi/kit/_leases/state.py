"""The state machine for leases. Locks, read-write locks, semaphores, elections, groups and barriers are all built on it
(`handles.py`).

Each name has a FIFO queue of claims. A claim's `room` limits how many claims may hold the name while it is one of them:
1 for a lock, unlimited for a reader. The holders are therefore always at the front of the queue, and the next claim is
granted only if it is compatible with all of them.

A claim ends when its owner releases it or has not renewed it for `ttl` seconds, or when an operator breaks it. The next
claims are granted in the same log entry.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Annotated, ClassVar, Final

from msgspec import Meta

from ... import Refused, Timed, command, query
from ..._capacity.ledger import Sizes, text_size
from ..._classes.definition.costs import collect_result, costs, heartbeat, reserve_result
from ..._classes.definition.format_markers import Added, Derived, added_in
from ..._old_data.format_1_messages import message_in
from .._common.declaration import kit_part
from .._common.lengths import MAX_NAME_CHARS, check_length
from .._common.name_index import NameIndex
from .._common.paging import PageSize, names_of_page
from .._common.rows import Rows
from .._common.steps import RESULT_STEP_BYTES, max_result_bytes
from .._common.values import Seconds
from .._common.wait_queue import head_moved, head_of

#: The `room` of a claim that can share its name with any number of holders.
ANY: Final = 1 << 62
#: The memory for a claim and its items in the rows, apart from its strings.
_CLAIM_BYTES: Final = 900
_LAST_CHARACTER: Final = "\U0010ffff"

Count = Annotated[int, Meta(ge=1, le=ANY)]


@dataclass(frozen=True)
class Claim:
    """A request to hold a name, either waiting or granted."""

    name: str
    ttl: float
    #: The maximum number of holders while this claim is one of them.
    room: int
    #: The number of claims that must be granted together, including this one.
    together: int
    #: Identifies the claimant to other clients.
    value: str
    #: The index of the entry that made the claim. Later claims have a higher one.
    place: int
    #: The index of the entry that granted it, or 0 while it waits.
    token: int


@dataclass(frozen=True)
class Holder:
    """A holder of a lease."""

    value: str
    token: int


@dataclass(frozen=True)
class Claimant:
    """A holder of a lease, or a waiter for it."""

    name: str
    value: str
    #: The fencing token, or 0 for a waiter.
    token: int
    #: The approximate number of seconds until the claim expires if its owner has died.
    left: float


@dataclass(frozen=True)
class LeaseInfo:
    """A lock or other lease that has holders or waiters."""

    #: The name with its kind, such as `lock/report`.
    name: str
    holders: int
    waiters: int
    #: The fencing token of the first holder, or 0 if there is none.
    token: int
    #: The approximate number of seconds until the first claim expires if its owner has died.
    left: float


@dataclass(frozen=True)
class LeaseSummary:
    """The totals of all leases, and some of the leases."""

    holders: int
    waiters: int
    #: The number of leases that have a holder.
    held: int
    leases: list[LeaseInfo]


@dataclass(frozen=True)
class Turn:
    """An owner's position in the wait queue."""

    token: int
    place: int
    #: The position of the first waiter for the same name.
    head: int


class Owners(Rows[str, str, None]):
    """Owners by name, in order of arrival."""


class Rooms(Rows[str, int, int]):
    """By name: the number of holders for each value of `room`."""


def _claim_growth(name: str, owner: str, ttl: float, room: int, together: int, value: str, wait: bool) -> int:
    return _CLAIM_BYTES + text_size(name, name, owner, value)


@kit_part
class Leases(Timed):
    """The state machine behind locks, semaphores, elections, groups and barriers.

    A lease's name includes its kind, as in `lock/report`. Each attempt to acquire one has a new, unique owner id.
    """

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(
        ("token", "head", "holders", "leader", "members", "latest_break")
    )
    _UNMEASURED: ClassVar[tuple[str, ...]] = ("claims",)

    #: By owner.
    claims: dict[str, Claim]
    holding: Owners
    waiting: Owners
    rooms: Rooms
    #: The index of the latest entry that broke a lease.
    _broken_at: Annotated[int, Added(2, int)]
    #: The leases that have a holder or a waiter.
    _lease_names: Annotated[NameIndex, Derived(NameIndex)]
    #: By the name after the kind.
    _claim_sizes: Annotated[Sizes, Derived(Sizes)]

    def __init__(self) -> None:
        super().__init__()
        self.claims = {}
        self.holding, self.waiting, self.rooms = Owners(), Owners(), Rooms()

    def _finish_loading(self) -> Iterator[None]:
        yield from super()._finish_loading()
        yield from self._lease_names.include_in_steps(self._names())
        for owner, claim in self.claims.items():
            self._count_size(claim.name, owner, claim.value, 1)
            yield

    def _count_size(self, name: str, owner: str, value: str, sign: int) -> None:
        self._claim_sizes.add(name[name.find("/") + 1 :], sign * (_CLAIM_BYTES + text_size(name, name, owner, value)))

    def _exists(self, name: str) -> bool:
        return name in self.holding.ends or name in self.waiting.ends

    def _adds_no_claim(
        self, name: str, owner: str, ttl: float, room: int, together: int, value: str, wait: bool
    ) -> bool:
        """Returns whether the owner has a claim, or does not wait for a lease that is full."""
        is_full = self.holding.count(name) + together > min(room, *self.rooms.keys(name), ANY)
        return owner in self.claims or (is_full and not wait)

    @costs(growth=_claim_growth)
    @command(frees_space=_adds_no_claim)
    def claim(
        self,
        name: str,
        owner: str,
        ttl: Seconds,
        room: Count = 1,
        together: Count = 1,
        value: str = "",
        wait: bool = True,
    ) -> int:
        """Appends the owner to the wait queue unless it already has a claim, and restarts its TTL. Returns its fencing
        token, or 0 while it waits. With `wait=False`, a claim that is not granted immediately is dropped."""
        claim, index = self.claims.get(owner), self.raft.index
        if claim is None and (len(name) > MAX_NAME_CHARS or len(owner) > MAX_NAME_CHARS):
            self._check_lengths(name, owner)
        if is_new := claim is None and not self._exists(name):
            self._lease_names.include(name)
        if claim is None:
            self._count_size(name, owner, value, 1)
        if is_new and together == 1:
            self._hold(owner, Claim(name, ttl, room, together, value, index, index))  # nobody else wants it
        elif claim is None:
            head = head_of(self, name)
            self.raft._changes("token", owner)
            self.claims[owner] = Claim(name, ttl, room, together, value, index, 0)
            self.waiting.put(name, owner, None)
            self._grant(name)
            head_moved(self, name, head)
        elif claim.name != name:
            text = "owner {owner!r} already holds or is waiting for {name!r}; use a separate owner for each lease"
            raise Refused(message_in(self.raft._format, text, owner=owner, name=claim.name))
        token = self.claims[owner].token
        if token or wait:
            self.alarms._set(owner, ttl)
        else:
            self._leave(owner)
        return token

    def _check_lengths(self, name: str, owner: str) -> None:
        check_length(self, "lease owner", owner)
        if not self._exists(name):
            for piece in name.split("/", 1):  # the kind does not count towards the name
                check_length(self, "lease name", piece)

    @heartbeat
    @costs()
    @command(frees_space=True)
    def renew(self, owners: list[str]) -> list[str]:
        """Restarts the TTL of these claims. Returns the owners that no longer have a claim."""
        for owner in owners:
            if (claim := self.claims.get(owner)) is not None:
                self.alarms._set(owner, claim.ttl)
        return [owner for owner in owners if owner not in self.claims]

    @costs()
    @command(frees_space=True)
    def release(self, owners: list[str]) -> list[str]:
        """Releases these claims. Returns the owners that no longer had a claim."""
        return [owner for owner in owners if not self._leave(owner)]

    @added_in(2)
    @costs(value_copies=3, step_bytes=RESULT_STEP_BYTES)
    @command(frees_space=True)
    def break_lease(self, name: str, token: int | None = None) -> list[Holder]:
        """Ends the claims of a lease's holders, or of those with this fencing token, and returns these holders.
        Once their values have reached the size limit of a result, the remaining ones are empty.
        """
        owners = [owner for owner in self.holding.keys(name) if token in (None, self.claims[owner].token)]
        broken, bytes_left = [], max_result_bytes(self)
        for owner in owners:
            claim = self.claims[owner]
            broken.append(Holder(claim.value if bytes_left > 0 else "", claim.token))
            bytes_left -= text_size(claim.value)
        for owner in owners:
            self._leave(owner)
        if owners:
            self._broken_at = self.raft.index
            self.raft._changes("latest_break")
        return broken

    def on_alarm(self, name: str) -> None:
        self._leave(name)

    def _leave(self, owner: str) -> bool:
        """Ends this owner's claim, and grants the next ones. Returns whether it had a claim."""
        claim = self.claims.get(owner)
        if claim is None:
            return False
        head = head_of(self, claim.name)
        self.alarms.cancel(owner)
        if claim.token:
            self._holders_change(claim.name, owner)
            self.holding.pop(claim.name, owner)
            self._count(claim, -1)
        else:
            self.raft._changes("token", owner)
            self.waiting.pop(claim.name, owner)
        del self.claims[owner]
        self._count_size(claim.name, owner, claim.value, -1)
        if not self._exists(claim.name):
            self._lease_names.discard(claim.name)
        self._grant(claim.name)
        head_moved(self, claim.name, head)
        return True

    def _grant(self, name: str) -> None:
        """Grants claims from the front of the wait queue while there is room."""
        while (first := self.waiting.first(name)) is not None:
            together = self.claims[first].together
            if self.waiting.count(name) < together:
                return
            owners = list(islice(self.waiting.keys(name), together))
            least = min(*self.rooms.keys(name), *(self.claims[owner].room for owner in owners), ANY)
            if self.holding.count(name) + together > least:
                return
            for owner in owners:
                self.waiting.pop(name, owner)
                self._hold(owner, replace(self.claims[owner], token=self.raft.index))

    def _hold(self, owner: str, claim: Claim) -> None:
        self._holders_change(claim.name, owner)
        self.claims[owner] = claim
        self.holding.put(claim.name, owner, None)
        self._count(claim, 1)

    def _holders_change(self, name: str, owner: str) -> None:
        if (changed := self.raft._changed) is not None:
            changed.update((("token", owner), ("holders", name), ("leader", name), ("members", name)))

    def _count(self, claim: Claim, more: int) -> None:
        number = (self.rooms.get(claim.name, claim.room) or 0) + more
        if number:
            self.rooms.put(claim.name, claim.room, number)
        else:
            self.rooms.pop(claim.name, claim.room)

    @query
    def token(self, owner: str) -> int | None:
        """Returns this owner's fencing token: 0 while it waits, and None if it no longer has a claim."""
        claim = self.claims.get(owner)
        return None if claim is None else claim.token

    @query
    def turn(self, owner: str) -> Turn | None:
        """Like `token`, but also returns the owner's position in the wait queue."""
        claim = self.claims.get(owner)
        return None if claim is None else Turn(claim.token, claim.place, self.head(claim.name, 0))

    @query
    def head(self, name: str, level: Annotated[int, Meta(ge=0, le=62)]) -> int:
        """Returns the position of the first waiter, rounded down to a multiple of 2 ** level. Waiters far back in the
        queue watch this, so that many of them share one query."""
        owner = self.waiting.first(name)
        place = ANY if owner is None else self.claims[owner].place
        return place >> level << level

    @query
    def holders(self, name: str) -> list[Holder]:
        """Returns the holders of a lease, in order of arrival."""
        claims = (self.claims[owner] for owner in self.holding.keys(name))
        holders = (Holder(claim.value, claim.token) for claim in claims)
        return collect_result("the holders of a lease", holders, lambda holder: text_size(holder.value))

    @query
    def claimants(self, name: str = "", most: Annotated[int, Meta(ge=1)] = 10_000) -> list[Claimant]:
        """Returns all holders and waiters in order of arrival. A name such as `lock/report` or `report` limits the
        result to that lease."""
        owners = (
            owner for owner, claim in self.claims.items() if name in ("", claim.name, claim.name.partition("/")[2])
        )
        return self._claimants(islice(owners, min(most, ANY)))

    @query
    def claimant_page(self, name: str, offset: Annotated[int, Meta(ge=0, le=ANY)], limit: PageSize) -> list[Claimant]:
        """Returns the holders and waiters of one lease in order of arrival, after the first `offset` ones."""
        owners = islice(chain(self.holding.keys(name), self.waiting.keys(name)), offset, offset + limit)
        return self._claimants(owners)

    def _claimants(self, owners: Iterable[str]) -> list[Claimant]:
        claims = ((owner, self.claims[owner]) for owner in owners)
        found = (Claimant(claim.name, claim.value, claim.token, self._left(owner)) for owner, claim in claims)
        return collect_result("the holders and waiters", found, lambda one: text_size(one.name, one.value))

    @query
    def lease_page(self, kind: str, start: str, after: str | None, limit: PageSize) -> list[LeaseInfo]:
        """Returns the leases that follow `after`, sorted by name. Their names begin with `kind`, and the part after
        the kind begins with `start`."""
        return [self._info(name) for name in names_of_page(self._names_with(kind, start, after), limit)]

    def _names_with(self, kind: str, start: str, after: str | None) -> Iterator[str]:
        """Enters the index once for each kind, instead of reading the names that do not match."""
        while (first := next(self._lease_names.scan(kind, after), None)) is not None:
            own_kind = first[: first.find("/") + 1]
            if own_kind:
                for name in self._lease_names.scan(own_kind + start, after):
                    if name.startswith(kind):
                        yield name
                    first = max(first, name)
            elif first.startswith(start):
                yield first
            after = max(first, own_kind and own_kind + _LAST_CHARACTER)

    @query
    def lease_summary(self, limit: PageSize) -> LeaseSummary:
        """Returns the totals and up to `limit` leases, those with waiters first. Its cost depends only on `limit`."""
        found = (self._info(name) for name in islice(self._names(), limit))
        leases = collect_result("the leases", found, lambda one: text_size(one.name))
        return LeaseSummary(len(self.holding.items), len(self.waiting.items), len(self.holding.ends), leases)

    def _names(self) -> Iterator[str]:
        waited_for = self.waiting.ends
        return chain(waited_for, (name for name in self.holding.ends if name not in waited_for))

    def _info(self, name: str) -> LeaseInfo:
        first = next(chain(self.holding.keys(name), self.waiting.keys(name)))
        holders, waiters = self.holding.count(name), self.waiting.count(name)
        return LeaseInfo(name, holders, waiters, self.claims[first].token, self._left(first))

    @query
    def latest_break(self) -> int:
        """Returns the index of the latest entry that broke a lease, or 0."""
        return self._broken_at

    def _left(self, owner: str) -> float:
        """Returns the seconds until this claim expires, counted from the leader's last time update."""
        fresh = self.alarms.fresh.get(owner)
        return self.alarms.times[owner] - self.alarms.passed if fresh is None else fresh[1]

    @query
    def leader(self, name: str) -> str | None:
        """Returns the value of the lease's first holder, or None."""
        if (owner := self.holding.first(name)) is None:
            return None
        reserve_result("the leader", 1, text_size(value := self.claims[owner].value))
        return value

    @query
    def members(self, name: str) -> list[str]:
        """Returns the values of the lease's holders."""
        return [holder.value for holder in self.holders(name)]

    @query
    def has(self, name: str, token: int) -> bool:
        """Returns whether a current holder of the lease has this fencing token."""
        return any(self.claims[owner].token == token for owner in self.holding.keys(name))
