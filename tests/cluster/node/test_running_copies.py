"""Copies of a cluster's directories leave the original alone, and members that have really moved keep working."""

import shutil
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import CorruptData, Raft, RaftConfig, RaftError, RaftServiceClient
from support.harness import free_addrs, quick_config, wait_settled
from support.polling import TIMEOUT, until
from support.running.directories import copy_running
from support.state_machines.stores import KeyValue

Node = Raft[KeyValue]
#: A node with these settings waits a day before it campaigns.
NO_ELECTIONS = RaftConfig(election_tick=864_000)


def new_addrs(*ids: int) -> dict[int, str]:
    return dict(zip(ids, free_addrs(len(ids)), strict=True))


class Site:
    """A cluster in the directory `live`, and the nodes that a test starts beside it."""

    def __init__(self, root: Path, stack: AsyncExitStack) -> None:
        self.root = root
        self._stack = stack
        self.addrs: dict[int, str] = {}
        self.live: dict[int, Node] = {}

    async def bootstrap(self, size: int) -> None:
        self.addrs = new_addrs(*range(1, size + 1))
        self.live = await self.start_all("live", self.addrs)
        await self.live[1].propose(b"owner=production")
        await wait_settled(list(self.live.values()))

    def copy(self) -> None:
        copy_running(self.root / "live", self.root / "copy", "lock")

    async def start(
        self, folder: str, node_id: int, addr: str, peers: Mapping[int, str] | None, **settings: Any
    ) -> Node:
        config = quick_config(self.root / folder, shutdown_snapshot_timeout=0, **settings)
        raft = Raft.build(node_id, addr, KeyValue(), config, None if peers is None else dict(peers))
        self._stack.push_async_callback(_close, raft)
        return await raft.__aenter__()

    async def start_all(self, folder: str, peers: Mapping[int, str], *ids: int) -> dict[int, Node]:
        return {one: await self.start(folder, one, peers[one], peers) for one in ids or peers}

    async def refused_copy(self, node_id: int, addr: str, peers: Mapping[int, str] | None, **settings: Any) -> str:
        """Starts a copy, and returns the error with which it stops."""
        with pytest.raises(CorruptData, match="raftify_cli snapshot restore") as stopped:
            raft = await self.start("copy", node_id, addr, peers, **settings)
            try:
                await raft.wait()
            finally:
                await _close(raft)
        return str(stopped.value)

    async def wait_until_recorded(self, member: int, addr: str) -> None:
        self.addrs[member] = addr
        others = [raft for one, raft in self.live.items() if one != member]
        await until(lambda: all(raft.status.peers[member].addr == addr for raft in others))

    async def check_original(self) -> None:
        await wait_settled(list(self.live.values()))
        for raft in self.live.values():
            assert await raft.propose(b"owner=production") == b"production"
            assert all(peer.addr == self.addrs[one] for one, peer in raft.status.peers.items())


def records_addresses(nodes: Mapping[int, Node], addrs: Mapping[int, str]) -> bool:
    return all(peer.addr == addrs[one] for raft in nodes.values() for one, peer in raft.status.peers.items())


async def _close(raft: Node) -> None:
    with suppress(RaftError):
        await raft.close()


@asynccontextmanager
async def running_site(root: Path, size: int = 3) -> AsyncIterator[Site]:
    async with AsyncExitStack() as stack:
        site = Site(root, stack)
        await site.bootstrap(size)
        yield site


