"""The keys and ranges of tables on real nodes, and with the CLI."""

import asyncio
import json
from uuid import UUID

import pytest

from raftify_ffi import Replicated, Table, command
from support.harness import free_addrs, one_node
from support.replicated.table_keys import KEYS, START, State, Tickets, TicketStore
from support.running.cli_runner import answer, raftify_cli


@pytest.mark.parametrize("cls", [Tickets, TicketStore])
async def test_a_caller_pages_in_both_directions_after_a_restart(raft_cluster, cls):
    cluster = await raft_cluster(cls)
    assert [await cluster.call(cls.add, key) for key in KEYS] == list(range(7))
    await cluster.call(cls.add, (State.CLOSED, START, UUID(int=0)))
    await cluster.leader.raft.snapshot()
    await cluster.restart_all()

    for reverse in (False, True):
        keys = []
        while page := await cluster.call(cls.page, reverse, keys[-1] if keys else None):
            keys += page
            assert len(keys) <= len(KEYS)
        assert keys == (KEYS[::-1] if reverse else KEYS)
    assert not (await cluster.leader.raft.verify()).differences


@pytest.mark.parametrize("cls", [Tickets, TicketStore])
async def test_the_cli_passes_and_shows_keys(tmp_path, cls):
    async def cli(*arguments):
        return await asyncio.to_thread(raftify_cli, tmp_path, *arguments)

    async with one_node(tmp_path, cls()) as raft:
        key = ["open", "2030-06-01T12:00:00+02:00", str(UUID(int=1))]
        in_utc = ["open", "2030-06-01T10:00:00Z", key[2]]
        assert answer(await cli("call", raft.addr, "add", json.dumps(key))) == 0
        assert answer(await cli("call", raft.addr, "page", "true")) == [in_utc]
        assert answer(await cli("call", raft.addr, "page", "true", json.dumps(key))) == []

    shown = await cli("debug", "persisted", "node-1", "-o", "table")
    assert ("add (titles: 1 row)" if cls is TicketStore else "Tickets.add(key=['open', ") in shown.stdout, shown.stderr


class Orders(Replicated):
    totals: Table[tuple[str, int], int]

    def __init__(self) -> None:
        self.totals = {("ann", 1): 5, ("bob", 1): 7}

    @command
    def bill_from(self, name: str) -> int:
        return sum(total for _, total in self.totals.scan((name,)))


async def test_the_first_command_of_a_new_cluster_can_use_a_shorter_bound(tmp_path):
    (addr,) = free_addrs(1)
    for _ in range(2):
        async with one_node(tmp_path, Orders(), addr=addr) as raft:
            assert await raft.call(Orders.bill_from, "b") == 7
