"""The status, `raftify_cli status` and the metrics show each share of the plan and its use."""

import asyncio
import re

import pytest

from raftify_ffi import kit
from raftify_ffi._capacity.plan import DiskPlan, MemoryPlan
from raftify_ffi._model.quota import format_size
from support.polling import until
from support.running.cli_runner import raftify_cli

MIB = 1 << 20


@pytest.mark.parametrize("holds_sql", [False, True], ids=["kit", "SQL"])
async def test_every_share_is_shown_with_its_use(raft_cluster, tmp_path, monkeypatch, holds_sql):
    monkeypatch.setattr("raftify_ffi._capacity.plan.node_memory", lambda members: 512 * MIB)
    plan = MemoryPlan(512 * MIB, holds_sql)
    cluster = await raft_cluster(
        (lambda: kit.SqliteStore(tmp_path / "data.db")) if holds_sql else kit.SharedState, nodes=1
    )
    raft = cluster.leader.raft
    if holds_sql:
        await kit.SqliteStore.on(raft).execute("CREATE TABLE t AS SELECT randomblob(2000000)")
    else:
        await raft.set_state_quota(plan.state_quota)
        async with kit.on(raft) as shared:
            await shared.dict("d").set("k", bytes(2_000_000))

    def shares():
        return {share.name: share for share in raft.status.shares}

    grown = "wal" if holds_sql else "state"
    await until(lambda: grown in shares() and shares()[grown].used > 2_000_000)
    memory = {name: share.limit for name, share in shares().items() if share.resource == "memory" and not share.within}
    assert memory == {**plan.shares(), "total": plan.total}
    assert {name for name, share in shares().items() if share.used is None} == (
        {"sql_applying"} if holds_sql else set()
    )
    assert holds_sql or shares()["histories"].used > 2_000_000
    disk = {name for name, share in shares().items() if share.resource == "disk"}
    assert disk == ({*DiskPlan(1).shares(), "temporary_files"} if holds_sql else {"log", "snapshots", "reserve"})

    printed, metrics = (
        (await asyncio.to_thread(raftify_cli, tmp_path, "status", "--shares", raft.addr, "--output", "table")).stdout,
        raft.metrics(),
    )
    for name, share in shares().items():
        labels = f'{{node_id="1",resource="{share.resource}",share="{name}"}}'
        assert f"raftify_share_limit_bytes{labels} " in metrics
        assert (f"raftify_share_used_bytes{labels} " in metrics) == (share.used is not None)
        limit = re.escape(format_size(share.limit)) if share.resource == "memory" else r"\d"
        assert re.search(rf"{share.resource} +{name} .+ / {limit}", printed)


async def test_embedded_members_on_one_host_divide_its_memory_and_disk(raft_cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("raftify_ffi._capacity.plan.node_memory", lambda members: 1536 * MIB // members)
    monkeypatch.setattr("raftify_ffi._capacity.plan.disk_size", lambda path: 960 * MIB)
    paths = (tmp_path / f"{number}.db" for number in range(3))
    raft = (await raft_cluster(lambda: kit.SqliteStore(next(paths)), disk_reserve=5 * MIB)).leader.raft
    limits = await until(lambda: {one.name: one.limit for one in raft.status.shares}, lambda found: "wal" in found)
    assert [limits[name] // MIB for name in ("total", "database", "wal", "reserve")] == [512, 64, 20, 5]
    raft = (await raft_cluster(kit.SharedState)).leader.raft
    assert (await until(lambda: raft.status.quota)).limit == MemoryPlan(512 * MIB).state_quota
