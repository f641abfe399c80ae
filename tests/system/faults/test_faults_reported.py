"""A problem around a node is reported with the setting, the value and the remedy, or with the path.
It disturbs no other node."""

import asyncio
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    CorruptData,
    DirectoryInUse,
    Raft,
    RaftError,
    StorageError,
    WrongDirectory,
)
from support.faults.driven_nodes import cluster_of
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT, until
from support.running.directories import copy_running
from support.state_machines.stores import KeyValue


def build(tmp_path: Path, **changes: Any) -> Raft[Any]:
    given: dict[str, Any] = {"node_id": 1, "raft_addr": free_addrs(1)[0], "store": KeyValue(), "peers": None, **changes}
    config = given.pop("config", None) or quick_config(tmp_path, **given.pop("settings", {}))
    return Raft.build(given["node_id"], given["raft_addr"], given["store"], config, given["peers"])


# ---- directories -----------------------------------------------------------------------------------------------------------------------


def remount(place: Path, how: str) -> None:
    subprocess.run(["mount", "-o", f"remount,{how}", str(place)], check=True)


async def test_a_directory_that_cannot_be_written_is_named(small_disk: Path) -> None:
    async with one_node(small_disk, KeyValue()) as raft:
        await raft.propose(b"a=1")
        addr = raft.addr
    remount(small_disk, "ro")
    try:
        for log_dir in (small_disk, small_disk / "new"):
            with pytest.raises(StorageError) as caught:
                await build(log_dir, raft_addr=addr).run()
            assert str(small_disk) in str(caught.value)
            assert "ead-only" in str(caught.value)
    finally:
        remount(small_disk, "rw")
    raft = build(small_disk, raft_addr=addr)
    async with raft:
        assert await raft.read(lambda s: s.data, timeout=30) == {"a": "1"}


@pytest.mark.parametrize("removed_first", [pytest.param(True, marks=pytest.mark.deep), False])
async def test_a_wiped_node_is_refused_and_the_cluster_goes_on(tmp_path: Path, removed_first: bool) -> None:
    async with cluster_of(tmp_path) as cluster:
        leader = await cluster.leader()
        wiped, other = [member for member in cluster.members if member is not leader]
        for number in range(20):
            await cluster.write(other, f"before/{number}")
        await cluster.same_state()
        await wiped.kill()
        shutil.rmtree(wiped.directory)
        await wiped.start(settle=False)
        error = await wiped.end_of_node()
        assert isinstance(error, WrongDirectory), repr(error)
        assert f"node {wiped.node_id}" in str(error)
        assert "under a new id" in str(error) and "raftify_cli member replace" in str(error)
        with pytest.raises(RaftError):
            await wiped.call("propose", data="x")
        for number in range(20):
            await cluster.write(other, f"after/{number}")
        # The remedy in the error works.
        await wiped.kill()
        if removed_first:
            await other.call("remove", member=wiped.node_id)
        asked_with = [wiped.addr] if removed_first else []
        again = cluster.add_member(4, wiped.addr, join=[*asked_with, other.addr])
        cluster.members.remove(wiped)
        await again.start()
        assert len(await cluster.same_state()) == 40


async def test_an_older_copy_of_a_directory_that_was_put_back_is_found_and_the_cluster_goes_on(
    tmp_path: Path, log_engine: str
) -> None:
    """The leader counts on what this member has acknowledged since the copy. A member that has lost
    that may have lost a vote, too."""
    async with cluster_of(tmp_path, log_engine=log_engine) as cluster:
        old, other = await cluster.followers()
        await cluster.write(other, "before")
        await old.stop()
        shutil.copytree(old.directory, tmp_path / "copy")
        await old.start()
        for number in range(20):
            await cluster.write(old, f"since/{number}", timeout=30)
        acknowledged = (await old.call("status"))["commit_index"]
        await old.kill()
        shutil.rmtree(old.directory)
        shutil.copytree(tmp_path / "copy", old.directory)
        try:
            await old.start(settle=False)
            error = await old.end_of_node()
        except CorruptData as while_restoring:
            error = while_restoring
        assert isinstance(error, CorruptData), repr(error)
        assert error.path == str(old.directory)
        for part in (str(old.directory), f"node {old.node_id}", "older copy", "member replace", "join again"):
            assert part in str(error), str(error)
        assert error.index is not None and error.index <= acknowledged
        cluster.members.remove(old)
        await cluster.write(other, "after", timeout=30)
        assert len(await cluster.same_state()) == 22


