"""A replicated class that several tests use."""

from raftify_ffi import (
    Refused,
    Replicated,
    command,
    query,
)


class Accounts(Replicated):
    balance: dict[str, int]
    limit: int
    log: list[tuple[int, float, float, str]]

    def __init__(self, limit: int = 100) -> None:
        self.balance = {}
        self.limit = limit
        self.log = []

    @command
    def deposit(self, who: str, amount: int = 1) -> int:
        self.balance[who] = self.balance.get(who, 0) + amount
        return self.balance[who]

    @command
    def withdraw(self, who: str, amount: int) -> int:
        has = self.balance.get(who, 0)
        if has < amount:
            raise Refused("not enough money", code="poor", data={"has": has})
        return self.deposit(who, -amount)

    @command
    def halve(self, who: str) -> None:
        self.balance[who] /= 2  # type: ignore[assignment]

    @command
    def put(self, balance: dict[str, int]) -> dict[str, int]:
        self.balance = balance
        return self.balance

    @command
    def note(self) -> tuple[int, float, float, str]:
        moment = self.raft
        self.log.append((moment.index, moment.now, moment.random.random(), str(moment.random.uuid4())))
        return self.log[-1]

    @command
    def odd(self, what: str) -> int:
        self.balance["odd"] = self.balance.get("odd", 0) + 1
        if what.startswith("stray"):
            self.cache = 5
        if what == "stray":
            return 5
        if what == "ours":
            self.raft = 5  # type: ignore[misc,assignment]
        if what == "text":
            return "5"  # type: ignore[return-value]
        raise KeyError(what)

    @query
    def all(self) -> dict[str, int]:
        return self.balance

    @query
    def total(self, least: int = 0) -> int:
        return sum(amount for amount in self.balance.values() if amount >= least)

    @query
    def place(self) -> tuple[int, float]:
        return self.raft.index, self.raft.now

    @query
    def fails(self, refuse: bool) -> int:
        raise Refused("no", code="a") if refuse else KeyError("b")

    @query
    def changes(self) -> int:
        return self.deposit("ann", 5)

    @query
    def draws(self) -> float:
        return self.raft.random.random()
