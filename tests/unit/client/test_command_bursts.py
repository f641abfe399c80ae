"""A node limits the commands that it holds by `max_buffer_bytes`, and a client paces them to fit."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from msgspec import msgpack

from raftify_ffi import Config, InvalidConfig, Overloaded, Raft, RaftServiceClient, Replicated, command
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT

MIB = 1 << 20
#: The limits of a node with 256 MiB of memory.
SMALL_NODE = {"max_proposal_size": 6 * MIB, "max_inflight_bytes": 16 * MIB}


class Sink(Replicated):
    received: int

    def __init__(self) -> None:
        self.received = 0

    @command
    def put(self, data: bytes) -> int:
        self.received += len(data)
        return self.received


@asynccontextmanager
async def counting_proxy(addr: str) -> AsyncIterator[tuple[str, list[int]]]:
    """Yields the address for a node to advertise, and the sizes of the chunks that clients have sent to it."""
    sent: list[int] = []
    connections: list[asyncio.Task[None]] = []

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, sizes: list[int]) -> None:
        with suppress(ConnectionError):
            while chunk := await reader.read(MIB):
                sizes.append(len(chunk))
                writer.write(chunk)
                await writer.drain()
        writer.close()

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection(*addr.split(":"))
        await asyncio.gather(relay(reader, to_node, sent), relay(from_node, writer, []))

    async with await asyncio.start_server(
        lambda *streams: connections.append(asyncio.create_task(connect(*streams))), "127.0.0.1"
    ) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", sent
        await asyncio.gather(*connections)


async def shares_of(client: RaftServiceClient) -> dict[str, dict]:
    return {row["name"]: row for row in json.loads(await client.debug_node())["shares"]}


@pytest.mark.parametrize(
    ("calls", "size"),
    [
        (48, MIB),
        *(pytest.param(*case, marks=pytest.mark.deep) for case in [(500, 100_000), (5000, 30_000), (20, 5 * MIB)]),
    ],
)
async def test_a_burst_is_not_sent_several_times(tmp_path: Path, calls: int, size: int) -> None:
    data, (listen_addr,) = bytes(size), free_addrs(1)
    async with (
        counting_proxy(listen_addr) as (addr, sent),
        Raft.build(1, addr, Sink(), quick_config(tmp_path, listen_addr=listen_addr, **SMALL_NODE)) as raft,
        RaftServiceClient.connect(addr) as client,
    ):
        await raft.within(TIMEOUT).call(Sink.put, b"")  # waits for the initial state
        # Without a session, a slow machine cannot make the client repeat a command that has timed out.
        entry = msgpack.encode(["Sink", 1, "put", {"data": data}])
        await asyncio.gather(*(client.propose(entry, timeout=TIMEOUT) for _ in range(calls)))
        assert await client.within(TIMEOUT).call(Sink.put, b"") == calls * size
    print(f"sent {sum(sent) / (calls * size):.2f} times")
    assert calls * size < sum(sent) < 1.5 * calls * size


async def test_the_largest_commands_get_through_a_total_that_has_no_room_for_their_copies(tmp_path: Path) -> None:
    data = bytes(MIB - 1000)
    async with one_node(tmp_path, Sink(), max_proposal_size=MIB, max_buffer_bytes=MIB) as raft:

        async def send() -> None:
            async with RaftServiceClient.connect(raft.addr) as client:
                calls = (client.within(TIMEOUT).call(Sink.put, one) for one in (data, data, b"small"))
                await asyncio.gather(*calls)

        await asyncio.gather(send(), send(), send())
        assert await raft.within(TIMEOUT).call(Sink.put, data) == 7 * len(data) + 15


async def test_a_node_accepts_or_rejects_each_of_its_own_large_commands_separately(tmp_path: Path) -> None:
    async with one_node(tmp_path, Sink(), max_proposal_size=6 * MIB, max_buffer_bytes=6 * MIB) as raft:
        await raft.within(TIMEOUT).call(Sink.put, b"")  # waits for the initial state
        large, small = (msgpack.encode(["Sink", 1, "put", {"data": bytes(size)}]) for size in (5 * MIB, 1))
        calls = (raft.propose(entry, timeout=TIMEOUT) for entry in [large] * 20 + [small])
        first, *others, last = await asyncio.gather(*calls, return_exceptions=True)
    rejected = [outcome for outcome in others if not isinstance(outcome, bytes)]
    assert isinstance(first, bytes) and isinstance(last, bytes) and rejected
    assert all(isinstance(error, Overloaded) and "max_buffer_bytes" in str(error) for error in rejected)


async def test_the_status_lists_the_shares_of_the_engine_and_then_those_of_the_application(tmp_path: Path) -> None:
    own = {"resource": "disk", "name": "uploads", "limit": 5, "used": None, "within": None}
    async with (
        one_node(tmp_path, Sink(), max_buffer_bytes=100 * MIB, max_pending_bytes=20 * MIB) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        await client.within(TIMEOUT).call(Sink.put, bytes(100_000))
        with pytest.raises(InvalidConfig, match=r"shares: .*use a JSON list"):
            raft._caller.node().native.report_shares([{**own, "resource": "time"}])
        raft._caller.node().native.report_shares([own])
        shares = await shares_of(client)
    parts = ["calls", "pending", "uncommitted", "replies"]
    assert list(shares)[:6] == ["buffers", *parts, "log_cache"]
    assert [name for name, row in shares.items() if row["within"] == "buffers"] == parts
    assert (shares["buffers"]["limit"], shares["pending"]["limit"]) == (100 * MIB, 20 * MIB)
    assert shares["buffers"]["used"] < 100_000 < shares["log_cache"]["used"]
    assert shares["uploads"] == own


def test_the_total_must_fit_the_largest_command() -> None:
    with pytest.raises(InvalidConfig, match="max_buffer_bytes: 1048576 is below max_proposal_size"):
        Config(max_buffer_bytes="1MiB")
