"""Commands that a blocking client submits from the caller's thread. The nodes run on the test's event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cluster import one_node
from stores import KeyValue

from raftify_ffi import Closed, InvalidArgument, RaftError, Refused, Replicated, command, connect_blocking, kit
from raftify_ffi._client import direct_calls
from raftify_ffi._client.loop_thread import LoopThread, ThreadCall
from raftify_ffi._ffi.library import lib
from raftify_ffi.testing import RaftClusters

PATIENCE = 60.0


class Notes(Replicated):
    texts: list[str]

    def __init__(self) -> None:
        self.texts = []

    @command
    def add(self, text: str) -> int:
        self.texts.append(text)
        if text.startswith("raftify."):
            raise Refused("no", code=text)
        return len(self.texts)


class NotesV2(Replicated, name="Notes", version=2, before=Notes):
    texts: list[str]

    def __init__(self) -> None:
        self.texts = []

    @command
    def add(self, text: str, times: int = 1) -> int:
        self.texts += [text] * times
        return len(self.texts)


@contextmanager
def counting_tasks(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[object]]:
    """Collects the calls that go through the client's event loop."""
    calls: list[object] = []
    call = LoopThread.call
    with monkeypatch.context() as patch:
        patch.setattr(LoopThread, "call", lambda thread, work: calls.append(work) or call(thread, work))
        yield calls


@contextmanager
def interrupted(monkeypatch: pytest.MonkeyPatch, when: threading.Event | None = None) -> Iterator[None]:
    """Simulates Ctrl-C while a call waits for its outcome."""

    def outcome(_: object) -> None:
        assert when is None or when.wait(PATIENCE)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(ThreadCall, "outcome", outcome)
        yield


async def test_repeated_commands_need_no_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def work(addr: str) -> None:
        with connect_blocking(addr) as client:
            assert client.within(PATIENCE).call(Notes.add, "a") == 1
            with counting_tasks(monkeypatch) as tasks:
                assert (client.call(Notes.add, "b"), client.within(PATIENCE).call(Notes.add, text="c")) == (2, 3)
                with pytest.raises(Refused, match="no"):
                    client.call(Notes.add, "raftify.other")
            assert not tasks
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


async def test_a_blocking_set_needs_no_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def work(addr: str) -> None:
        with kit.connect_blocking(f"raftify://{addr}/shop") as shared:
            prices = shared.within(PATIENCE).dict("prices")
            first = prices.set("tea", 1)
            with counting_tasks(monkeypatch) as tasks:
                second = prices.set("tea", {"small": 2}, ttl="1h")
                with pytest.raises(InvalidArgument, match="JSON-serializable"):
                    prices.set("tea", {1})
            assert not tasks
            assert first < second and prices.entry("tea") == ({"small": 2}, second)

    async with one_node(tmp_path, kit.SharedState()) as raft:
        await asyncio.to_thread(work, raft.status.addr)


async def test_a_command_follows_the_cluster_to_its_next_version(raft_cluster: RaftClusters) -> None:
    def work(addr: str) -> None:
        with connect_blocking(addr) as client:
            calls = client.within(PATIENCE)
            assert [calls.call(NotesV2.add, "old") for _ in range(3)] == [2, 3, 4]
            client.set_version(2, timeout=PATIENCE)
            assert calls.call(NotesV2.add, "new") == 5
            assert [calls.call(NotesV2.add, "twice", 2) for _ in range(2)] == [7, 9]

    releases: list[Any] = [Notes]
    cluster = await raft_cluster(lambda: releases[-1](), nodes=1)
    await cluster.nodes[0].raft.call(Notes.add, "first")
    releases.append(NotesV2)
    await cluster.restart_all()
    await asyncio.to_thread(work, cluster.addrs[1])


async def test_a_command_waits_for_an_earlier_cancellation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started, cancelled, may_end = threading.Event(), threading.Event(), threading.Event()

    async def slow_to_cancel(_: Any) -> None:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()
            await asyncio.to_thread(may_end.wait, PATIENCE)

    def work(addr: str) -> None:
        with connect_blocking(addr, session=True) as client:
            with interrupted(monkeypatch, started):
                client._run("call()", slow_to_cancel)
            assert cancelled.wait(PATIENCE)
            with counting_tasks(monkeypatch) as tasks:
                client.propose(b"key=1", timeout=PATIENCE)
                assert len(tasks) == 1
                may_end.set()
                while tasks:  # ends once the cancelled task has
                    tasks.clear()
                    client.propose(b"key=2", timeout=PATIENCE)

    async with one_node(tmp_path, KeyValue()) as raft:
        await asyncio.to_thread(work, raft.status.addr)


async def test_an_interrupted_command_is_not_retried(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(Notes, nodes=1)
    client = connect_blocking(*cluster.addrs.values())

    def without_a_node() -> None:
        with pytest.raises(RaftError):
            client.within(0.05).call(Notes.add, "late")
        with counting_tasks(monkeypatch) as tasks, interrupted(monkeypatch):
            client.within(None).call(Notes.add, "interrupted")
        assert not tasks

    try:
        await asyncio.to_thread(client.within(PATIENCE).call, Notes.add, "first")
        await cluster.nodes[0].kill()
        await asyncio.to_thread(without_a_node)
        await cluster.nodes[0].start()
        assert await asyncio.to_thread(client.within(PATIENCE).call, Notes.add, "last") == 2
    finally:
        await asyncio.to_thread(client.close)


async def test_closing_the_client_ends_a_waiting_command(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(Notes, nodes=1)
    client = connect_blocking(*cluster.addrs.values())
    await asyncio.to_thread(client.within(PATIENCE).call, Notes.add, "first")
    await cluster.nodes[0].kill()
    waits, outcome = threading.Event(), ThreadCall.outcome
    monkeypatch.setattr(ThreadCall, "outcome", lambda call: waits.set() or outcome(call))
    waiting = asyncio.ensure_future(asyncio.to_thread(client.within(None).call, Notes.add, "second"))
    assert await asyncio.to_thread(waits.wait, PATIENCE)
    await asyncio.to_thread(client.close)
    with pytest.raises(Closed):
        await waiting


async def test_a_signal_handler_may_use_and_close_the_client_during_a_submission(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(addr: str) -> None:
        client = connect_blocking(addr)
        client.propose(b"key=first", timeout=PATIENCE)

        def propose_after_handler(*arguments: Any) -> int:
            client.propose(bytearray(b"handler=ran"), timeout=PATIENCE)  # the event loop submits this one
            client.close()
            return lib.raftify_client_propose(*arguments)

        functions = SimpleNamespace(
            raftify_client_propose=propose_after_handler, raftify_client_withdraw=lib.raftify_client_withdraw
        )
        monkeypatch.setattr(direct_calls, "lib", functions)
        with suppress(Closed):
            client.propose(b"key=second", timeout=PATIENCE)
        client.close()

    store = KeyValue()
    async with one_node(tmp_path, store) as raft:
        await asyncio.to_thread(work, raft.status.addr)
    assert store.data["handler"] == "ran"
