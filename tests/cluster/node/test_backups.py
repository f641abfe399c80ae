"""Backups of running clusters, and the clusters that are made from them or from what is left of a
lost one. All of it with real nodes and files."""

import asyncio
import json
import shutil
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    InvalidConfig,
    MachineFailed,
    Raft,
    RaftError,
    RaftServiceClient,
    Replicated,
    Role,
    StorageError,
    WrongDirectory,
    command,
    connect_blocking,
    query,
)
from raftify_ffi._ffi.offline import check, rebuild
from raftify_ffi.cli._exit import ExitCode
from support.compat import directories
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config, running, wait_settled
from support.node.backups import Pairs, answer, pair
from support.polling import TIMEOUT, until
from support.running.cli_runner import failure, raftify_cli


class Colours(Replicated):
    chosen: dict[str, int]

    def __init__(self) -> None:
        self.chosen = {}

    @command
    def choose(self, colour: str) -> int:
        self.chosen[colour] = self.chosen.get(colour, 0) + 1
        return self.chosen[colour]

    @query
    def contents(self) -> dict[str, int]:
        return self.chosen


@asynccontextmanager
async def reopened(
    log_dir: Path, peers: Mapping[int, str], ids: Iterable[int] = (), store: Callable[[], Any] = Pairs
) -> AsyncIterator[dict[int, Raft[Any]]]:
    """Runs the nodes of existing directories. With `ids`, it runs only those, and does not wait for a leader."""
    nodes = {n: Raft.build(n, peers[n], store(), quick_config(log_dir), peers) for n in (ids or peers)}
    async with running(list(nodes.values()), settle=not ids):
        yield nodes


# ---- a backup --------------------------------------------------------------------------------------------------------------------------------


async def test_a_backup_has_everything_that_was_acknowledged_before_it_and_becomes_a_cluster(tmp_path: Path) -> None:
    path = tmp_path / "kv.snapshot"
    async with nodes_in_one_loop(tmp_path / "logs", 3, Pairs) as nodes:
        async with RaftServiceClient.connect(nodes[0].addr, session=True) as client:
            for number in range(20):
                await client.propose(pair(f"k{number}", number))
            # A follower is asked, which may not have applied the last command yet.
            leader = await wait_settled(nodes)
            follower = next(node for node in nodes if node is not leader)
            async with RaftServiceClient.connect(follower.addr) as asking:
                info = await asking.backup(path)
        assert (info.path, info.index > 20) == (str(path), True)
        await nodes[0].propose(pair("later", 1))
    found = check(path)
    assert (found["kind"], found["whole"], found["index"], found["problems"]) == ("backup", True, info.index, [])
    assert found["sessions"] > 0 and sorted(found["members"]) == ["1", "2", "3"]

    peers = dict(enumerate(free_addrs(3), start=1))
    report = rebuild(path, tmp_path / "restored", peers)
    (restored,) = (tmp_path / "restored" / "node-2" / "snapshots").iterdir()
    assert check(restored)["sessions"] == found["sessions"]
    assert len(report["directories"]) == 3 and not (tmp_path / "restored.part").exists()
    # A majority is enough, and the third one catches up.
    async with reopened(tmp_path / "restored", peers, [1, 3]) as first:
        await first[1].propose(pair("new", 1))
        status = first[1].status
        assert (status.voters, status.last_index > found["index"]) == ((1, 2, 3), True)
        async with reopened(tmp_path / "restored", peers, [2]) as second:
            expected = {**{f"k{number}": number for number in range(20)}, "new": 1}
            for node in (*first.values(), *second.values()):
                assert await node.read(Pairs.contents) == expected


