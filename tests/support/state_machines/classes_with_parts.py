"""Classes that are made of parts, for tests."""

import dataclasses

from raftify_ffi import Refused, Replicated, command, query


class Lock(Replicated):
    """A lock with a fencing token, for who claims it first. It is let go when nobody claims it."""

    #: By owner: its token, and until when its claim counts.
    claims: dict[str, tuple[int, float]]

    def __init__(self) -> None:
        self.claims = {}

    def __bool__(self) -> bool:
        return bool(self.claims)

    @command
    def claim(self, owner: str, ttl: float = 10.0) -> int | None:
        """Returns the token of an owner that has the lock, and None to one that waits."""
        for late in [one for one, (_, until) in self.claims.items() if until <= self.raft.now and one != owner]:
            del self.claims[late]
        token, _ = self.claims.get(owner, (self.raft.index, 0.0))
        self.claims[owner] = token, self.raft.now + ttl
        return token if next(iter(self.claims)) == owner else None

    @command
    def release(self, owner: str) -> None:
        if owner not in self.claims:
            raise Refused("you do not hold it", code="free")
        del self.claims[owner]

    @query
    def owner(self) -> str | None:
        return next(iter(self.claims), None)


class Account(Replicated):
    """Somebody has to open it."""

    owner: str
    balance: int

    def __init__(self, owner: str) -> None:
        self.owner, self.balance = owner, 0

    @command
    def deposit(self, amount: int) -> int:
        if amount < 0:
            raise Refused("no")
        self.balance += amount
        return self.balance


@dataclasses.dataclass
class Shelf(Replicated):
    """A part with parts."""

    items: list[str] = dataclasses.field(default_factory=list)
    locks: dict[tuple[int, int], Lock] = dataclasses.field(default_factory=dict)
    door: Lock = dataclasses.field(default_factory=Lock)

    @command
    def put(self, item: str) -> int:
        self.items.append(item)
        return len(self.items)


class Table[V](Replicated):
    """A dict of any values. A class that derives from it says which."""

    values: dict[str, V]

    def __init__(self) -> None:
        self.values = {}

    @command
    def put(self, key: str, value: V) -> V | None:
        """Returns the value that was there before."""
        old = self.values.get(key)
        self.values[key] = value
        return old

    @query
    def get(self, key: str) -> V | None:
        return self.values.get(key)


class Shop(Replicated):
    version: int
    now: float
    till: Lock
    locks: dict[str, Lock]
    accounts: dict[str, Account]
    shelves: dict[int, Shelf]

    def __init__(self) -> None:
        self.version, self.now = 5, 0.5
        self.till = Lock()
        self.locks, self.accounts, self.shelves = {}, {}, {}

    @command
    def open(self, who: str) -> None:
        self.accounts[who] = Account(who)

    @command
    def close(self, who: str) -> None:
        self.accounts.pop(who, None)

    @command
    def buy(self, who: str, price: int) -> tuple[int, int | None, int | None, bool]:
        """Returns its index, the tokens of the parts, and whether a part draws on where this one was."""
        self.accounts[who].deposit(price)
        drawn = self.raft.random.random()
        lock = self.locks.setdefault(who, Lock())
        tokens = self.till.claim(who), lock.claim(who)
        return (
            self.raft.index,
            *tokens,
            self.till.raft.random is lock.raft.random and drawn != lock.raft.random.random(),
        )

    @query
    def keys(self) -> tuple[list[str], list[str], list[int]]:
        return list(self.locks), list(self.accounts), list(self.shelves)