async def test_a_directory_that_is_removed_under_its_node_ends_the_node_and_not_the_cluster(
    tmp_path: Path, log_engine: str
) -> None:
    """The node could go on writing to files that have no name any more. It would acknowledge
    entries that its next start does not have."""
    async with cluster_of(tmp_path, log_engine=log_engine) as cluster:
        gone, other = await cluster.followers()
        await cluster.write(gone, "before")
        shutil.rmtree(gone.directory)
        await cluster.write(other, "after")
        error = await gone.end_of_node()
        assert isinstance(error, WrongDirectory), repr(error)
        assert "was deleted while the node was using it" in str(error)
        assert error.path is not None and error.path.startswith(str(gone.directory))
        cluster.members.remove(gone)
        assert len(await cluster.same_state()) == 2


async def test_a_lone_founder_that_was_wiped_stops_once_its_old_cluster_greets_it(tmp_path: Path) -> None:
    """The founder is a majority by itself, so it founds a new cluster, although all others still
    know its old directory."""
    async with cluster_of(tmp_path, 1) as cluster:
        founder = cluster.members[0]
        addr = free_addrs(1)[0]
        second = cluster.add_member(2, addr, join=[founder.addr])
        await second.start()
        await cluster.write(founder, "before")
        await cluster.same_state()
        before = await second.call("stale_length")
        await founder.kill()
        shutil.rmtree(founder.directory)
        await founder.start(settle=False)
        error = await founder.end_of_node()
        assert isinstance(error, WrongDirectory), repr(error)
        assert "node 2" in str(error) and "wiped" in str(error)
        assert await second.call("stale_length") == before > 0
        cluster.members.remove(founder)


# ---- joining, killed -------------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("named", [True, False], ids=["request_id(own, peer)", "request_id(peer)"])
@pytest.mark.parametrize("until", ["ticket", "running", "joined"])
@pytest.mark.deep
async def test_a_join_program_that_is_killed_three_times_leaves_three_voters(
    tmp_path: Path, named: bool, until: str
) -> None:
    async with cluster_of(tmp_path, 1) as cluster:
        first = cluster.members[0]
        addrs = free_addrs(2)
        joins = [[addr, first.addr] if named else [first.addr] for addr in addrs]
        second = cluster.add_member(2, addrs[0], join=joins[0])
        third = cluster.add_member(3, addrs[1], join=joins[1])
        await second.start()
        for _ in range(3):
            await third.spawn()
            await third.event(until)
            await third.kill(settle=False)
        await third.start()
        third.node_id = (await third.event("joined"))["node_id"]
        if until == "joined":
            assert third.node_id == 3, "each restart resumes the member"
        await first.call("propose", data="a")
        status = await first.call("status")
        assert len(status["voters"]) == 3
        assert status["learners"] == []
        members = {1: first.addr, 2: addrs[0], third.node_id: addrs[1]}
        assert {1: first.addr, **{int(peer): facts["addr"] for peer, facts in status["peers"].items()}} == members
        # All three are up, so any one of them may die.
        for member in (first, second, third):
            assert await member.call("length", timeout=30) == 1
        await second.kill()
        assert await third.call("propose", data="b", timeout=30) == "1"


LOCKER = """
import fcntl, sys
with open(sys.argv[1], "r+") as file:
    fcntl.lockf(file, fcntl.LOCK_EX)
    print("has it", flush=True)
    sys.stdin.read()
"""


async def test_a_program_that_copies_its_directory_lets_no_other_into_it(tmp_path: Path) -> None:
    """POSIX releases a process's lock when the process closes any descriptor of the file."""
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.propose(b"a=1")
        copy_running(tmp_path / "node-1", tmp_path / "backup")
        # The probe must not take the lock, because that would stop the node, as in the next test.
        probe = "import os, sys; os.lockf(os.open(sys.argv[1], os.O_RDWR), os.F_TEST, 0)"
        command = [sys.executable, "-c", probe, tmp_path / "node-1" / "lock"]
        await until(
            lambda: asyncio.to_thread(subprocess.run, command, capture_output=True),
            lambda done: b"PermissionError" in done.stderr or b"BlockingIOError" in done.stderr,
        )
        await raft.propose(b"a=2")


async def test_a_node_whose_directory_another_process_has_taken_writes_nothing_more(tmp_path: Path) -> None:
    lock = tmp_path / "node-1" / "lock"
    raft = build(tmp_path)
    await raft.run()
    await raft.propose(b"a=1")
    waiting = await asyncio.create_subprocess_exec(
        sys.executable, "-c", LOCKER, str(lock), stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert waiting.stdout is not None
    has_it = asyncio.create_task(waiting.stdout.readline())
    while not has_it.done():
        lock.read_bytes()
        await asyncio.sleep(0.01)
    with pytest.raises(DirectoryInUse) as caught:
        await asyncio.wait_for(raft.wait(), TIMEOUT)
    assert str(waiting.pid) in str(caught.value) and "backup" in str(caught.value)
    await waiting.communicate(b"")
    # Nothing is lost.
    async with one_node(tmp_path, KeyValue()) as again:
        assert await again.read(lambda store: dict(store.data)) == {"a": "1"}
