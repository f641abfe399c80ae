"""Commands of a blocking client: retries, Ctrl-C and closing. The nodes run on the test's event loop."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from raftify_ffi import RaftError, Replicated, command, connect_blocking
from raftify_ffi._client.loop_thread import ThreadCall
from raftify_ffi.testing import RaftClusters
from support.client.blocking_commands import Notes
from support.polling import TIMEOUT


class NotesV2(Replicated, name="Notes", version=2, before=Notes):
    texts: list[str]

    def __init__(self) -> None:
        self.texts = []

    @command
    def add(self, text: str, times: int = 1) -> int:
        self.texts += [text] * times
        return len(self.texts)


@contextmanager
def interrupted(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Simulates Ctrl-C while a call waits for its outcome."""

    def outcome(_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(ThreadCall, "outcome", outcome)
        yield


async def test_a_command_follows_the_cluster_to_its_next_version(raft_cluster: RaftClusters) -> None:
    def work(addr: str) -> None:
        with connect_blocking(addr) as client:
            calls = client.within(TIMEOUT)
            assert [calls.call(NotesV2.add, "old") for _ in range(3)] == [2, 3, 4]
            client.set_version(2, timeout=TIMEOUT)
            assert calls.call(NotesV2.add, "new") == 5
            assert [calls.call(NotesV2.add, "twice", 2) for _ in range(2)] == [7, 9]

    releases: list[Any] = [Notes]
    cluster = await raft_cluster(lambda: releases[-1](), nodes=1)
    await cluster.nodes[0].raft.call(Notes.add, "first")
    releases.append(NotesV2)
    await cluster.restart_all()
    await asyncio.to_thread(work, cluster.addrs[1])


async def test_an_interrupted_command_is_not_retried(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(Notes, nodes=1)
    client = connect_blocking(*cluster.addrs.values())

    def without_a_node() -> None:
        with pytest.raises(RaftError):
            client.within(0.05).call(Notes.add, "late")
        with interrupted(monkeypatch):
            client.within(None).call(Notes.add, "interrupted")

    try:
        await asyncio.to_thread(client.within(TIMEOUT).call, Notes.add, "first")
        await cluster.nodes[0].kill()
        await asyncio.to_thread(without_a_node)
        await cluster.nodes[0].start()
        assert await asyncio.to_thread(client.within(TIMEOUT).call, Notes.add, "last") == 2
    finally:
        await asyncio.to_thread(client.close)