async def test_a_member_a_client_and_a_script_write_backups_of_a_class(tmp_path: Path) -> None:
    async with one_node(tmp_path / "logs", Colours()) as raft:
        await raft.call(Colours.choose, "red")
        await raft.backup(tmp_path / "member")

        def script() -> None:
            with connect_blocking(raft.addr) as client:
                client.backup(tmp_path / "script")

        await asyncio.to_thread(script)
        done = await asyncio.to_thread(raftify_cli, tmp_path, "snapshot", "save", raft.addr, "cli")
        assert answer(done)["path"] == "cli"
        addr = raft.addr
    for name in ("member", "script", "cli"):
        found = answer(raftify_cli(tmp_path, "snapshot", "inspect", name))
        assert (found["whole"], found["class"]) == (True, {"name": "Colours", "version": 1})
    shown = raftify_cli(tmp_path, "snapshot", "inspect", "cli", "-o", "table")
    assert shown.returncode == 0 and "Colours, version 1" in shown.stdout and addr in shown.stdout
    (restored,) = free_addrs(1)
    answer(raftify_cli(tmp_path, "snapshot", "restore", "cli", "--peers", f"1={restored}"))
    async with reopened(tmp_path / "restored", {1: restored}, store=Colours) as nodes:
        await nodes[1].wait_for(leader=True, timeout=TIMEOUT)
        assert await nodes[1].call(Colours.choose, "red") == 2


