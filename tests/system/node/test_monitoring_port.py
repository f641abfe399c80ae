"""The monitoring port: its probes, the kit's metrics, and the status page in Chromium."""

import asyncio
import json
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from raftify_ffi import Raft, kit
from raftify_ffi.testing import RaftClusters
from support.infrastructure.browser import open_browser
from support.locations import ROOT
from support.node.monitoring_port import SECRET, monitored, samples, scrape
from support.node.monitoring_requests import request, wait_for_status
from support.plugins.skips import need
from support.polling import TIMEOUT, until
from support.running.processes import Process, free_ports

HOSTILE = '<img src=x onerror="document.title=1">\\'


async def in_newest_format(raft: Raft[Any]) -> None:
    await until(lambda: raft.status.format is not None and raft.status.format.active >= 2)


SLOW_NODE = """
import sys
from pathlib import Path
from raftify_ffi import Config, run

def block(name):
    print(name, flush=True)
    sys.stdin.readline()

class Store:
    def apply(self, command): return b""
    def snapshot(self): return b"state"
    def restore(self, data): block("restoring")

async def main(raft):
    if not Path("once").exists():
        Path("once").touch()
        await raft.propose(b"a")
        await raft.snapshot()
        block("blocking")

run(Store(), nodes={1: sys.argv[1]}, node_id=1, config=Config(request_timeout=60), main=main, http=sys.argv[2])
"""


def test_a_node_that_is_starting_or_blocked_is_alive_but_not_ready(tmp_path: Path) -> None:
    own, addr = (f"127.0.0.1:{number}" for number in free_ports(2))
    for step, reason in (("blocking", "the node's event loop is blocked\n"), ("restoring", "starting\n")):
        with Process([sys.executable, "-c", SLOW_NODE, own, addr], tmp_path) as node:
            node.wait_for_line(f"http://{addr}/ (no authentication)", TIMEOUT)
            node.wait_for_line(step, TIMEOUT)
            assert request(addr, "/healthz")[0] == 200
            assert request(addr, "/readyz") == (503, reason)
            assert "raftify_running" in request(addr, "/metrics")[1]
            assert json.loads(request(addr, "/page.json")[1])["kit"] == {}
            node.send_line("")
            wait_for_status(addr, "/readyz", 200)
            node.interrupt(signal.SIGTERM)
            assert node.wait(TIMEOUT) == 0


