"""Queries that read a field which a pending activation has yet to fill in."""

import re
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftServiceClient, Refused
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.replicated.ticket_desk import Archive, Desk, OldDesk
from support.running.cli_runner import raftify_cli

UNFILLED = r"`\w+\.(\w+)` reads `\w+`, which is not filled in until version 2 is active"
SUSPECTS = {"direct", "through_helper", "archived", "count", "is_indexed"}


async def test_a_query_is_answered_with_the_default_and_named_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, OldDesk(), quick_config(tmp_path), peers={1: addr}) as raft:
        await raft.within(TIMEOUT).call(OldDesk.add, 1, "ann")

    async with Raft.build(1, addr, Desk(), quick_config(tmp_path)) as raft, RaftServiceClient.connect(addr) as client:
        for caller in (raft, client):
            assert await caller.call(Desk.direct, "ann") == await caller.call(Desk.through_helper, "ann") == []
            assert await caller.call(Desk.archived) == await caller.at("archive").call(Archive.count) == 0
            assert await caller.call(Desk.is_indexed) is False
            assert await caller.call(Desk.with_fallback, "ann") == [1]
            assert await caller.call(Desk.versioned, "ann") is None
            assert await caller.call(Desk.current_limit) == 10
            assert await caller.call(Desk.summary) == {"by_owner": 1}
            assert await caller.at("archive").call(Archive.count_or_length) == 1
            with pytest.raises(Refused):
                await caller.call(Desk.marked, "ann")

        await raft.set_version(2, timeout=TIMEOUT)
        assert await client.call(Desk.direct, "ann") == await client.call(Desk.marked, "ann") == [1]
        assert await client.call(Desk.is_indexed) is True

    assert sorted(re.findall(UNFILLED, caplog.text)) == sorted(SUSPECTS)


@pytest.mark.deep
def test_rehearse_names_the_queries_that_may_need_a_marker(tmp_path: Path) -> None:
    module = "support.replicated.ticket_desk"
    done = raftify_cli(tmp_path, "rehearse", "--store", f"{module}:Desk", "--against", f"{module}:OldDesk")

    assert set(re.findall(UNFILLED, " ".join(done.stderr.split()))) == SUSPECTS, done.stderr
    assert "@query(since=2)" in done.stderr
