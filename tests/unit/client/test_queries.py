"""Queries of clients: each sees what was acknowledged before it, changes nothing, and if it fails nobody but
its caller hears of that."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from cluster import free_addrs, nodes_in_one_loop, one_node, quick_config
from stores import KeyValue

from raftify_ffi import (
    ApplyError,
    InvalidArgument,
    Raft,
    RaftError,
    RaftServiceClient,
    RaftTimeout,
    Refused,
    Replicated,
    ResultLost,
    command,
    query,
)

_64_MIB = 64 << 20


class Purse(Replicated):
    coins: list[int]

    def __init__(self) -> None:
        self.coins = []

    @command
    def put(self, coin: int, times: int = 1) -> int:
        self.coins += [coin] * times
        return len(self.coins)

    @query
    def total(self, least: int = 0) -> int:
        return sum(coin for coin in self.coins if coin >= least)

    @query
    def all(self) -> list[int]:
        return self.coins

    @query
    def broken(self, how: str) -> int:
        if how == "refuse":
            raise Refused("not now", code="busy", data={"till": 5})
        if how == "exit":
            sys.exit(3)
        if how == "type":
            return "no number"  # type: ignore[return-value]
        raise OSError(28, "No space left on device")

    @query
    def bytes(self, size: int) -> bytes:
        return bytes(size)


async def test_a_client_gets_what_was_acknowledged_before_it_asked(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Purse) as rafts:
        clients = [RaftServiceClient.connect(raft.addr) for raft in rafts]
        for number in range(1, 30):
            await clients[number % 3].call(Purse.put, 1)
            assert await clients[(number + 1) % 3].call(Purse.total) == number
        assert await clients[0].within(30.0).call(Purse.total, least=2) == 0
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
            await client.within(60.0).call(Purse.bytes, _64_MIB)
        assert lost.value.committed is False
        assert len(await client.within(60.0).call(Purse.bytes, _64_MIB - 100)) == _64_MIB - 100
        assert await client.call(Purse.total) == 5
        assert await raft.call(Purse.put, 1) == 2


async def test_what_the_program_of_the_cluster_does_not_know_is_refused_by_name(tmp_path: Path) -> None:
    class Newer(Purse, name="Purse"):
        @query
        def least(self) -> int:
            return min(self.coins)

    class Other(Purse):
        pass

    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        with pytest.raises(
            Refused, match="Purse has no query 'least' on this node; available queries: all, broken, bytes, total"
        ):
            await client.call(Newer.least)
        with pytest.raises(Refused, match="the state machine of this cluster is Purse, but the query is for Other"):
            await client.call(Other.total)
        for junk in (b"", b"\xc1", b"\x94\xa5Purse\x01\xa5total\x90"):
            with pytest.raises(Refused) as caught:
                await client.query(junk)
            assert caught.value.code == "raftify.wrong_call"


async def test_the_interface_of_the_class_in_force_can_be_asked(tmp_path: Path) -> None:
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.call(Purse.total)
        asked = msgspec.msgpack.encode(["raftify", 1, "interface", {}])
        told: Any = msgspec.msgpack.decode(await client.query(asked))
    assert (told["class"], told["version"]) == ("Purse", 1)
    methods = {method["name"]: method for method in told["methods"]}
    assert list(methods) == ["put", "all", "broken", "bytes", "total"]
    coin, times = {"name": "coin", "type": "int"}, {"name": "times", "type": "int", "default": 1}
    assert methods["put"] == {"name": "put", "kind": "command", "parameters": [coin, times], "result": "int"}
    least = {"name": "least", "type": "int", "default": 0}
    assert methods["total"] == {"name": "total", "kind": "query", "parameters": [least], "result": "int"}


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
        assert await new.within(30.0).call(New.total) == 1, "version 1 is active"
        await raft.set_version(2, timeout=30)
        assert await new.call(New.total) == [1]
        assert await old.call(Old.count) == 1, "this query is the same in both"
        with pytest.raises(RaftError, match="does not match the type int that this application declares"):
            await old.call(Old.total)


class Box(Replicated):
    things: list[str]

    def __init__(self) -> None:
        self.things = []

    @command
    def put(self, thing: str) -> None:
        self.things.append(thing)

    @query
    def last(self) -> str | None:
        return self.things[-1] if self.things else None


class Shelf(Replicated):
    boxes: dict[str, Box]

    def __init__(self) -> None:
        self.boxes = {}


async def test_a_part_answers_queries_of_clients(tmp_path: Path) -> None:
    async with one_node(tmp_path, Shelf()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await client.at("boxes", "a").call(Box.put, "ball")
        assert await client.at("boxes", "a").call(Box.last) == "ball"
        assert await client.at("boxes", "b").call(Box.last) is None
        for watch in (client.at("boxes", "a").watch(Box.last), raft.at("boxes", "a").watch(Box.last)):
            assert await anext(watch) in ("ball", "car")
            await client.at("boxes", "a").call(Box.put, "car")
            await client.at("boxes", "a").call(Box.put, "doll")
            assert await asyncio.wait_for(anext(watch), 30) in ("car", "doll")
            await client.at("boxes", "a").call(Box.put, "car")
        with pytest.raises(Refused, match="has no part 'bags'; available parts: boxes"):
            await client.at("bags").call(Box.last)
        with pytest.raises(Refused, match="the query is for Purse"):
            await client.at("boxes", "a").call(Purse.total)


class Answering(KeyValue):
    """A store of bytes that answers queries."""

    def query(self, data: bytes) -> bytes:
        return repr(self.data.get(data.decode())).encode()


class Awaiting(KeyValue):
    async def query(self, data: bytes) -> bytes | None:
        if data == b"never":
            await asyncio.Event().wait()
        await asyncio.sleep(0)
        return self.data.get(data.decode(), "").encode() or None


async def test_a_store_of_bytes_answers_queries_with_its_method(tmp_path: Path) -> None:
    async with one_node(tmp_path, Answering()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await client.propose(b"a=1")
        assert (await client.query(b"a"), await raft.query(b"b")) == (b"'1'", b"None")


async def test_a_query_that_never_ends_holds_up_nobody(tmp_path: Path) -> None:
    async with one_node(tmp_path, Awaiting()) as raft, RaftServiceClient.connect(raft.addr) as client:
        with pytest.raises(RaftTimeout, match=r"received it, but has not replied|^no reply within 500ms") as caught:
            await client.query(b"never", timeout=0.5)  # the node's reason may miss the deadline
        assert caught.value.committed is False
        await client.propose(b"a=1")
        assert (await client.query(b"a"), await client.query(b"b")) == (b"1", b"")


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
            assert await client.query(b"a", timeout=30) == b"'1'"
            watch = client.watch(b"a")
            assert await anext(watch) == b"'1'"
            await rafts[0].propose(b"a=2")
            assert await asyncio.wait_for(anext(watch), 30) == b"'2'"
        async with RaftServiceClient.connect(rafts[0].addr, rafts[1].addr) as client:
            with pytest.raises(InvalidArgument, match="does not support queries"):
                await client.query(b"a", timeout=30)


async def test_an_answer_that_is_not_bytes_fails_that_query_only(tmp_path: Path) -> None:
    class Careless(KeyValue):
        def query(self, data: bytes) -> Any:
            return data or "text"

    async with one_node(tmp_path, Careless()) as raft, RaftServiceClient.connect(raft.addr) as client:
        with pytest.raises(ApplyError, match=r"query must return bytes.* not str"):
            await client.query(b"", timeout=60)
        assert await client.query(b"next", timeout=60) == b"next"


async def test_closing_a_node_cancels_an_async_query_that_never_ends(tmp_path: Path) -> None:
    entered, ended = asyncio.Event(), asyncio.Event()

    class Endless(KeyValue):
        async def query(self, data: bytes) -> None:
            entered.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()

    async with one_node(tmp_path, Endless()) as raft, RaftServiceClient.connect(raft.addr) as client:
        asking = asyncio.ensure_future(client.query(b"", timeout=60))
        await entered.wait()
        await raft.close(timeout=0.2)
        await ended.wait()
    with pytest.raises(RaftError):
        await asking
