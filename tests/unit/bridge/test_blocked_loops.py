"""A node's home loop stands still while other event loops make calls. Each call ends by its
deadline, and says why."""

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Closed, Raft, RaftError, RaftServiceClient, RaftTimeout
from raftify_ffi._bridge import registry
from support.harness import one_node
from support.node.blocked_loops import blocked
from support.node.blocked_loops import home as home
from support.state_machines.stores import KeyValue

#: The calls, each with what is known of its outcome when it ends.
CALLS: dict[str, tuple[Callable[[Raft[Any], float], Any], bool | None]] = {
    "propose": (lambda raft, timeout: raft.propose(b"b=2", timeout=timeout), None),
    "propose_many": (lambda raft, timeout: raft.propose_many([b"c=3", b"d=4"], timeout=timeout), None),
    "read": (lambda raft, timeout: raft.read(lambda store: store.data, timeout=timeout), False),
    "snapshot": (lambda raft, timeout: raft.snapshot(timeout=timeout), None),
    "wait_for": (lambda raft, timeout: raft.wait_for(applied=1 << 40, timeout=timeout), False),
    "members": (lambda raft, timeout: raft.members.add(9, "127.0.0.1:1", timeout=timeout), None),
    "transfer_leader": (lambda raft, timeout: raft.transfer_leader(timeout=timeout), None),
}


@pytest.mark.hangs_after(30)
@pytest.mark.parametrize("name", CALLS)
def test_a_deadline_holds_where_the_loop_that_answers_does_not_run(
    name: str, home: tuple[asyncio.AbstractEventLoop, Raft[Any]]
) -> None:
    loop, raft = home
    call, committed = CALLS[name]

    async def elsewhere() -> None:
        with pytest.raises(
            RaftTimeout, match=r"within 0\.2 s.*on which the node or client was started is not running"
        ) as told:
            await call(raft, 0.2)
        assert told.value.committed is committed

    asyncio.run(elsewhere())
    # No ended call is in the way of the next one.
    assert loop.run_until_complete(raft.read(lambda store: store.data["a"])) == "1"


@pytest.mark.hangs_after(30)
def test_a_read_of_a_closed_node_keeps_its_deadline_where_its_loop_does_not_run(
    home: tuple[asyncio.AbstractEventLoop, Raft[Any]],
) -> None:
    loop, raft = home
    loop.run_until_complete(raft.close())

    async def elsewhere() -> None:
        for _ in range(2):
            with pytest.raises(RaftError):
                await raft.read(lambda store: store.data, timeout=0.2)

    asyncio.run(elsewhere())


@pytest.mark.hangs_after(30)
async def test_a_deadline_holds_where_something_blocks_the_loop_that_answers(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        home = asyncio.get_running_loop()
        ended: list[str] = []

        async def elsewhere() -> None:
            async with RaftServiceClient.connect(raft.addr) as client:
                await client.status()
                # This client runs on another event loop, and its node does not apply. Here the
                # library reports the timeout.
                with blocked(home):
                    for call, _ in CALLS.values():
                        with pytest.raises(RaftTimeout, match="is blocked by a synchronous call"):
                            await call(raft, 0.2)
                    with pytest.raises(RaftTimeout):
                        await client.propose(b"e=5", timeout=0.2)
                    ended.append("by their deadlines")
            assert await raft.propose(b"f=6") == b""

        await asyncio.to_thread(asyncio.run, elsewhere())
        assert ended and await raft.read(lambda store: store.data["f"]) == "6"


@pytest.mark.hangs_after(30)
async def test_a_client_keeps_its_deadlines_where_its_own_loop_does_not_run(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        made = asyncio.new_event_loop()

        async def elsewhere(client: RaftServiceClient) -> None:
            for call in (client.propose(b"a=1", timeout=0.2), client.status(timeout=0.2)):
                with pytest.raises(RaftTimeout, match="is not running"):
                    await call
            await client.close()
            with pytest.raises(RaftError, match="closed"):
                await client.status(timeout=0.2)

        def both() -> None:
            client = made.run_until_complete(RaftServiceClient.build(raft.addr))
            made.run_until_complete(client.status())
            asyncio.run(elsewhere(client))
            made.run_until_complete(client.close())
            assert made not in registry._bridges
            made.close()

        await asyncio.to_thread(both)


@pytest.mark.hangs_after(30)
async def test_a_node_that_was_closed_while_apply_blocks_its_loop_applies_nothing_after_that(tmp_path: Path) -> None:
    blocks, goes_on = threading.Event(), threading.Event()

    class Blocking(KeyValue):
        def apply(self, command: bytes) -> bytes:
            if command == b"blocks=1":
                blocks.set()
                goes_on.wait(60)
            return super().apply(command)

    async with one_node(tmp_path, Blocking()) as raft:

        async def elsewhere() -> None:
            call = asyncio.create_task(raft.propose_many([b"blocks=1", b"b=2"]))
            await asyncio.to_thread(blocks.wait)
            try:
                await raft.close(timeout=0.2)
            finally:
                goes_on.set()
            with pytest.raises(Closed):
                await call

        await asyncio.to_thread(asyncio.run, elsewhere())
    assert raft.store.data == {"blocks": "1"}
