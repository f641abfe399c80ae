"""Queries of clients: each sees what was acknowledged before it, changes nothing, and if it fails nobody but
its caller hears of that."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import (
    ApplyError,
    InvalidArgument,
    Raft,
    RaftError,
    RaftServiceClient,
    Refused,
    Replicated,
    ResultLost,
    query,
)
from support.client.queries import Answering, Purse
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue

_64_MIB = 64 << 20


async def test_a_client_gets_what_was_acknowledged_before_it_asked(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Purse) as rafts:
        clients = [RaftServiceClient.connect(raft.addr) for raft in rafts]
        for number in range(1, 30):
            await clients[number % 3].call(Purse.put, 1)
            assert await clients[(number + 1) % 3].call(Purse.total) == number
        assert await clients[0].within(TIMEOUT).call(Purse.total, least=2) == 0
        (await clients[0].call(Purse.all)).clear()
        assert len(await clients[0].call(Purse.all)) == 29, "the caller has a copy"
        with pytest.raises(InvalidArgument, match="Expected `int`, got `str`"):
            await clients[0].call(Purse.total, "1")  # type: ignore[arg-type]
        for client in clients:
            await client.close()


async def test_a_query_that_fails_is_an_error_at_its_caller_and_nowhere_else(tmp_path: Path) -> None:
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await client.call(Purse.put, 5)
        for how, kind, said in [
            ("refuse", Refused, "not now"),
            ("exit", ApplyError, "SystemExit: 3"),
            ("type", ApplyError, r"its return value \(str\) does not match its return annotation"),
            ("system", ApplyError, "No space left on device"),
        ]:
            with pytest.raises(kind, match=said) as caught:
                await client.call(Purse.broken, how)
            assert (caught.value.committed, caught.value.retryable) == (False, False)
            if isinstance(caught.value, Refused):
                assert (caught.value.code, caught.value.data) == ("busy", {"till": 5})
        with pytest.raises(ResultLost, match="request less data at a time") as lost:
            await client.within(TIMEOUT).call(Purse.bytes, _64_MIB)
        assert lost.value.committed is False
        assert len(await client.within(TIMEOUT).call(Purse.bytes, _64_MIB - 100)) == _64_MIB - 100
        assert await client.call(Purse.total) == 5
        assert await raft.call(Purse.put, 1) == 2


async def test_a_query_is_answered_in_the_version_in_force(tmp_path: Path) -> None:
    class Old(Replicated, name="Purse"):
        coins: list[int]

        def __init__(self) -> None:
            self.coins = [1]

        @query
        def total(self) -> int:
            return sum(self.coins)

        @query
        def count(self) -> int:
            return len(self.coins)

    class New(Replicated, name="Purse", version=2, before=Old):
        coins: list[int]

        @query
        def total(self) -> list[int]:
            return [sum(self.coins)]

        @query
        def count(self) -> int:
            return len(self.coins)

    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    async with Raft.build(1, addr, Old(), config) as raft:
        assert await raft.call(Old.total) == 1
    state = New()
    state.coins = []
    new, old = RaftServiceClient.connect(addr), RaftServiceClient.connect(addr)
    async with Raft.build(1, addr, state, config) as raft, new, old:
        assert await new.within(TIMEOUT).call(Old.total) == 1, "version 1 is active"
        assert await new.call(New.count) == 1
        with pytest.raises(Refused, match="that version returns another type"):
            await new.call(New.total)
        await raft.set_version(2, timeout=TIMEOUT)
        assert await new.call(New.total) == [1]
        assert await old.call(Old.count) == 1, "this query is the same in both"
        with pytest.raises(RaftError, match="does not match the type int that this application declares"):
            await old.call(Old.total)


async def test_a_store_without_that_method_says_so(tmp_path: Path) -> None:
    class Sql(KeyValue):
        def query(self, sql: str) -> list[str]:
            raise AssertionError("it belongs to the program alone")

    for store in (KeyValue(), Sql()):
        async with one_node(tmp_path / type(store).__name__, store) as raft:
            client = await RaftServiceClient.build(raft.addr)
            with pytest.raises(InvalidArgument, match="does not support queries"):
                await client.query(b"x")
            await client.close()


async def test_in_the_middle_of_a_deploy_a_node_that_answers_is_found(tmp_path: Path) -> None:
    stores = iter([KeyValue(), KeyValue(), Answering()])
    async with nodes_in_one_loop(tmp_path, 3, lambda: next(stores)) as rafts:
        await rafts[0].propose(b"a=1")
        async with RaftServiceClient.connect(*(raft.addr for raft in rafts)) as client:
            assert await client.query(b"a", timeout=TIMEOUT) == b"'1'"
            watch = client.watch(b"a")
            assert await anext(watch) == b"'1'"
            await rafts[0].propose(b"a=2")
            assert await asyncio.wait_for(anext(watch), TIMEOUT) == b"'2'"
        async with RaftServiceClient.connect(rafts[0].addr, rafts[1].addr) as client:
            with pytest.raises(InvalidArgument, match="does not support queries"):
                await client.query(b"a", timeout=TIMEOUT)
