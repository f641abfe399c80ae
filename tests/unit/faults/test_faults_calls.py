"""A call that one node cannot accept ends with an error that says why."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Closed,
    MachineFailed,
    Overloaded,
    Raft,
    RaftError,
    RaftServiceClient,
)
from support.faults.calls import CALLS, SHORT
from support.harness import free_addrs, one_node
from support.polling import TIMEOUT
from support.state_machines.stores import Scripted


async def test_a_client_that_reaches_nobody_says_so_in_time() -> None:
    async with RaftServiceClient.connect(*free_addrs(2)) as client:
        with pytest.raises(RaftError) as caught:
            await client.propose(b"a=1", timeout=SHORT)
        assert (caught.value.committed, caught.value.retryable) == (False, True)
        waiting = asyncio.create_task(client.propose(b"a=1", timeout=None))
        await asyncio.sleep(0)
    with pytest.raises(Closed) as closed:
        await waiting
    assert closed.value.committed is False


async def test_full_queues_refuse_at_once_and_what_was_accepted_is_done(tmp_path: Path) -> None:
    store = Scripted()
    async with one_node(tmp_path, store, max_pending_proposals=20) as raft:
        await raft.wait_for(ready=True, timeout=TIMEOUT)  # until then, a read of its own takes a place
        stuck = asyncio.create_task(raft.propose(b"wait"))
        await store.entered.wait()
        tasks = [asyncio.create_task(raft.propose(f"k{number}=1".encode())) for number in range(100)]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        assert done
        with pytest.raises(Overloaded):
            await raft.propose_many([b"x=1"] * 30)
        store.gate.set()
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        refused = [outcome for outcome in outcomes if isinstance(outcome, Overloaded)]
        assert len(refused) == 81  # 20, of which one waits in apply
        assert all(error.committed is False and error.retryable for error in refused)
        accepted = [number for number, outcome in enumerate(outcomes) if outcome == b""]
        assert set(store.data) == {f"k{number}" for number in accepted}
        assert await stuck == b"waited"
        # The same command is accepted now that there is room.
        assert await raft.propose(b"x=1") == b""


async def test_a_state_machine_that_falls_behind_refuses_more(tmp_path: Path) -> None:
    store = Scripted()
    async with one_node(tmp_path, store, max_unapplied_entries=10) as raft:
        stuck = asyncio.create_task(raft.propose(b"wait"))
        await store.entered.wait()
        outcomes: list[Any] = []
        tasks: list[asyncio.Task[bytes]] = []
        while not any(isinstance(outcome, Overloaded) for outcome in outcomes):
            tasks.append(asyncio.create_task(raft.propose(f"k{len(tasks)}=1".encode())))
            await asyncio.wait([tasks[-1]], timeout=0.02)
            outcomes = [task.exception() for task in tasks if task.done()]
        assert len(tasks) <= 200
        store.gate.set()
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(outcome == b"" or (isinstance(outcome, Overloaded) and outcome.retryable) for outcome in outcomes)
        assert await stuck == b"waited"
        assert len(store.data) == outcomes.count(b"")


async def after_its_end(raft: Raft[Any], call: Callable[[Raft[Any]], Awaitable[Any]]) -> None:
    """Checks that the call fails, and that the event loop had a turn. A call that is tried again
    and again must not keep other tasks from running, nor the node from ending."""
    for _ in range(3):  # what follows alone upon another takes a way of its own
        turned: list[bool] = []
        asyncio.get_running_loop().call_soon(turned.append, True)
        with pytest.raises(RaftError):
            await call(raft)
        assert turned


async def leads(raft: Raft[Any]) -> None:
    async with raft.leadership():
        pass


async def next_event(raft: Raft[Any]) -> None:
    async for _ in raft.events():
        pass
    raise Closed("no more events")


@pytest.mark.parametrize("ended_by", ["close", "a fault"])
async def test_a_call_that_is_refused_at_once_leaves_the_loop_a_turn(tmp_path: Path, ended_by: str) -> None:
    async with one_node(tmp_path, Scripted()) as raft:
        async with RaftServiceClient.connect(raft.addr) as client:
            await client.propose(b"a=1")
        if ended_by == "close":
            await raft.close()
        else:
            with pytest.raises(MachineFailed):
                await raft.propose(b"raise:OSError:broken")
            with pytest.raises(MachineFailed):
                await raft.wait()
        for _, call in CALLS[:-1]:
            await after_its_end(raft, call)
        await after_its_end(raft, leads)
        await after_its_end(raft, next_event)
        await after_its_end(raft, lambda raft: raft.snapshot())
        await after_its_end(raft, lambda raft: raft.step_down())
        await after_its_end(raft, lambda _: client.propose(b"a=1"))
