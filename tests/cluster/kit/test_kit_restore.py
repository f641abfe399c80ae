"""Change feeds that resume on a cluster which was restored, recovered or created again."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftTimeout, Refused, Replicated, command, kit
from raftify_ffi._ffi.offline import rebuild
from support.archive.archiving import archiving
from support.archive.restored_nodes import restored_node
from support.harness import QUICK_ELECTIONS, free_addrs, nodes_at, quick_config, url_of
from support.polling import TIMEOUT


@asynccontextmanager
async def prices_in(directory: Path, addr: str) -> AsyncIterator[tuple[Raft[kit.SharedState], kit.Dict]]:
    nodes = nodes_at(directory, {1: addr}, lambda _: kit.SharedState(), raft_config=QUICK_ELECTIONS)
    async with nodes as (node,), kit.connect(addr) as shared:
        yield node, shared.within(TIMEOUT).dict("prices")


async def assert_undone(prices: kit.Dict, versions: list[int]) -> None:
    for version in versions:
        for prefix in ("", "t"):
            with pytest.raises(kit.BeginAgain, match=f"restored to a state before version {version},"):
                await asyncio.wait_for(anext(prices.changes(since=version, prefix=prefix)), TIMEOUT)


async def next_key(prices: kit.Dict, since: int) -> str:
    return (await anext(prices.changes(since=since))).key


@pytest.mark.parametrize("source", ["backup", "directory"])
async def test_a_feed_resumes_only_from_a_version_that_was_kept(tmp_path: Path, source: str) -> None:
    (addr,) = free_addrs(1)
    async with prices_in(tmp_path / "old", addr) as (node, prices):
        first = await prices.set("tea", 3)
        # This write takes versions far ahead of the log index.
        kept = await prices.update({f"cake {number}": 4 for number in range(100)})
        await node.backup(tmp_path / "backup")
    shutil.copytree(tmp_path / "old" / "node-1", tmp_path / "directory")
    async with prices_in(tmp_path / "old", addr) as (_, prices):
        undone = [await prices.set("tea", 300), (await prices.contents("t")).version]

    rebuild(tmp_path / source, tmp_path / "new", {1: addr})
    async with prices_in(tmp_path / "new", addr) as (_, prices):
        await assert_undone(prices, undone)
        reloaded = [(await prices.contents(prefix)).version for prefix in ("", "t")]
        await prices.set("milk", 1)
        await prices.update({f"bun {number}": 2 for number in range(500)})
        await assert_undone(prices, undone)

    async with prices_in(tmp_path / "new", addr) as (_, prices):
        await assert_undone(prices, undone)
        assert await next_key(prices, first) == "cake 0"
        assert [await next_key(prices, version) for version in (kept, *reloaded)] == ["milk"] * 3
        with pytest.raises(Refused, match="has version"):
            await prices.set("tea", 301, if_version=undone[0])


async def test_each_restore_undoes_only_the_versions_after_its_backup(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    kept, undone = [], []
    for number in range(3):
        async with prices_in(tmp_path / str(number), addr) as (node, prices):
            kept.append(await prices.set(f"kept {number}", 1))
            await assert_undone(prices, undone)
            assert [await next_key(prices, one) for one in kept[:-1]] == [f"kept {n + 1}" for n in range(number)]
            await node.backup(tmp_path / f"{number}.backup")
            undone.append(await prices.set("tea", number))
        rebuild(tmp_path / f"{number}.backup", tmp_path / str(number + 1), {1: addr})

    rebuild(tmp_path / "0.backup", tmp_path / "oldest", {1: addr})
    async with prices_in(tmp_path / "oldest", addr) as (_, prices):
        await assert_undone(prices, undone + kept[1:])


@pytest.mark.deep
async def test_a_restore_from_an_archive_undoes_the_versions_after_its_time(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with prices_in(tmp_path / "old", addr) as (_, prices), archiving([addr], tmp_path / "archive") as archived:
        kept = await prices.set("tea", 3)
        before_mistake = await archived()
        undone = await prices.set("tea", 300)
        await archived()

    restored = restored_node(tmp_path / "archive", tmp_path / "new", kit.SharedState(), "--to", before_mistake)
    async with restored as (node, _):
        prices = kit.on(node).within(TIMEOUT).dict("prices")
        await assert_undone(prices, [undone])
        await prices.set("milk", 1)
        assert await next_key(prices, kept) == "milk"


async def test_a_feed_that_starts_after_a_restore_is_not_interrupted(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with prices_in(tmp_path / "old", addr) as (node, prices):
        await prices.update({f"cake {number}": 4 for number in range(100)})
        await prices.delete("absent")  # takes a version, but is no change
        await node.backup(tmp_path / "backup")

    rebuild(tmp_path / "backup", tmp_path / "new", {1: addr})
    async with prices_in(tmp_path / "new", addr) as (_, prices):
        changes = prices.changes(since=0, prefix="cake 99")
        assert (await anext(changes)).value == 4
        await prices.set("cake 99", 5)
        assert (await anext(changes)).value == 5


async def test_the_feed_of_a_quiet_dict_outlasts_the_history_from_before_a_restore(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with prices_in(tmp_path / "old", addr) as (node, prices):
        await prices.set("tea", 3)
        await kit.on(node).within(TIMEOUT).dict("stock").update({str(number): 0 for number in range(100)})
        await node.backup(tmp_path / "backup")

    rebuild(tmp_path / "backup", tmp_path / "new", {1: addr})
    async with prices_in(tmp_path / "new", addr) as (node, prices):
        changes = prices.changes(since=0)
        assert (await anext(changes)).key == "tea"
        await kit.on(node).within(TIMEOUT).dict("stock").update({str(number): 1 for number in range(10_000)})
        await prices.set("milk", 1)
        assert (await anext(changes)).key == "milk"


async def test_every_member_knows_the_undone_versions_and_a_stale_one_invents_none(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    async with prices_in(tmp_path / "old", peers[1]) as (node, prices):
        await prices.set("tea", 3)
        await node.backup(tmp_path / "backup")
        undone = await prices.set("tea", 300)

    def read_stale(version: int) -> None:
        url = url_of([peers[3]]) + "&level=stale"
        with kit.connect_blocking(url) as shared, shared.dict("prices").changes(since=version) as changes:
            changes.next(timeout=0.3)

    rebuild(tmp_path / "backup", tmp_path / "new", peers)
    async with nodes_at(tmp_path / "new", peers, lambda _: kit.SharedState(), raft_config=QUICK_ELECTIONS) as nodes:
        for node in nodes:
            await assert_undone(kit.on(node).within(TIMEOUT).dict("prices"), [undone])
        await nodes[2].close()
        newest = await kit.on(nodes[0]).within(TIMEOUT).dict("prices").set("milk", 1)

    async with Raft.build(3, peers[3], kit.SharedState(), quick_config(tmp_path / "new")):
        with pytest.raises(RaftTimeout):
            await asyncio.to_thread(read_stale, newest)


async def test_a_feed_does_not_resume_from_a_version_that_its_cluster_has_never_reached(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with prices_in(tmp_path / "old", addr) as (_, prices):
        foreign = await prices.update({f"cake {number}": 4 for number in range(100)})

    async with prices_in(tmp_path / "new", addr) as (_, prices):
        for prefix in ("", "t"):  # the first feed finds an empty cluster
            changes = prices.changes(since=foreign, prefix=prefix)
            for _ in range(2):
                with pytest.raises(kit.BeginAgain, match=f"has never reached version {foreign} "):
                    await asyncio.wait_for(anext(changes), TIMEOUT)
            await prices.set("tea", 3)

        reloaded = await prices.contents()
        await prices.set("milk", 1)
        assert await next_key(prices, reloaded.version) == "milk"


@pytest.mark.parametrize("position", ["write", "write of another dict", "empty write", "log index"])
async def test_a_feed_resumes_from_the_latest_position_of_an_idle_cluster(tmp_path: Path, position: str) -> None:
    (addr,) = free_addrs(1)
    cakes = {f"cake {number}": 4 for number in range(100)}
    async with prices_in(tmp_path, addr) as (node, prices):
        if position == "write of another dict":
            since = await kit.on(node).dict("stock").update(cakes)
        elif position != "log index":
            since = await prices.update(cakes)
        if position == "empty write":
            since = await prices.update({})
        await node.snapshot()

    async with prices_in(tmp_path, addr) as (node, prices):
        await prices.get("milk")
        if position == "log index":
            since = node.status.commit_index
        changes = prices.changes(since=since)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(anext(changes), 0.2)
        await prices.set("milk", 1)
        assert (await anext(changes)).key == "milk"


class Shop(Replicated):
    dicts: kit.Dicts

    def __init__(self) -> None:
        self.dicts = kit.Dicts()

    @command
    def count_changes(self, since: int) -> int:
        return len(self.dicts.changes_since("prices", since).changes)


async def test_the_result_of_a_command_does_not_depend_on_the_restores_that_its_node_knows(tmp_path: Path) -> None:
    peers = {1: free_addrs(1)[0]}
    async with nodes_at(tmp_path / "old", peers, lambda _: Shop(), raft_config=QUICK_ELECTIONS) as (node,):
        await node.call(Shop.count_changes, 0)
        await node.backup(tmp_path / "backup")
        undone = await node.at("dicts").call(kit.Dicts.write, "prices", {"tea": b"\x03"}, {}, {})

    rebuild(tmp_path / "backup", tmp_path / "new", peers)
    async with nodes_at(tmp_path / "new", peers, lambda _: Shop(), raft_config=QUICK_ELECTIONS) as (node,):
        assert await node.call(Shop.count_changes, undone) == 0
        with pytest.raises(Refused, match="was restored"):
            await node.at("dicts").call(kit.Dicts.changes_since, "prices", undone)
