"""Queries that read a field which a pending activation has yet to fill in."""

from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftServiceClient, Refused
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.replicated.ticket_desk import Archive, Desk, OldDesk


async def test_a_query_is_answered_with_the_default_unless_it_is_marked(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, OldDesk(), quick_config(tmp_path), peers={1: addr}) as raft:
        await raft.within(TIMEOUT).call(OldDesk.add, 1, "ann")

    async with Raft.build(1, addr, Desk(), quick_config(tmp_path)) as raft, RaftServiceClient.connect(addr) as client:
        for caller in (raft, client):
            assert await caller.call(Desk.direct, "ann") == []
            assert await caller.at("archive").call(Archive.count) == 0
            assert await caller.call(Desk.is_indexed) is False
            assert await caller.call(Desk.versioned, "ann") is None
            with pytest.raises(Refused):
                await caller.call(Desk.marked, "ann")

        await raft.set_version(2, timeout=TIMEOUT)
        assert await client.call(Desk.direct, "ann") == await client.call(Desk.marked, "ann") == [1]
        assert await client.call(Desk.is_indexed) is True
