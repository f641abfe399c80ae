"""The directories and the backup that release 0.7.0 wrote open with every value intact.

The data includes the releases of its classes, as `release_a.py` and so on:

- In `sliced`, a, b and c are the versions 1 to 3, and d no longer has c's migration.
- Elsewhere, q adds a query to a. The analysis sees neither the edit of h, which is harmless, nor that of x, which is not.
"""

import asyncio
from contextlib import AsyncExitStack

import pytest

from raftify_ffi import Raft, RaftError, RaftServiceClient
from support.compat.released import deployed, load, recorded, restore, unpacked
from support.harness import QUICK_ELECTIONS, nodes_at, quick_config
from support.polling import TIMEOUT, until

COMMIT = "4cbfbb0"
on_recorded_ports = pytest.mark.xdist_group("recorded members")


async def check_stock(client, release, directory):
    assert await client.call(release.App.everything) == load(directory / "expected.json")
    assert await client.call(release.App.fill, 1) == 3000


@on_recorded_ports
async def test_a_log_replays_its_activations_and_its_migration_of_tables(tmp_path, import_releases):
    with recorded(COMMIT, "sliced", range(28541, 28542), tmp_path) as (directory, peers):
        migrating, newest = import_releases(directory, "cd")
        async with deployed(migrating, directory / "logs", peers) as client:
            await check_stock(client, migrating, directory)
            await client.snapshot()
            later = await client.call(migrating.App.everything)

        async with deployed(newest, directory / "logs", peers) as client:
            assert await client.call(newest.App.everything) == later


async def test_a_backup_of_migrated_tables_restores_intact(tmp_path, import_releases):
    directory = unpacked(COMMIT, "sliced", tmp_path)
    peers = await asyncio.to_thread(restore, directory / "stock.snapshot", directory / "restored", [1])
    (newest,) = import_releases(directory, "d")

    async with deployed(newest, directory / "restored", peers) as client:
        await check_stock(client, newest, directory)


@on_recorded_ports
async def test_members_that_have_joined_resume_without_their_seed(tmp_path, import_releases):
    """Node 4 has replaced node 3 at the third address, and the directories of both are there."""
    with recorded(COMMIT, "joined", range(28544, 28547), tmp_path) as (directory, addrs):
        (release,) = import_releases(directory, "a")
        config = quick_config(directory / "logs", raft_config=QUICK_ELECTIONS)

        async with AsyncExitStack() as stack:
            rafts = []
            for addr in (addrs[2], addrs[3]):
                rafts.append(await Raft.join_cluster(addr, release.App(), config, seeds=[addrs[1]]))
                stack.push_async_callback(rafts[-1].close)
            await rafts[0].call(release.App.sell, 40)

            assert [raft.node_id for raft in rafts] == [2, 4]
            assert await rafts[1].call(release.App.everything) == [1, 2, 3, 4]
            assert sorted(rafts[1].status.voters) == load(directory / "expected.json")


@on_recorded_ports
@pytest.mark.parametrize("letter", "aqh")
async def test_a_replay_that_matches_the_recorded_hashes_is_accepted(tmp_path, import_releases, letter):
    with recorded(COMMIT, "hashed", range(28543, 28544), tmp_path) as (directory, peers):
        (release,) = import_releases(directory, letter)

        async with deployed(release, directory / "logs", peers, changed_code="refuse") as client:
            await client.call(release.App.sell, 30)
            assert await client.call(release.App.everything) == [1, 2, 3]


@on_recorded_ports
async def test_a_replay_that_differs_is_refused_with_the_same_accept_code(tmp_path, import_releases):
    with recorded(COMMIT, "hashed", range(28543, 28544), tmp_path) as (directory, peers):
        (changed,) = import_releases(directory, "x")
        _, (code,), (edited,) = load(directory / "expected.json")
        logs = directory / "logs"

        config = quick_config(logs, changed_code="refuse")
        with pytest.raises(RaftError, match=f'accept_code="{code}"') as refusal:
            async with Raft.build(1, peers[1], changed.App(), config, peers) as raft:
                await raft.wait(timeout=TIMEOUT)
        assert f"`{edited}` was edited" in str(refusal.value)

        async with deployed(changed, logs, peers, changed_code="refuse", accept_code=code) as client:
            assert await client.call(changed.App.everything) == [1, 4]


@on_recorded_ports
async def test_a_canary_stays_held_back_until_a_rollback_heals_it(tmp_path, import_releases):
    with recorded(COMMIT, "canary", range(28547, 28550), tmp_path) as (directory, peers):
        previous, changed = import_releases(directory, "ax")
        logs = directory / "logs"

        canary = Raft.build(3, peers[3], changed.App(), quick_config(logs, changed_code="refuse"), peers)
        async with canary, RaftServiceClient.connect(peers[3]) as client:
            await until(client.status, lambda status: "sales" in (status.error or ""))

        settings = {"changed_code": "refuse", "raft_config": QUICK_ELECTIONS}
        async with nodes_at(logs, peers, lambda _: previous.App(), **settings) as rafts:
            await until(lambda: list(logs.glob("node-3/backups/*")) and rafts[2].status.error is None)
            await rafts[2].call(previous.App.sell, 40)
            for raft in rafts:
                assert await raft.call(previous.App.everything) == [1, 2, 3, 4]
