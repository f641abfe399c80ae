"""A leader whose heartbeats pass, while its large entries are dropped or only move slowly."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftConfig, RaftError, RaftServiceClient
from raftify_ffi._util.cancel_scope import cancel_all
from support.harness import free_addrs, quick_config, wait_settled
from support.polling import until
from support.state_machines.stores import KeyValue

pytestmark = pytest.mark.deep

#: Only the large commands of these tests contain this.
FILLER = b"x" * 100


@asynccontextmanager
async def nodes_behind_proxies(directory: Path, delay: Callable[[int], Awaitable[object]]) -> AsyncIterator[list[Raft]]:
    """Yields three nodes, the leader first. Each piece of a large command waits for `delay`, which gets its size."""
    tasks = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(writer):
            while data := await reader.read(1 << 14):
                if FILLER in data:
                    await delay(len(data))
                writer.write(data)

    async def accept(addr: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            from_node, to_node = await asyncio.open_connection(*addr.split(":"))
        except OSError:
            writer.close()
        else:
            tasks.extend(map(asyncio.create_task, (copy(reader, to_node), copy(from_node, writer))))

    addrs = free_addrs(6)
    peers = dict(enumerate(addrs[:3], start=1))
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cancel_all, tasks)
        rafts = []
        for node_id, own in enumerate(addrs[3:], start=1):
            proxy = await asyncio.start_server(partial(accept, own), *peers[node_id].split(":"))
            stack.callback(proxy.close)
            config = quick_config(directory, listen_addr=own, raft_config=RaftConfig(election_tick=33))
            raft = Raft.build(node_id, peers[node_id], KeyValue(), config, peers)
            rafts.append(await stack.enter_async_context(raft))

        await wait_settled(rafts)
        yield sorted(rafts, key=lambda raft: not raft.status.is_leader)


async def test_a_leader_whose_entries_are_dropped_steps_down(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with nodes_behind_proxies(tmp_path, lambda _: asyncio.Future()) as (leader, follower, _):
        with pytest.raises(RaftError):
            await leader.propose(b"large=" + FILLER * 30)

        await until(lambda: follower.status.leader_id not in (leader.node_id, None))
        await follower.propose(b"small=1")
        assert follower.store.data == {"small": "1"}
    assert "this node's entries do not reach a majority" in caplog.text


async def test_a_large_entry_on_a_slow_link_keeps_its_leader(tmp_path: Path) -> None:
    async with nodes_behind_proxies(tmp_path, lambda size: asyncio.sleep(size / 200_000)) as (leader, *_):
        term = leader.status.term
        await leader.propose(b"large=" + FILLER * 9000)
        assert (leader.status.is_leader, leader.status.term) == (True, term)


async def test_a_clients_command_leaves_a_follower_whose_forward_is_dropped(tmp_path: Path) -> None:
    pieces = []

    async def drop_forward(size: int) -> None:
        pieces.append(size)
        if len(pieces) == 2:  # the first is the client's call
            await asyncio.Future()

    async def keep_writing(raft: Raft) -> None:
        while True:
            await raft.propose(b"other=1")

    async with (
        nodes_behind_proxies(tmp_path, drop_forward) as (leader, follower, _),
        RaftServiceClient.connect(follower.addr, session=True) as client,
    ):
        writes = asyncio.create_task(keep_writing(leader))
        try:
            # The follower itself waits for five election timeouts.
            assert await client.propose(b"large=" + FILLER, timeout=4.5) == b""
        finally:
            await cancel_all([writes])
