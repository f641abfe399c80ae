"""Queries of clients: each sees what was acknowledged before it, changes nothing, and if it fails nobody but
its caller hears of that."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftify_ffi import (
    ApplyError,
    RaftError,
    RaftServiceClient,
    RaftTimeout,
    Refused,
    Replicated,
    command,
    query,
)
from support.client.queries import Answering, Purse
from support.harness import one_node
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue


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
            assert await asyncio.wait_for(anext(watch), TIMEOUT) in ("car", "doll")
            await client.at("boxes", "a").call(Box.put, "car")
        with pytest.raises(Refused, match="has no part 'bags'; available parts: boxes"):
            await client.at("bags").call(Box.last)
        with pytest.raises(Refused, match="the query is for Purse"):
            await client.at("boxes", "a").call(Purse.total)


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


async def test_an_answer_that_is_not_bytes_fails_that_query_only(tmp_path: Path) -> None:
    class Careless(KeyValue):
        def query(self, data: bytes) -> Any:
            return data or "text"

    async with one_node(tmp_path, Careless()) as raft, RaftServiceClient.connect(raft.addr) as client:
        with pytest.raises(ApplyError, match=r"query must return bytes.* not str"):
            await client.query(b"", timeout=TIMEOUT)
        assert await client.query(b"next", timeout=TIMEOUT) == b"next"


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
        asking = asyncio.ensure_future(client.query(b"", timeout=TIMEOUT))
        await entered.wait()
        await raft.close(timeout=0.2)
        await ended.wait()
    with pytest.raises(RaftError):
        await asking