@pytest.mark.deep
async def test_damage_and_files_of_another_kind_are_told_apart(tmp_path: Path) -> None:
    async with one_node(tmp_path / "logs", Pairs()) as raft:
        await raft.propose(pair("a", "b" * 1000))
        await raft.backup(tmp_path / "whole")
    whole = (tmp_path / "whole").read_bytes()
    flipped = bytearray(whole)
    flipped[len(whole) // 2] ^= 4
    cases = {
        "flipped": (bytes(flipped), ExitCode.CORRUPT, "chunk 0"),
        "cut": (whole[:-9], ExitCode.CORRUPT, "truncated"),
        "short": (whole[:20], ExitCode.CORRUPT, "truncated"),
        "picture": (b"\xff\xd8\xff\xe0 a picture", ExitCode.FAILURE, "not a backup"),
        "empty": (b"", ExitCode.FAILURE, "not a backup"),
    }
    for name, (content, code, part) in cases.items():
        (tmp_path / name).write_bytes(content)
        done = raftify_cli(tmp_path, "snapshot", "inspect", name)
        assert done.returncode == code and part in done.stderr, (name, done.stderr)
        assert "join again" not in done.stderr
        checked = raftify_cli(tmp_path, "check", name)
        assert (checked.returncode, checked.stderr) == (done.returncode, done.stderr), name
        done = raftify_cli(tmp_path, "snapshot", "restore", name, "--peers", "1=a:1")
        assert done.returncode == code and part in done.stderr, (name, done.stderr)
        assert not [item for item in tmp_path.iterdir() if item.name.startswith("restored")], name
    assert "raftify_cli check" in raftify_cli(tmp_path, "snapshot", "inspect", "logs").stderr
    said = raftify_cli(tmp_path, "check", "whole", "-o", "table")
    assert (said.returncode, "whole is intact: a backup with everything up to index" in said.stdout) == (0, True)


# ---- a new cluster ---------------------------------------------------------------------------------------------------------------------------


async def test_s23_directories_that_were_not_made_together_never_serve_together(tmp_path: Path) -> None:
    async with one_node(tmp_path / "logs", Pairs()) as raft:
        await raft.propose(pair("from", "the backup"))
        await raft.backup(tmp_path / "kv.snapshot")
    peers = dict(enumerate(free_addrs(3), start=1))
    for name in ("one", "other"):
        rebuild(tmp_path / "kv.snapshot", tmp_path / name, peers)
    async with reopened(tmp_path / "one", peers, [1]) as one, reopened(tmp_path / "other", peers, [2]) as other:
        await until(lambda: one[1].status.peers[2].refused and other[2].status.peers[1].refused)
        assert "cluster" in str(one[1].status.peers[2].refused)
        assert (one[1].status.leader_id, other[2].status.leader_id) == (None, None)
        async with reopened(tmp_path / "one", peers, [3]) as third:
            assert await third[3].read(Pairs.contents) == {"from": "the backup"}
            assert other[2].status.leader_id is None


async def test_directories_are_made_on_each_machine_with_the_token_of_the_first(tmp_path: Path) -> None:
    async with one_node(tmp_path / "logs", Pairs()) as raft:
        await raft.propose(pair("a", 1))
        await raft.backup(tmp_path / "kv.snapshot")
        await raft.propose(pair("a", 2))
        await raft.backup(tmp_path / "newer.snapshot")
    peers = dict(enumerate(free_addrs(3), start=1))
    named = ",".join(f"{node_id}={addr}" for node_id, addr in peers.items())
    first = raftify_cli(
        tmp_path, "snapshot", "restore", "kv.snapshot", "--id", "1", "--peers", named, "--into", "all", "-o", "table"
    )
    assert (first.returncode, first.stderr) == (0, "")
    commands = [line.split()[1:] for line in first.stdout.splitlines() if line.startswith("  raftify_cli")]
    assert len(commands) == 2
    for node_id, words in zip((2, 3), commands, strict=True):
        answer(raftify_cli(tmp_path, *words, "--into", f"machine-{node_id}"))
        (tmp_path / f"machine-{node_id}" / f"node-{node_id}").rename(tmp_path / "all" / f"node-{node_id}")
    async with reopened(tmp_path / "all", peers) as nodes:
        for node in nodes.values():
            assert await node.read(Pairs.contents) == {"a": 1}
    # The same token with another file, or with other members, makes another cluster.
    token = commands[0][-1]
    numbers = {
        rebuild(tmp_path / file, tmp_path / f"{file}-{len(members)}", members, token=token)["incarnation"]
        for file in ("kv.snapshot", "newer.snapshot")
        for members in (peers, {1: peers[1]})
    }
    assert len(numbers) == 4
    with pytest.raises(InvalidConfig, match="token"):
        rebuild(tmp_path / "kv.snapshot", tmp_path / "none", peers, token="monday")


async def test_a_member_of_a_restored_cluster_with_an_empty_directory_is_refused(tmp_path: Path) -> None:
    async with one_node(tmp_path / "logs", Pairs()) as raft:
        await raft.propose(pair("a", 1))
        await raft.backup(tmp_path / "kv.snapshot")
    peers = dict(enumerate(free_addrs(3), start=1))
    rebuild(tmp_path / "kv.snapshot", tmp_path / "restored", peers)
    async with reopened(tmp_path / "restored", peers, [1]) as restored:
        # Two of them are a majority, and yet found no cluster of their own.
        async with reopened(tmp_path / "empty", peers, [2, 3]) as empty:
            await until(lambda: all(node.is_finished() for node in empty.values()))
            for node in empty.values():
                with pytest.raises(WrongDirectory, match="different directory"):
                    await node.wait()
        assert restored[1].status.leader_id is None


@pytest.mark.parametrize("log_engine", ["segment", "lmdb"])
async def test_a_restored_directory_that_was_copied_over_an_old_one_is_rejected(
    tmp_path: Path, log_engine: str
) -> None:
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (tmp_path / "logs").rglob("*") if path.is_file()}

    async with one_node(tmp_path / "logs", Pairs(), log_engine=log_engine) as old:
        await old.backup(tmp_path / "backup")
        for _ in range(4):  # more segments than the copy overwrites
            await old.propose(pair("large", "x" * (1 << 20)))
    peers = {1: old.addr}
    rebuild(tmp_path / "backup", tmp_path / "restored", peers)
    shutil.copytree(tmp_path / "restored", tmp_path / "logs", dirs_exist_ok=True)
    mixed = files()
    with pytest.raises(WrongDirectory, match=r"two different logs.*Move the node's whole directory away"):
        await Raft.build(1, old.addr, Pairs(), quick_config(tmp_path / "logs"), peers).run()
    with pytest.raises(WrongDirectory, match="two different logs"):
        check(tmp_path / "logs" / "node-1")
    assert files() == mixed


# ---- a directory -----------------------------------------------------------------------------------------------------------------------------


