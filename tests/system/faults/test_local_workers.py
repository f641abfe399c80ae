"""Workers that read the local node's file, and that fork, get signals or run as another user."""

import asyncio
import os
import signal
import sys
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.locations import PROGRAMS
from support.polling import until
from support.running.processes import Process, run_command

pytestmark = pytest.mark.deep

ROWS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000) SELECT randomblob(900) FROM n"
REWRITE = "UPDATE t SET v = randomblob(900)"


class Site:
    """Three nodes in this process. The workers read the file of a follower."""

    def __init__(self, cluster: Any, directory: Path) -> None:
        self.cluster, self.local, self.directory = cluster, cluster.followers[0], directory
        self.db, self.path = SqliteStore.on(cluster.leader.raft), directory / f"{self.local.id}.db"

    def worker(self, scenario: str) -> list[str]:
        url = f"raftify://{self.cluster.addrs[self.cluster.leader.id]}?local={self.cluster.addrs[self.local.id]}"
        return [sys.executable, str(PROGRAMS / "local_worker.py"), scenario, url, str(self.path)]

    async def run(self, scenario: str) -> str:
        done = await asyncio.to_thread(run_command, self.worker(scenario), self.directory, timeout=180)
        assert done.returncode == 0 and done.stdout.endswith("done\n"), done.stderr
        return done.stdout


@pytest.fixture
async def site(raft_cluster: RaftClusters) -> AsyncIterator[Site]:
    with tempfile.TemporaryDirectory() as name:  # other users may not enter the parents of `tmp_path`
        directory = Path(name)
        cluster = await raft_cluster(lambda node_id: SqliteStore(directory / f"{node_id}.db", max_wal_bytes=1 << 20))
        site = Site(cluster, directory)
        await site.db.executescript(f"CREATE TABLE t (v); INSERT INTO t {ROWS}", timeout=60)
        yield site
        await cluster.close()


@pytest.mark.parametrize("scenario", ["fork", "interrupt", "gevent"])
async def test_a_slow_query_blocks_no_fork_signal_or_greenlet(site: Site, scenario: str) -> None:
    if scenario == "gevent":
        pytest.importorskip("gevent")
    await site.run(scenario)


@pytest.mark.skipif(os.geteuid() != 0, reason="it needs root to change its user")
async def test_another_user_is_told_which_permissions_it_needs_and_needs_only_to_read(site: Site) -> None:
    assert f"user 65534 may not read {site.path}" in await site.run("other_user")


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGCONT], ids=["killed", "continued"])
async def test_health_names_a_stopped_worker_until_it_ends(site: Site, end: int) -> None:
    def alarms() -> dict[int, str]:
        return {node.id: node.status.store_alarm for node in site.cluster.nodes if node.status.store_alarm}

    with Process(site.worker("endless"), site.directory) as worker:
        await asyncio.to_thread(worker.wait_for_line, "stopping", 120)
        await until(lambda: Path(f"/proc/{worker.pid}/stat").read_text().split()[2] == "T")
        for _ in range(2):
            await site.db.execute(REWRITE, timeout=60)
        assert list(await until(alarms)) == [site.local.id]
        assert "stopped during a local query" in alarms()[site.local.id]
        await site.db.execute(REWRITE, timeout=60)
        worker.interrupt(end)
        await asyncio.to_thread(worker.wait, 120)
    await until(lambda: not alarms())
    rows = [await SqliteStore.on(node.raft).query("SELECT max(v) FROM t", timeout=60) for node in site.cluster.nodes]
    assert rows == rows[:1] * 3
