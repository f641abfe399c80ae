"""A query does not answer from a field that a pending activation has yet to fill in."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftServiceClient, Refused
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.replicated.ticket_desk import Archive, Desk, OldDesk
from support.running.cli_runner import raftify_cli

INDEX_QUERIES = (Desk.direct, Desk.through_helper, Desk.raising)
UNFILLED = r"reads \w+\.(by_owner|total), which is not filled in until version 2 is active"


async def test_only_a_query_without_another_source_is_refused_until_the_activation(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, OldDesk(), quick_config(tmp_path), peers={1: addr}) as raft:
        await raft.within(TIMEOUT).call(OldDesk.add, 1, "ann")

    async with Raft.build(1, addr, Desk(), quick_config(tmp_path)) as raft, RaftServiceClient.connect(addr) as client:
        for caller in (raft, client):
            calls = [caller.call(method, "ann") for method in INDEX_QUERIES]
            calls += [caller.call(Desk.archived), caller.at("archive").call(Archive.count)]
            calls += [anext(caller.watch(Desk.direct, "ann"))]
            for call in calls:
                with pytest.raises(Refused, match=UNFILLED) as raised:
                    await call
                assert raised.value.code == "raftify.version"

            assert await caller.call(Desk.with_fallback, "ann") == [1]
            assert await caller.call(Desk.versioned, "ann") is None
            assert await caller.call(Desk.current_limit) == 10

        watch = await asyncio.to_thread(raftify_cli, tmp_path, "watch", addr, "direct", "ann")
        assert watch.returncode != 0 and "by_owner" in watch.stderr

        await raft.set_version(2, timeout=TIMEOUT)
        for caller in (raft, client):
            assert [await caller.call(method, "ann") for method in INDEX_QUERIES] == [[1]] * 3
            assert await caller.call(Desk.archived) == await caller.at("archive").call(Archive.count) == 1


@pytest.mark.deep
def test_rehearse_names_the_queries_that_may_need_a_marker(tmp_path: Path) -> None:
    module = "support.replicated.ticket_desk"
    done = raftify_cli(tmp_path, "rehearse", "--store", f"{module}:Desk", "--against", f"{module}:OldDesk")

    named = set(re.findall(r"`\w+\.(\w+)` reads `\w+`, which is not filled in", " ".join(done.stderr.split())))
    assert named == {"direct", "through_helper", "raising", "archived", "with_fallback", "count"}, done.stderr
    assert "@query(since=2)" in done.stderr
