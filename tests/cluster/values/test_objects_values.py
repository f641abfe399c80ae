"""Values in a `Replicated` class survive snapshots and calls unchanged, or are rejected."""

import dataclasses
from pathlib import Path

from raftify_ffi import Raft, Replicated, command, query
from support.harness import one_node, quick_config
from support.polling import TIMEOUT


@dataclasses.dataclass
class Account:
    opening: int
    balance: int = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        self.balance = self.opening


class Bank(Replicated):
    accounts: dict[str, Account]

    def __init__(self) -> None:
        self.accounts = {}

    @command
    def deposit(self, who: str, amount: int) -> Account:
        self.accounts.setdefault(who, Account(100)).balance += amount
        return self.accounts[who]

    @query
    def account(self, who: str) -> Account:
        return self.accounts[who]


async def test_post_init_does_not_reset_a_field_at_a_restart_or_in_a_result(tmp_path: Path) -> None:
    async with one_node(tmp_path, Bank()) as raft:
        assert (await raft.within(TIMEOUT).call(Bank.deposit, "ann", 50)).balance == 150
        await raft.snapshot()
    async with Raft.build(1, raft.addr, Bank(), quick_config(tmp_path)) as again:
        assert (await again.within(TIMEOUT).call(Bank.account, "ann")).balance == 150
