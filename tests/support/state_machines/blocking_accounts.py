"""The class that the blocking client's tests share with their child processes."""

from raftify_ffi import (
    Refused,
    Replicated,
    command,
    query,
)


class Accounts(Replicated):
    balance: dict[str, int]

    def __init__(self) -> None:
        self.balance = {}

    @command
    def deposit(self, who: str, amount: int = 1) -> int:
        self.balance[who] = self.balance.get(who, 0) + amount
        return self.balance[who]

    @command
    def withdraw(self, who: str, amount: int) -> int:
        if self.balance.get(who, 0) < amount:
            raise Refused("not enough money", code="poor")
        return self.deposit(who, -amount)

    @query
    def total(self) -> int:
        return sum(self.balance.values())
