"""Readers can use a shorter tuple as a bound on a node's threads, although a command's worker thread cannot."""

from raftify_ffi import Raft, Replicated, Table, command, query
from support.harness import free_addrs, quick_config


class Orders(Replicated):
    totals: Table[tuple[str, int], int]

    def __init__(self) -> None:
        self.totals = Table()

    @command
    def place(self, customer: str, total: int) -> None:
        self.totals[customer, self.raft.index] = total

    @query
    def totals_from(self, customer: str) -> list[int]:
        return [total for _, total in self.totals.scan((customer,))]


def test_the_readers_of_a_blocking_node_can_use_a_shorter_bound(tmp_path):
    (addr,) = free_addrs(1)
    with Raft.build_blocking(1, addr, Orders(), quick_config(tmp_path), peers={1: addr}) as raft:
        raft.call(Orders.place, "ann", 1)
        raft.call(Orders.place, "bob", 2)

        assert raft.call(Orders.totals_from, "b") == [2]
        assert raft.read(lambda orders: orders.totals_from("b")) == [2]
        assert raft.stale_read(lambda orders: orders.totals_from("b")) == [2]
