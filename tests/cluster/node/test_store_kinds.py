"""A node that is started with the wrong kind of store says so, names the option to change, and harms no data."""

import asyncio
import itertools
import re
import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import CorruptData, MembershipError, Raft, Replicated, WrongDirectory, command, kit
from raftify_ffi.cli import _app
from raftify_ffi.cli._exit import ExitCode
from support.harness import free_addrs, quick_config
from support.plugins.deadlines import growing_timeouts
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue

NAMES = {
    "kit": "the class SharedState",
    "sql": "SqliteStore",
    "class": "the class Counter",
    "bytes": "a byte-level store",
}


class Counter(Replicated):
    value: int

    def __init__(self) -> None:
        self.value = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


def store_of(kind: str, folder: Path, node_id: int) -> Any:
    stores = {
        "kit": kit.SharedState,
        "sql": lambda: kit.SqliteStore(folder / f"{node_id}.db"),
        "class": Counter,
        "bytes": KeyValue,
    }
    return stores[kind]()


def node(kind: str, folder: Path, peers: dict[int, str], node_id: int = 1, **settings: Any) -> Raft[Any]:
    folder.mkdir(exist_ok=True)
    config = quick_config(folder, shutdown_snapshot_timeout=0, **settings)
    return Raft.build(node_id, peers[node_id], store_of(kind, folder, node_id), config, peers)


async def write(kind: str, raft: Raft[Any]) -> int:
    """Writes once more, and returns the number of writes so far."""
    if kind == "class":
        return await raft.call(Counter.add)
    if kind == "kit":
        async with kit.on(raft) as shared:
            return await shared.counter("writes").add(1)
    if kind == "sql":
        db = kit.SqliteStore.on(raft)
        await db.execute("CREATE TABLE IF NOT EXISTS writes (one)")
        await db.execute("INSERT INTO writes VALUES (1)")
        return len(await db.query("SELECT * FROM writes"))
    count = await raft.read(lambda store: len(store.data)) + 1
    await raft.propose(b"%d=1" % count)
    return count


def files_of(folder: Path) -> Iterator[tuple[Path, bytes]]:
    return (
        (path, path.read_bytes()) for path in sorted(folder.rglob("*")) if path.is_file() and ".db" not in path.name
    )


@pytest.mark.parametrize("snapshot", [False, True], ids=["log", "snapshot"])
@pytest.mark.parametrize("owner", NAMES)
async def test_directory_of_another_store_is_rejected_and_left_unchanged(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], owner: str, snapshot: bool
) -> None:
    peers = {1: free_addrs(1)[0]}
    async with node(owner, tmp_path, peers, trailing_entries=0) as raft:
        await write(owner, raft)
        if snapshot:
            await raft.snapshot()
    before = list(files_of(tmp_path))
    for other in NAMES.keys() - {owner}:
        text = f"holds the data of {NAMES[owner]}, but this node's store is {NAMES[other]}; .*log_dir=.*`store`"
        with pytest.raises(WrongDirectory, match=text):
            await node(other, tmp_path, peers).run()
    for mode in {"kit", "sql"} - {owner}:
        words = ["serve", f"--peers=1={peers[1]}", f"--log-dir={tmp_path}", *["--sql"] * (mode == "sql")]
        assert await asyncio.to_thread(_app.execute, words) == ExitCode.USAGE
        said = " ".join(capsys.readouterr().err.split())
        assert "another --log-dir" in said
        assert re.findall("(?:add|omit) --sql", said) == {"sql": ["add --sql"], "kit": ["omit --sql"]}.get(owner, [])
    assert list(files_of(tmp_path)) == before
    async with node(owner, tmp_path, peers) as raft:
        assert await write(owner, raft) == 2


@pytest.mark.parametrize(("owner", "other"), [("sql", "kit"), ("sql", "bytes"), ("bytes", "sql")])
async def test_sql_is_told_apart_before_the_first_write(tmp_path: Path, owner: str, other: str) -> None:
    peers = {1: free_addrs(1)[0]}
    async with node(owner, tmp_path, peers) as raft:
        await raft.wait_for(ready=True)
    with pytest.raises(WrongDirectory, match=f"holds the data of {NAMES[owner]}"):
        await node(other, tmp_path, peers).run()


async def test_damaged_snapshot_is_not_mistaken_for_another_store(tmp_path: Path) -> None:
    peers = {1: free_addrs(1)[0]}
    async with node("class", tmp_path, peers, trailing_entries=0) as raft:
        await write("class", raft)
        await raft.snapshot()
    (path,) = tmp_path.glob("node-1/snapshots/*.snapshot")
    path.write_bytes(path.read_bytes().replace(b"Counter", b"Kounter"))
    with pytest.raises(CorruptData):
        async with node("class", tmp_path, peers) as raft:
            await raft.wait(timeout=TIMEOUT)


@pytest.mark.parametrize(("right", "wrong"), [("sql", "kit"), *itertools.combinations(("bytes", "class", "sql"), 2)])
async def test_member_with_another_store_is_rejected_until_it_has_the_right_one(
    tmp_path: Path, right: str, wrong: str
) -> None:
    peers = dict(enumerate(free_addrs(3), 1))
    async with AsyncExitStack() as stack:
        odd = await stack.enter_async_context(node(wrong, tmp_path, peers, 3))
        first, _ = [await stack.enter_async_context(node(right, tmp_path, peers, one)) for one in (1, 2)]
        assert await write(right, first) == 1
        await until(lambda: odd.status.peers[1].refused)
        text = f"node 1 runs {NAMES[right]}, but node 3 runs {NAMES[wrong]}; .*`store`.*--sql on every node"
        assert re.match(text, odd.status.peers[1].refused)
        await odd.close()
        if right == "sql":
            shutil.rmtree(tmp_path / "node-3")  # either directory will do
        async with node(right, tmp_path, peers, 3) as corrected:
            assert await write(right, corrected) == 2


@pytest.mark.parametrize(("right", "wrong"), [("sql", "kit"), ("kit", "sql"), ("class", "bytes")])
async def test_joining_with_another_store_names_the_option(tmp_path: Path, right: str, wrong: str) -> None:
    seed, addr = free_addrs(2)

    async def join(kind: str) -> Raft[Any]:
        return await Raft.join_cluster(addr, store_of(kind, tmp_path, 2), quick_config(tmp_path), seeds=[seed])

    async with node(right, tmp_path, {1: seed}) as first:
        await write(right, first)
        with pytest.raises(MembershipError, match=f"node 1 runs {NAMES[right]}, but .* runs {NAMES[wrong]}; .*--sql"):
            await join(wrong)
        async with AsyncExitStack() as stack:
            stack.push_async_callback((joined := await join(right)).close)
            assert await write(right, joined) == 2
            assert (joined.status.voters, joined.status.learners) == ((1, joined.node_id), ())


async def test_the_cli_names_the_option_when_a_new_member_has_another_store(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    peers = dict(enumerate(free_addrs(2), 1))
    async with node("sql", tmp_path, {1: peers[1]}) as first:
        await write("sql", first)
        async with node("kit", tmp_path, peers, 2):
            await first.members.add(2, peers[2], learner=True)
            while not first.status.peers[2].refused:
                await asyncio.sleep(0.02)
            for words in (["member", "add", peers[1], "2", peers[2]], ["health", peers[1]]):
                for timeout in growing_timeouts(2.0):
                    assert await asyncio.to_thread(_app.execute, [*words, f"--timeout={timeout}"]) != 0
                    if "use --sql on every node" in " ".join("".join(capsys.readouterr()).split()):
                        break
