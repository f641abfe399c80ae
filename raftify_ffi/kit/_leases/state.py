"""`Leases`: everything that somebody has for a while. Locks, read-write locks, semaphores, elections, groups
and barriers are all made of it (`handles.py`).

Each name has a line of claims, first come first served. A claim says how many may hold the name at once
while it is one of them (`room`): 1 for a lock, any number for a reader. So those who hold a name are always
the first in its line, and the next one has to fit to all of them.

A claim ends when its owner releases it, or when the owner has not renewed it for its `ttl`. In the same
entry the next ones are granted.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import islice
from typing import Annotated, ClassVar, Final

from msgspec import Meta

from ... import Refused, Timed, command, query
from .._common.rows import Rows
from .._common.values import Seconds
from .._common.wait_queue import head_moved, head_of

#: The room of a claim that lets any number hold the name beside it.
ANY: Final = 1 << 62

Count = Annotated[int, Meta(ge=1, le=ANY)]


@dataclass(frozen=True)
class Claim:
    """A claim of a name."""

    name: str
    ttl: float
    #: The most who may hold the name while this claim does.
    room: int
    #: The number of claims that are granted at once, this one included.
    together: int
    #: Who it is, for others to read.
    value: str
    #: The index of the entry that claimed it. Who comes later has a higher one.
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
class Turn:
    """How far an owner is from its turn."""

    token: int
    place: int
    #: The place of the first one that waits for the same name.
    head: int


class Owners(Rows[str, str, None]):
    """Owners by name, in the order in which they came."""


class Rooms(Rows[str, int, int]):
    """By name: the rooms of those who hold it, each with the number of them."""


class Leases(Timed):
    """The state machine behind locks, semaphores, elections, groups and barriers.

    A lease's name includes its kind, as in `lock/report`. Each attempt to acquire one has a new, unique owner id.
    """

    #: The queries whose changes the commands name.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("token", "head", "holders", "leader", "members"))

    #: By owner.
    claims: dict[str, Claim]
    holding: Owners
    waiting: Owners
    rooms: Rooms

    def __init__(self) -> None:
        super().__init__()
        self.claims = {}
        self.holding, self.waiting, self.rooms = Owners(), Owners(), Rooms()

    @command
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
        """Puts the owner at the end of the line, unless it stands there already, and begins its time anew.
        Returns its token, or 0 while it waits. With `wait=False` it does not wait: then 0 is the end."""
        claim, index = self.claims.get(owner), self.raft.index
        if claim is None and together == 1 and not (self.holding.count(name) or self.waiting.count(name)):
            self._hold(owner, Claim(name, ttl, room, together, value, index, index))  # nobody else wants it
        elif claim is None:
            head = head_of(self, name)
            self.raft._changes("token", owner)
            self.claims[owner] = Claim(name, ttl, room, together, value, index, 0)
            self.waiting.put(name, owner, None)
            self._grant(name)
            head_moved(self, name, head)
        elif claim.name != name:
            raise Refused(f"{owner!r} has a claim of {claim.name!r}; each claim has an owner of its own")
        token = self.claims[owner].token
        if token or wait:
            self.alarms.set(owner, ttl)
        else:
            self._leave(owner)
        return token

    @command
    def renew(self, owners: list[str]) -> list[str]:
        """Begins the time of these claims anew. Returns the owners that have none any more."""
        for owner in owners:
            if (claim := self.claims.get(owner)) is not None:
                self.alarms.set(owner, claim.ttl)
        return [owner for owner in owners if owner not in self.claims]

    @command
    def release(self, owners: list[str]) -> list[str]:
        """Ends these claims. Returns the owners that had none any more."""
        return [owner for owner in owners if not self._leave(owner)]

    def on_alarm(self, name: str) -> None:
        self._leave(name)

    def _leave(self, owner: str) -> bool:
        """Ends the claim of this owner, and grants the next ones. Returns whether it had one."""
        claim = self.claims.get(owner)
        if claim is None:
            return False
        head = head_of(self, claim.name)
        self.raft._changes("token", owner)
        self.alarms.cancel(owner)
        if claim.token:
            self._holders_change(claim.name)
            self.holding.pop(claim.name, owner)
            self._count(claim, -1)
        else:
            self.waiting.pop(claim.name, owner)
        del self.claims[owner]
        self._grant(claim.name)
        head_moved(self, claim.name, head)
        return True

    def _grant(self, name: str) -> None:
        """Grants the first claims that wait for the name, as far as there is room."""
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
        self.raft._changes("token", owner)
        self._holders_change(claim.name)
        self.claims[owner] = claim
        self.holding.put(claim.name, owner, None)
        self._count(claim, 1)

    def _holders_change(self, name: str) -> None:
        if (changed := self.raft._changed) is not None:
            changed.update((one, name) for one in ("holders", "leader", "members"))

    def _count(self, claim: Claim, more: int) -> None:
        number = (self.rooms.get(claim.name, claim.room) or 0) + more
        if number:
            self.rooms.put(claim.name, claim.room, number)
        else:
            self.rooms.pop(claim.name, claim.room)

    @query
    def token(self, owner: str) -> int | None:
        """Returns the token of this owner: 0 while it waits, and None if it has no claim any more."""
        claim = self.claims.get(owner)
        return None if claim is None else claim.token

    @query
    def turn(self, owner: str) -> Turn | None:
        """Returns the same, and how far it is from its turn."""
        claim = self.claims.get(owner)
        return None if claim is None else Turn(claim.token, claim.place, self.head(claim.name, 0))

    @query
    def head(self, name: str, level: Annotated[int, Meta(ge=0, le=62)]) -> int:
        """Returns the place of the first one that waits for the name, rounded down to a multiple of
        2 ** level. Those who are far from it watch this, which is one query for many of them."""
        owner = self.waiting.first(name)
        place = ANY if owner is None else self.claims[owner].place
        return place >> level << level

    @query
    def holders(self, name: str) -> list[Holder]:
        """Returns the holders of a lease, in order of arrival."""
        claims = (self.claims[owner] for owner in self.holding.keys(name))
        return [Holder(claim.value, claim.token) for claim in claims]

    @query
    def claimants(self, name: str = "", most: Annotated[int, Meta(ge=1)] = 10_000) -> list[Claimant]:
        """Returns all who hold a name or wait for it, in the order in which they came. Given a name, `lock/report` or
        `report`, returns those alone."""
        found = []
        for owner, claim in self.claims.items():
            if name in ("", claim.name, claim.name.partition("/")[2]):
                found.append(Claimant(claim.name, claim.value, claim.token, self._left(owner)))
                if len(found) == most:
                    break
        return found

    def _left(self, owner: str) -> float:
        """Returns the seconds from the leader's last word about the time until this claim lapses."""
        fresh = self.alarms.fresh.get(owner)
        return self.alarms.times[owner] - self.alarms.passed if fresh is None else fresh[1]

    @query
    def leader(self, name: str) -> str | None:
        """Returns the value of the lease's first holder, or None."""
        return next(iter(self.members(name)), None)

    @query
    def members(self, name: str) -> list[str]:
        """Returns the values of the lease's holders."""
        return [holder.value for holder in self.holders(name)]

    @query
    def has(self, name: str, token: int) -> bool:
        """Returns whether a current holder of the lease has this fencing token."""
        return any(self.claims[owner].token == token for owner in self.holding.keys(name))