async def test_a_directory_is_checked_while_its_node_writes(tmp_path: Path, log_engine: str) -> None:
    settings = {"log_engine": log_engine, "snapshot_entries": 50, "trailing_entries": 10}
    async with one_node(tmp_path, Pairs(), **settings) as raft:

        async def write() -> None:
            for number in range(1000):
                await raft.propose(pair(f"k{number}", "v" * 500))

        writing = asyncio.create_task(write())
        checks = 0
        while not writing.done():
            done = await asyncio.to_thread(raftify_cli, tmp_path, "check", "node-1")
            assert answer(done)["whole"], done.stdout
            checks += 1
        await writing
        assert checks
        last = raft.status.last_index
    found = answer(raftify_cli(tmp_path, "check", "node-1"))
    assert (found["index"], found["node_id"], found["problems"]) == (last, 1, [])
    shown = raftify_cli(tmp_path, "check", "node-1", "-o", "table")
    assert shown.returncode == 0 and f"is intact: node 1, the log ends at index {last}" in shown.stdout


# ---- a lost majority -------------------------------------------------------------------------------------------------------------------------


async def test_s23_members_that_were_lost_end_when_they_come_back(tmp_path: Path) -> None:
    old, peers = tmp_path / "old", dict(enumerate(free_addrs(3), start=1))
    async with reopened(old, peers) as nodes:
        for node in nodes.values():
            await node.propose(pair(f"by {node.node_id}", "it"))
        applied = max(node.status.applied_index for node in nodes.values())
        await nodes[1].wait_for(applied=applied, timeout=TIMEOUT)
        expected = await nodes[1].read(Pairs.contents)
        with pytest.raises(StorageError, match="in use"):
            rebuild(old / "node-1", tmp_path / "new", {1: peers[1]})
    rebuild(old / "node-1", tmp_path / "new", {1: peers[1]})
    async with reopened(tmp_path / "new", {1: peers[1]}) as new:
        await new[1].propose(pair("after", "the loss"))
        # Together they are a majority of the old cluster.
        async with reopened(old, peers, [2, 3]) as lost:
            await until(lambda: all(node.status.role is Role.REMOVED for node in lost.values()))
        assert await new[1].read(Pairs.contents) == {**expected, "after": "the loss"}
        assert new[1].status.voters == (1,)
        ticket = await Raft.request_id(free_addrs(1)[0], peers[1])
        assert ticket.reserved_id > 1000, "the lost members may have given out lower ones"


async def test_recover_refuses_sources_that_could_lose_data(tmp_path: Path) -> None:
    for name in ("one", "other"):
        async with reopened(tmp_path / name, {1: free_addrs(1)[0]}) as nodes:
            await nodes[1].propose(pair("a", 1))
            await nodes[1].snapshot()
            await nodes[1].backup(tmp_path / f"{name}.backup")
    for sources, said in (
        (["one/node-1", "one.backup"], "this is a backup"),
        (["one/node-1", "--skip", "2"], "has been applied"),
        (["one/node-1", "other/node-1"], "different clusters"),
    ):
        assert said in failure(raftify_cli(tmp_path, "recover", *sources, "--peers", "1=a:1", "--yes"), ExitCode.USAGE)
        assert not (tmp_path / "recovered").exists()


async def test_the_newest_log_of_several_is_used_with_every_entry(tmp_path: Path) -> None:
    old, peers = tmp_path / "old", dict(enumerate(free_addrs(3), start=1))
    async with reopened(old, peers) as nodes:
        for node in nodes.values():  # so all of them have joined
            await node.propose(pair("a", 1))
    async with reopened(old, peers, [2, 3]) as nodes:
        await nodes[2].propose(pair("b", 2))
    shutil.rmtree(old / "node-3")
    (addr,) = free_addrs(1)
    command = ("recover", "old/node-1", "old/node-2", "--peers", f"5={addr}")
    asked = raftify_cli(tmp_path, *command)
    assert (asked.returncode, asked.stdout) == (ExitCode.USAGE, "")
    assert "* old/node-2: node 2" in asked.stderr and "lost" in asked.stderr and "--yes" in asked.stderr
    assert not (tmp_path / "recovered").exists()
    report = answer(raftify_cli(tmp_path, *command, "--yes"))
    assert (report["from"], report["directories"]) == ("old/node-2", ["recovered/node-5"])
    assert "; last written 20" in raftify_cli(tmp_path, "check", "recovered/node-5", "-o", "table").stdout
    async with reopened(tmp_path / "recovered", {5: addr}) as recovered:
        await recovered[5].wait_for(leader=True, timeout=TIMEOUT)
        assert await recovered[5].read(Pairs.contents) == {"a": 1, "b": 2}


