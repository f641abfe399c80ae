"""Commands of a blocking client: retries, Ctrl-C and closing. The nodes run on the test's event loop."""

import asyncio
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Closed, InvalidArgument, Refused, connect_blocking
from raftify_ffi._client.loop_thread import LoopThread, ThreadCall
from raftify_ffi.testing import RaftClusters
from support.client.blocking_commands import Notes
from support.harness import one_node
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue


async def test_a_refused_command_is_not_sent_again(tmp_path: Path) -> None:
    def work(addr: str) -> None:
        with connect_blocking(addr) as client:
            assert client.within(TIMEOUT).call(Notes.add, "a") == 1
            assert (client.call(Notes.add, "b"), client.within(TIMEOUT).call(Notes.add, text="c")) == (2, 3)
            with pytest.raises(Refused, match="no"):
                client.call(Notes.add, "raftify.other")
            with pytest.raises(InvalidArgument, match="Expected `str`"):
                client.call(Notes.add, 5)  # type: ignore[arg-type]
            # This code makes the client look for another class, but never send the command again.
            with pytest.raises(Refused, match="no"):
                client.call(Notes.add, "raftify.wrong_call")
        with pytest.raises(Closed):
            client.call(Notes.add, "d")

    async with one_node(tmp_path, Notes()) as raft:
        await asyncio.to_thread(work, raft.status.addr)
        assert raft.store.texts == ["a", "b", "c", "raftify.other", "raftify.wrong_call"]


async def test_closing_the_client_ends_a_waiting_command(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(Notes, nodes=1)
    client = connect_blocking(*cluster.addrs.values())
    await asyncio.to_thread(client.within(TIMEOUT).call, Notes.add, "first")
    await cluster.nodes[0].kill()
    waits, outcome = threading.Event(), ThreadCall.outcome
    monkeypatch.setattr(ThreadCall, "outcome", lambda call: waits.set() or outcome(call))
    waiting = asyncio.ensure_future(asyncio.to_thread(client.within(None).call, Notes.add, "second"))
    assert await asyncio.to_thread(waits.wait, TIMEOUT)
    await asyncio.to_thread(client.close)
    with pytest.raises(Closed):
        await waiting


async def test_a_signal_handler_may_use_and_close_the_client_during_a_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(addr: str) -> None:
        client, outcome = connect_blocking(addr), ThreadCall.outcome

        def outcome_after_handler(call: ThreadCall[Any]) -> Any:
            monkeypatch.setattr(ThreadCall, "outcome", outcome)
            client.propose(b"handler=ran", timeout=TIMEOUT)
            client.close()
            return outcome(call)

        monkeypatch.setattr(ThreadCall, "outcome", outcome_after_handler)
        with suppress(Closed):
            client.propose(b"key=value", timeout=TIMEOUT)

    store = KeyValue()
    async with one_node(tmp_path, store) as raft:
        await asyncio.to_thread(work, raft.status.addr)
    assert store.data["handler"] == "ran"


async def test_a_call_that_is_cancelled_before_its_task_starts_raises_closed() -> None:
    async def work(_: object) -> None:
        raise AssertionError("the task has started")

    call: ThreadCall[None] = ThreadCall()
    LoopThread(None)._begin(asyncio.get_running_loop(), call, work)
    call.cancel()
    with pytest.raises(Closed):
        await asyncio.to_thread(call.outcome)