@pytest.mark.parametrize(
    "peers", ["original", *(pytest.param(one, marks=pytest.mark.deep) for one in ("none", "mixed"))]
)
async def test_a_copy_of_a_running_member_stops_and_stays_stopped(tmp_path: Path, peers: str) -> None:
    async with running_site(tmp_path) as site:
        site.copy()
        new = new_addrs(1, 2, 3)
        given = {"none": None, "original": {**site.addrs, 2: new[2]}, "mixed": {**new, 3: site.addrs[3]}}[peers]
        assert site.addrs[2] in await site.refused_copy(2, new[2], given)
        await site.check_original()

        await site.live[2].close()
        await site.refused_copy(2, new[2], given)

        # The error's way to move the node.
        shutil.rmtree(site.root / "copy")
        shutil.copytree(site.root / "live" / "node-2", site.root / "copy" / "node-2")
        site.live[2] = await site.start("copy", 2, new[2], given)
        if given is None:
            await site.live[1].members.update_address(2, new[2])
        await site.wait_until_recorded(2, new[2])
        await site.check_original()


async def test_a_cloned_machine_that_announces_the_address_of_its_original_stops(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        await site.live[1].members.demote(3)
        await site.check_original()
        site.copy()
        for node_id, listen_addr in new_addrs(1, 2, 3).items():
            await site.refused_copy(node_id, site.addrs[node_id], site.addrs, listen_addr=listen_addr)
        await site.check_original()


@pytest.mark.deep
async def test_a_copy_of_a_majority_runs_by_itself_through_restarts_and_growth(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        site.copy()
        new = new_addrs(1, 2)
        copies = await site.start_all("copy", new)
        assert await copies[1].propose(b"owner=staging") == b"production"
        await site.check_original()

        # Node 3 is still recorded at its original's address, and no running original can expose the copies.
        for raft in (*copies.values(), site.live[1], site.live[2]):
            await raft.close()
        copies = await site.start_all("copy", new)
        (addr,) = free_addrs(1)
        copies[4] = await site.start("copy", 4, addr, None)
        await copies[1].wait_for(leader=True)
        await copies[1].members.add(4, addr, learner=True)
        for raft in copies.values():
            assert await raft.read(lambda store: store.data) == {"owner": "staging"}
            assert raft.status.peers[3].addr == ""

        site.live |= await site.start_all("live", site.addrs, 1, 2)
        await site.check_original()


async def test_a_client_of_a_copy_without_a_majority_never_reaches_the_original(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        site.copy()
        new = new_addrs(1, 2)
        copy = await site.start("copy", 1, new[1], new)
        async with RaftServiceClient.connect(copy.addr) as client:
            status = await client.status(timeout=TIMEOUT)
            assert {one: peer.addr for one, peer in status.peers.items()} == {2: new[2], 3: ""}
            with pytest.raises(RaftError):
                await client.propose(b"owner=staging", timeout=2)
            # A client that has lost its node tries every address that it has learned.
            await copy.close()
            with pytest.raises(RaftError):
                await client.propose(b"owner=staging", timeout=1)
        await site.check_original()


async def test_a_copy_of_a_single_node_runs_by_itself(tmp_path: Path) -> None:
    async with running_site(tmp_path, 1) as site:
        site.copy()
        copies = await site.start_all("copy", new_addrs(1))
        assert await copies[1].propose(b"owner=staging") == b"production"
        await site.check_original()


@pytest.mark.deep
async def test_a_copy_of_a_stopped_cluster_and_its_original_start_in_any_order(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        for raft in site.live.values():
            await raft.close()
        site.copy()
        site.live = await site.start_all("live", site.addrs, 3)
        copies = await site.start_all("copy", new_addrs(1, 2, 3))
        assert await copies[1].propose(b"owner=staging") == b"production"
        site.live |= await site.start_all("live", site.addrs, 1, 2)
        await site.check_original()


async def test_a_copied_cluster_that_has_moved_again_does_not_stop_an_original_that_dials_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with running_site(tmp_path) as site:
        for raft in site.live.values():
            await raft.close()
        site.copy()
        copies: dict[int, Node] = {}
        for new in (new_addrs(1, 2, 3), new_addrs(1, 2, 3)):
            for raft in copies.values():
                await raft.close()
            copies = await site.start_all("copy", new)
            await until(partial(records_addresses, copies, new))
            await copies[1].propose(b"owner=staging")
            await wait_settled(list(copies.values()))

        original = await site.start("live", 3, site.addrs[3], {**new, 3: site.addrs[3]})
        await until(lambda: original.is_finished() or f"takes the process at {new[3]} for node 3" in caplog.text)
        await original.close()

        site.live = await site.start_all("live", site.addrs)
        await site.check_original()


async def test_a_member_keeps_working_through_quick_restarts_moves_and_renames(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        member = next(one for one, raft in site.live.items() if raft.status.leader_id != one)
        first, second, third, public, stale = free_addrs(5)
        other = min(site.addrs.keys() - {member})
        renamed = {one: addr.replace("127.0.0.1", "localhost") for one, addr in site.addrs.items()}
        public = public.replace("127.0.0.1", "localhost")
        starts: list[tuple[str, dict[int, str] | None, dict[str, Any]]] = [
            (site.addrs[member], site.addrs, {}),
            (renamed[member], renamed, {}),
            (first, None, {}),
            (second, {**site.addrs, member: second, other: stale}, {}),
            (third, {other: renamed[other]}, {}),
            (public, None, {"listen_addr": public.replace("localhost", "0.0.0.0"), "insecure": True}),
        ]
        for addr, peers, settings in starts:
            await site.live[member].close()
            site.live[member] = await site.start("live", member, addr, peers, **settings)
            if peers is None:
                await site.live[member].members.update_address(member, addr)
            await site.wait_until_recorded(member, addr)
            assert await site.live[member].propose(b"owner=production") == b"production"
        await site.check_original()


async def test_members_move_one_by_one_without_updating_their_peers(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        initial = dict(site.addrs)
        for member in (1, 2, 3, 1):
            (addr,) = free_addrs(1)
            await site.live[member].close()
            site.live[member] = await site.start("live", member, addr, {**initial, member: addr})
            await site.wait_until_recorded(member, addr)
            await site.check_original()


@pytest.mark.deep
async def test_a_moved_member_whose_peers_are_all_wrong_works_once_its_address_is_updated(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        await site.live[3].close()
        stale = new_addrs(1, 2, 3)
        site.live |= await site.start_all("live", stale, 3)
        await site.live[1].propose(b"owner=production")
        await site.live[1].members.update_address(3, stale[3])
        site.addrs[3] = stale[3]
        await site.check_original()


async def move_node_3_while_node_2_is_down(site: Site) -> dict[int, str]:
    """Returns the addresses from before the move. Node 3's old directory stays in `copy`."""
    before = dict(site.addrs)
    await site.live.pop(2).close()
    await site.live[3].close()
    site.copy()
    (addr,) = free_addrs(1)
    site.live[3] = await site.start("live", 3, addr, {**before, 3: addr})
    await site.wait_until_recorded(3, addr)
    await site.live[3].propose(b"moved=yes")
    return before


async def test_the_old_directory_of_a_moved_node_stops_and_stays_stopped(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        before = await move_node_3_while_node_2_is_down(site)
        for _ in range(2):
            error = await site.refused_copy(3, before[3], before)
            assert f"while it is running at {site.addrs[3]}" in error

        site.live |= await site.start_all("live", before, 2)
        await site.wait_until_recorded(3, site.addrs[3])
        await site.check_original()
        assert await site.live[2].read(lambda store: store.data["moved"]) == "yes"


async def test_a_member_that_missed_a_move_stops_the_old_directory(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        before = await move_node_3_while_node_2_is_down(site)
        # The old directory can then reach no node that knows of the move.
        await site.live.pop(1).close()
        old = await site.start("copy", 3, before[3], before, raft_config=NO_ELECTIONS)
        site.live[2] = await site.start("live", 2, before[2], site.addrs, raft_config=NO_ELECTIONS)

        with pytest.raises(CorruptData, match="older copy of its directory"):
            await old.wait()
        assert await site.live[2].read(lambda store: store.data["moved"]) == "yes"
