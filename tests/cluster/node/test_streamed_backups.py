"""A backup goes from the state machine straight to its client."""

import asyncio
import random
from contextlib import suppress

import pytest

from raftify_ffi import Raft, RaftError, RaftServiceClient, kit
from raftify_ffi._ffi.offline import check, rebuild
from raftify_ffi._util.cancel_scope import cancel_all
from support.archive.workloads import Kit, Sql, draw_write
from support.faults.slow_link import slow_link
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT


@pytest.mark.parametrize("kind", [Sql, Kit])
async def test_a_backup_stores_and_compacts_nothing(raft_cluster, tmp_path, kind):
    cluster = await raft_cluster(lambda: kind().store(tmp_path, 1), nodes=1, trailing_entries=0)
    await kind().prepare(raft := cluster[1].raft)
    await kind().write(raft, draw_write(random.Random(0), 1))
    before = raft.status
    backups = await asyncio.gather(*(raft.backup(tmp_path / name) for name in "abc"))
    assert min(backup.index for backup in backups) >= before.applied_index
    assert raft.status.snapshot_index == before.snapshot_index < before.applied_index


@pytest.mark.parametrize("work", ["writes", "snapshot", "stop"])
async def test_a_slow_client_gives_way_and_then_gets_a_stored_snapshot(raft_cluster, tmp_path, work):
    cluster = await raft_cluster(lambda: kit.SqliteStore(tmp_path / "data.db", max_wal_bytes=1 << 20), nodes=1)
    db = kit.SqliteStore.on(raft := cluster[1].raft)
    await db.execute("CREATE TABLE t AS SELECT zeroblob(30000000) AS data", timeout=TIMEOUT)
    async with slow_link(raft.addr) as link, RaftServiceClient.connect(link.addr) as client:
        backup = asyncio.ensure_future(client.backup(tmp_path / "backup"))
        await link.stalled.wait()
        if work == "stop":
            await cluster[1].stop()
            link.resumed.set()
            with pytest.raises(RaftError):
                await backup
            assert not (tmp_path / "backup").exists()
            return
        for _ in range(8 if work == "writes" else 0):
            await db.execute("INSERT INTO t VALUES (zeroblob(1000000))", timeout=TIMEOUT)
        if work == "snapshot":
            await raft.snapshot(timeout=TIMEOUT)
        link.resumed.set()
        assert (await backup).index == raft.status.snapshot_index
    assert check(tmp_path / "backup")["whole"]


@pytest.mark.parametrize("kind", [Sql, Kit])
@pytest.mark.parametrize("seed", range(1))
async def test_every_backup_has_one_state_with_all_earlier_writes(raft_cluster, tmp_path, seed, kind):
    rng, workload, writes, backups = random.Random(seed), kind(), [], []
    cluster = await raft_cluster(
        lambda node_id: workload.store(tmp_path, node_id), max_proposal_size=256 << 10, trailing_entries=0
    )
    await workload.prepare(cluster.leader.raft)

    async def write(client):
        for _ in range(rng.randint(1, 3)):
            await workload.write(client, one := draw_write(rng, len(writes) + 1, rng.choice([20, 20, 30_000])))
            writes.append(one)

    async def back_up(node, path):
        async with RaftServiceClient.connect(cluster.addrs[node.status.node_id]) as client:
            least = len(writes)
            await client.backup(path)
            backups.append((path, least))

    # A write may have to wait for a whole repair.
    url = "raftify://{1}?node={2}&node={3}&timeout={0}".format(TIMEOUT, *cluster.addrs.values())
    async with RaftServiceClient.connect(url) as client:
        for step, fault in enumerate(rng.sample(["none", "snapshot", "cancel", "kill", "repair", "transfer"], 6)):
            await cluster.settle()
            node = rng.choice(cluster.followers if fault == "kill" else cluster.nodes)
            writing, saving = map(asyncio.create_task, (write(client), back_up(node, tmp_path / f"backup-{step}")))
            await asyncio.sleep(rng.random() * 0.03)
            if fault == "snapshot":
                await node.raft.snapshot()
            elif fault == "repair":
                await cluster.leader.raft.repair(rng.randint(1, 3))
            elif fault == "transfer":
                await cluster.leader.raft.transfer_leader()
            elif fault == "kill":
                await node.kill(settle=False)
                await writing
                await cluster.leader.raft.snapshot()
                await node.start()
            await writing
            with suppress(*[RaftError] * (fault == "kill")):
                await (cancel_all([saving]) if fault == "cancel" else saving)
    for node in cluster.nodes:
        assert await workload.state(node.raft) == workload.model(writes)
    for path, least in backups:
        rebuild(path, into := path.with_suffix(".node"), {1: (addr := free_addrs(1)[0])})
        async with Raft.build(1, addr, workload.store(tmp_path, "restored"), quick_config(into)) as raft:
            await raft.wait_for(ready=True, timeout=TIMEOUT)
            state = await workload.state(raft)
        assert state[0] >= least and state == workload.model(writes[: state[0]])
