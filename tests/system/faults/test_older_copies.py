"""A directory that went back in time (a copy that was put back, or a snapshot of its disk) costs no
acknowledged write."""

import asyncio
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import CorruptData, HistoryLost, RaftError
from support.faults.driven_nodes import Cluster, Member, cluster_of
from support.running.cli_runner import raftify_cli

#: With no snapshot to restore, a node has started before its peers reject it, so its program keeps running.
STARTS_FIRST: dict[str, Any] = {"shutdown_snapshot_timeout": 0}


def put_back(member: Member, copy: Path) -> None:
    shutil.rmtree(member.directory)
    shutil.copytree(copy, member.directory)


async def health(directory: Path, addr: str) -> tuple[bool, str]:
    """Returns the judgement of `raftify_cli health`."""
    judged = json.loads((await asyncio.to_thread(raftify_cli, directory, "health", addr)).stdout)
    return judged["healthy"], judged["reason"]


async def start_again(cluster: Cluster, member: Member) -> None:
    """Starts the member, and waits until the others have heard of that start. They hear of it
    before they have its next write."""
    await member.start()
    await cluster.write_through(member, f"started/{member.node_id}")
    await cluster.same_state()


async def test_a_member_with_an_older_copy_elects_nobody_with_one_that_was_away(
    tmp_path: Path, log_engine: str
) -> None:
    async with cluster_of(tmp_path, log_engine=log_engine, **STARTS_FIRST) as cluster:
        first, second, third = cluster.members
        await cluster.write_through(first, "before")
        await first.stop()
        shutil.copytree(first.directory, tmp_path / "copy")
        await start_again(cluster, first)
        await third.stop()
        await cluster.write_through(second, "acknowledged")
        await first.stop()
        put_back(first, tmp_path / "copy")
        await second.kill()
        await asyncio.gather(first.start(settle=False), third.start(settle=False))
        error = await first.end_of_node()
        assert isinstance(error, CorruptData), repr(error)
        assert error.path == str(first.directory)
        for part in ("node 1", "node 3", "older copy", "can no longer participate", "join again"):
            assert part in str(error), str(error)
        assert (await first.call("status"))["error"] == str(error)
        with pytest.raises(RaftError):
            await third.call("propose", data="x", timeout=3)
        healthy, reason = await health(tmp_path, third.addr)
        assert not healthy and "no leader" in reason and "node 1 restarted with an older copy" in reason
        # When it is started once more, it reports the error at once.
        await first.kill()
        with pytest.raises(CorruptData, match="older copy"):
            await first.start()
        # The member that has everything comes back.
        await second.start()
        cluster.members.remove(first)
        values = await cluster.same_state()
        assert [value.partition("~")[0] for value in values] == ["before", "started/1", "acknowledged"]


async def test_where_nobody_alive_can_know_who_has_the_lost_history_says_so_and_keeps_it(
    tmp_path: Path, log_engine: str
) -> None:
    async with cluster_of(tmp_path, log_engine=log_engine) as cluster:
        first, second, third = cluster.members
        await cluster.write_through(first, "before")
        await first.stop()
        shutil.copytree(first.directory, tmp_path / "copy")
        await third.stop()
        await first.start()
        await cluster.write_through(second, "lost")
        await cluster.write_through(second, "known to be committed")
        await first.stop()
        put_back(first, tmp_path / "copy")
        await second.kill()
        # Neither of these two has ever heard of the entries that come next in the log.
        await asyncio.gather(first.start(), third.start())
        for number in range(5):
            await cluster.write_through(third, f"after/{number}")
        await second.start(settle=False)
        error = await second.end_of_node()
        assert isinstance(error, HistoryLost), repr(error)
        assert error.path == str(second.directory)
        for part in ("history was lost", "node 2", "node 1, node 3", "a copy of this directory", "join again"):
            assert part in str(error), str(error)
        # The node has overwritten nothing, and the others go on.
        await second.kill()
        assert {"lost", "known to be committed"} <= kept(second.directory)
        await cluster.write_through(first, "goes on")
        healthy, reason = await health(tmp_path, third.addr)
        assert not healthy and "node 2" in reason and "history was lost" in reason


@pytest.mark.deep
async def test_all_members_come_back_from_copies_made_one_after_the_other_where_that_is_accepted(
    tmp_path: Path,
) -> None:
    async with cluster_of(tmp_path, **STARTS_FIRST) as cluster:
        await cluster.write_through(cluster.members[0], "before")
        for member in cluster.members:
            await member.stop()
            shutil.copytree(member.directory, tmp_path / "copies" / str(member.node_id))
            await start_again(cluster, member)
        for member in cluster.members:
            await member.stop()
            put_back(member, tmp_path / "copies" / str(member.node_id))
        await asyncio.gather(*(member.start(settle=False) for member in cluster.members))
        for member in cluster.members[:2]:
            error = await member.end_of_node()
            assert isinstance(error, CorruptData) and "accept_older_copy" in str(error), repr(error)
        for member in cluster.members:
            await member.kill(settle=False)
            member.settings["accept_older_copy"] = True
        first, second, third = cluster.members
        await asyncio.gather(first.start(settle=False), second.start(settle=False))
        # These two are a majority, but the copy of the third is newer.
        with pytest.raises(RaftError):
            await first.call("wait_for", leader=True, timeout=6)
        await third.start()
        for member in cluster.members:
            await cluster.write_through(member, f"after/{member.node_id}")
        # These are all values that existed when the newest copy was made.
        values = [value.partition("~")[0] for value in await third.journal(tmp_path / "state")]
        values = [value for value in values if not value.startswith("last/")]
        assert values == ["before", "started/1", "started/2", "after/1", "after/2", "after/3"]
        for member in cluster.members:
            await member.stop()
            del member.settings["accept_older_copy"]
        await asyncio.gather(*(member.start() for member in cluster.members))
        for member in cluster.members:
            await cluster.write_through(member, f"by {member.node_id}")


def kept(directory: Path) -> set[str]:
    """Returns the commands in a directory that no node has open."""
    from raftify_ffi._ffi.offline import inspect

    found: dict[str, Any] = inspect(directory)
    commands = (bytes.fromhex(entry["data"]) for entry in found["entries"] if entry["kind"] == "command")
    return {command.decode().partition("~")[0] for command in commands}