async def test_the_metrics_count_jobs_and_locks_and_survive_the_loss_of_the_majority(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    need("promtool")
    cluster = await raft_cluster(kit.SharedState, nodes=2)
    raft = cluster[1].raft
    await in_newest_format(raft)
    shared = kit.on(raft).within(TIMEOUT)
    await shared.queue("mail").put(SECRET)
    await shared.queue("mail").put(SECRET)
    await shared.queue("line\nbreak").put(SECRET, delay="1h")
    await shared.timers.every("nightly", "24h", queue="mail")
    await raft.at("leases").call(kit.Leases.claim, "lock/report", "first", 3600.0)
    await raft.at("leases").call(kit.Leases.claim, "lock/report", "second", 3600.0)
    await raft.read(timeout=TIMEOUT)
    async with monitored(raft) as addr:
        await cluster[2].kill()
        await asyncio.to_thread(wait_for_status, addr, "/readyz", 503, "no leader")
        text = await scrape(addr)
        assert await asyncio.to_thread(request, addr, "/healthz") == (200, "ok\n")
    found = samples(text)
    assert [found[f'queue_jobs queue="mail",state="{state}"'] for state in ("waiting", "delayed")] == [2, 0]
    assert found['queue_oldest_job_age_seconds queue="mail"'] > 0
    assert [found[f"lock_{what}"] for what in ("holders", "waiters")] == [1, 1]
    assert [found[name] for name in ("queues", "locks", "timers")] == [2, 1, 1]
    assert found["disk_free_bytes"] <= found["disk_size_bytes"] == shutil.disk_usage(tmp_path).total
    assert found["state_size_bytes"] > 0
    assert SECRET not in text
    checked = subprocess.run(["promtool", "check", "metrics"], input=text, text=True, capture_output=True, check=False)
    assert (checked.returncode, checked.stdout + checked.stderr) == (0, "")


async def test_the_page_shows_members_queues_locks_and_timers_as_text(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=3)
    raft = cluster[1].raft
    shared = kit.on(raft).within(TIMEOUT)

    def cells(kind: str) -> str:
        return f"[...document.querySelectorAll('#{kind} td')].map(cell => cell.textContent)"

    async with open_browser(tmp_path) as browser:
        async with monitored(raft) as addr, shared.election(HOSTILE, SECRET, ttl="1h"):
            await browser.call("Page.navigate", url=f"http://{addr}/")
            await browser.wait_for("document.querySelector('#queues h2')?.textContent === 'Queues none'")
            await browser.wait_for("document.querySelectorAll('article').length === 3")
            await browser.wait_for("document.querySelector('#verdict').textContent === 'Healthy: 3/3 voters up'")
            await shared.dict(SECRET).set(SECRET, SECRET)
            await shared.queue(HOSTILE).put(SECRET)
            await shared.timers.cron(HOSTILE, "0 3 1 1 *", queue="reports", value=SECRET)
            name = json.dumps(HOSTILE)
            await browser.wait_for(f"{cells('queues')}.slice(0, 2).join() === {name} + ',1'")
            await browser.wait_for(f"{cells('locks')}.join() === {name} + ',election,1,0'")
            await browser.wait_for(f"{cells('timers')}.slice(0, 2).join() === {name} + ',reports'")
            await browser.wait_for("!document.querySelector('img, form, button')")
            for path in ("/page.json", "/metrics"):
                assert SECRET not in (await asyncio.to_thread(request, addr, path))[1]
            for width in (390, 1400):
                size = {"width": width, "height": 700, "deviceScaleFactor": 1, "mobile": False}
                await browser.call("Emulation.setDeviceMetricsOverride", **size)
                await browser.wait_for(f"innerWidth === {width} && document.documentElement.scrollWidth <= {width}")
            await cluster[3].kill()
            await browser.wait_for("document.querySelector('article.down h2')?.textContent === 'Node 3 Unreachable'")
            verdict = "Unhealthy: 2/3 voters up; the cluster still serves requests"
            await browser.wait_for(f"document.querySelector('#verdict').textContent === '{verdict}'")
            await browser.wait_for("document.querySelector('article.leads .badge')?.textContent === 'Leader'")
        await browser.wait_for("document.querySelector('#state').textContent.includes('does not answer')")


async def test_an_sql_node_reports_its_queries_and_its_write_lock(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    raft = (await raft_cluster(lambda: kit.SqliteStore(tmp_path / "data.db", idle_timeout="1h"), nodes=1))[1].raft
    db = kit.SqliteStore.on(raft)
    await db.execute("CREATE TABLE t (x)", timeout=TIMEOUT)
    async with open_browser(tmp_path) as browser, monitored(raft) as addr:
        before = samples(await scrape(addr, "raftify_sql_"))
        assert (before["sql_write_lock_held_seconds"], before["has_store_alarm"]) == (0, 0)
        async with db.begin(timeout=TIMEOUT) as tx:
            await tx.execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT)
            held = samples(await scrape(addr, "raftify_sql_"))["sql_write_lock_held_seconds"]
        await db.query("SELECT * FROM t", timeout=TIMEOUT)
        after = samples(await scrape(addr, "raftify_sql_"))
        assert after["sql_write_lock_seconds_total"] >= held > after["sql_write_lock_held_seconds"] == 0
        assert after["sql_queries_total"] > before["sql_queries_total"]
        dashboard = (ROOT / "docs" / "operations" / "grafana.json").read_text()
        assert set() < set(re.findall(r"raftify_(sql_\w+)", dashboard)) <= after.keys()

        await browser.call("Page.navigate", url=f"http://{addr}/")
        await browser.wait_for("document.querySelector('#title')?.textContent === 'SQL node 1'")
        await browser.wait_for("/Database size.*Write-ahead log/.test(document.querySelector('#facts').textContent)")


async def test_the_page_highlights_dead_letters_alarms_and_hidden_rows(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    raft = (await raft_cluster(kit.SharedState, nodes=1))[1].raft
    shared = kit.on(raft).within(TIMEOUT)
    await asyncio.gather(*(shared.queue(f"mail-{number:03}").put("hello") for number in range(102)))
    await shared.queue("mail-001a").put("hello", attempts=1)
    await (await shared.queue("mail-001a").take()).fail("no such user")

    async with open_browser(tmp_path) as browser, monitored(raft) as addr:

        async def shows(selector: str, text: str) -> None:
            await browser.wait_for(f"document.querySelector('{selector}')?.textContent.includes('{text}')")

        await browser.call("Page.navigate", url=f"http://{addr}/")
        await shows("#warnings", "Dead letters: 1;")
        await shows("tr.dead", "mail-001a")
        await shows("#queues .more", "Scroll to see all 100 rows.")
        await shows("#queues .more", "For the other 3,")
        await shared.dict("shop:orders").set("key", bytes(2000))
        await shared.set_prefix_quota("shop", 1024)
        await shows("#prefixes tr.full", "1.0 KiB")
        await shows("#warnings", "--prefix shop")
        await shows("#verdict", "Healthy")
        await raft.set_state_quota(1, timeout=TIMEOUT)
        await shows("#alarms", "commands that add data are rejected")
        await shows("#verdict.bad", "Unhealthy")