class Reading(Pairs):
    """A store with a command that reads a file, which is on no node."""

    def apply(self, entry: bytes) -> bytes:
        key, value = json.loads(entry)
        if key == "file":
            Path(value).read_bytes()
        return super().apply(entry)


async def test_a_command_at_which_every_node_stops_can_be_left_out(tmp_path: Path) -> None:
    old, peers = tmp_path / "old", dict(enumerate(free_addrs(3), start=1))
    async with reopened(old, peers, store=Reading) as nodes:
        for node in nodes.values():
            await node.propose(pair("a", 1))
        commands = [pair("file", str(tmp_path / "nowhere")), pair("b", 2)]
        assert all(isinstance(end, RaftError) for end in await nodes[1].propose_many(commands, return_exceptions=True))
        # The last one may never hear that the command is committed: nobody is left to say it.
        with pytest.raises(MachineFailed, match=r"apply failed at index \d+: FileNotFoundError") as caught:
            await nodes[1].wait()
    index = caught.value.index
    assert index is not None
    directories = [f"old/node-{number}" for number in peers]
    command = ["recover", *directories, "--peers", ",".join(f"{number}={addr}" for number, addr in peers.items())]
    refused = raftify_cli(tmp_path, *command, "--skip", str(index + 9))
    assert refused.returncode == ExitCode.USAGE and f"no command at index {index + 9}" in refused.stderr
    with pytest.raises(InvalidConfig, match="no command at index 2"):  # there the cluster was founded
        rebuild(old / "node-1", tmp_path / "wrong", peers, skip=2)
    asked = raftify_cli(tmp_path, *command, "--skip", str(index))
    assert "nowhere" in asked.stderr and "will be skipped permanently" in asked.stderr and "--yes" in asked.stderr
    answer(raftify_cli(tmp_path, *command, "--skip", str(index), "--yes"))
    async with reopened(tmp_path / "recovered", peers, store=Reading) as nodes:
        for node in nodes.values():
            assert await node.read(Reading.contents) == {"a": 1, "b": 2}
            await node.snapshot()
    async with reopened(tmp_path / "recovered", peers, store=Reading) as nodes:
        assert await nodes[2].read(Reading.contents) == {"a": 1, "b": 2}
        # One that was away has the command still, and is told that it belongs to this cluster no more.
        await nodes[3].close()
        async with reopened(old, peers, [3], store=Pairs) as away:
            await until(lambda: away[3].status.role is Role.REMOVED)
    with pytest.raises(InvalidConfig, match=f"the command at index {index} was applied"):
        rebuild(tmp_path / "recovered" / "node-1", tmp_path / "wrong", peers, skip=index)


@pytest.mark.parametrize("end", directories.ENDS)
@pytest.mark.parametrize("node_id", [1, 3])
async def test_directories_of_an_earlier_release_are_checked_and_recovered(
    tmp_path: Path, end: str, node_id: int
) -> None:
    archive = min(directories.RECORDED.glob("*.tar.xz"), key=lambda path: path.name != "6caa62d.tar.xz")
    old = directories.unpack(archive, end, tmp_path)
    state = json.loads((old / "expected.json").read_text(encoding="utf-8"))
    found = check(old / f"node-{node_id}")
    assert (found["whole"], found["node_id"], found["voters"]) == (True, node_id, [1, 2, 3]), found
    peers = dict(enumerate(free_addrs(2), start=1))
    rebuild(old / f"node-{node_id}", tmp_path / "new", peers)
    async with reopened(tmp_path / "new", peers, store=directories.Numbered) as nodes:
        for node in nodes.values():
            assert await node.read(directories.Numbered.state) == state
