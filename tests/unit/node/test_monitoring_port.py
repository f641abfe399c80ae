"""The monitoring port: its probes, the kit's metrics, and the status page in Chromium."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from browser import open_browser
from locations import ROOT
from monitoring import request, wait_for_status
from polling import TIMEOUT, until
from processes import Process, free_ports
from skips import need

from raftify_ffi import Config, Raft, Replicated, kit, run
from raftify_ffi._monitor import kit_metrics, kit_readers, port, web
from raftify_ffi._monitor.overview import Section
from raftify_ffi.testing import RaftClusters

HOSTILE = '<img src=x onerror="document.title=1">\\'
SECRET = "s3cret"


@asynccontextmanager
async def monitored(raft: Raft[Any]) -> AsyncIterator[str]:
    """Opens the port of a running node, and yields its address."""
    await raft.wait_for(ready=True, timeout=TIMEOUT)
    opened = port.MonitoringPort(raft, "127.0.0.1:0")
    opened.is_starting = False
    try:
        yield f"127.0.0.1:{opened.server_port}"
    finally:
        await opened.close()


def samples(text: str) -> dict[str, float]:
    """Returns the samples without their common prefix and their `node_id` label."""
    found = re.findall(r'^raftify_(\w+)\{node_id="\d+",?(.*)\} (\S+)$', text, re.MULTILINE)
    values = {f"{name} {labels}".strip(): float(value) for name, labels, value in found}
    assert len(values) == len(found), "a series occurs twice"
    return values


async def scrape(addr: str, part: str = "raftify_queues") -> str:
    return await asyncio.to_thread(wait_for_status, addr, "/metrics", 200, part)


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


def test_an_unusable_address_stops_the_node_before_it_writes_anything(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        used = f"127.0.0.1:{taken.getsockname()[1]}"
        for http, message in ((used, f"cannot listen on {used}"), ("8001", "host:port"), (8001, "host:port")):
            with pytest.raises(SystemExit, match=f"node 1 did not start: http: .*{message}"):
                run(kit.SharedState(), nodes={1: "127.0.0.1:0"}, node_id=1, config=Config(log_dir=tmp_path), http=http)
    assert os.listdir(tmp_path) == []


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


class Depot(Replicated):
    orders: kit.Queues

    def __init__(self) -> None:
        self.orders = kit.Queues()


class Shop(Replicated):
    mail: kit.Queues
    depot: Depot

    def __init__(self) -> None:
        self.mail, self.depot = kit.Queues(), Depot()


async def test_embedded_queues_are_found_and_their_series_are_bounded(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module, name, value in (
        (kit_readers, "_MAX_QUEUES", 7),
        (kit_readers, "_PAGE_QUEUES", 2),
        (kit_metrics, "MAX_NAMED_ROWS", 2),
    ):
        monkeypatch.setattr(module, name, value)
    raft = (await raft_cluster(Shop, nodes=1))[1].raft
    await kit.on(raft, queues="mail").queue("0").put(SECRET)
    for number in range(9):
        await kit.on(raft, queues=("depot", "orders")).queue(str(number)).put(SECRET)
    async with monitored(raft) as addr:
        found = samples(await scrape(addr))
    assert {name: value for name, value in found.items() if 'state="waiting"' in name} == {
        'queue_jobs queue="mail/0",state="waiting"': 1,
        'queue_jobs queue="depot.orders/0",state="waiting"': 1,
        'queue_jobs queue="",state="waiting"': 8,
    }
    assert (found["queues"], "locks" in found) == (10, False)


async def test_the_series_of_prefixes_are_bounded_and_begin_with_the_fullest(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kit_metrics, "MAX_NAMED_ROWS", 2)
    raft = (await raft_cluster(kit.SharedState, nodes=1))[1].raft
    shared = kit.on(raft).within(TIMEOUT)
    for prefix, size in (("a", 1000), ("b", 1000), ("large", 9000), ("limited", 1000)):
        await shared.dict(f"{prefix}:data").set("key", bytes(size))
    await shared.set_prefix_quota("limited", 1000)
    async with monitored(raft) as addr:
        found = samples(await scrape(addr))
    assert {name: value // 1000 for name, value in found.items() if name.startswith("prefix_")} == {
        'prefix_size_bytes prefix="limited"': 1,
        'prefix_size_bytes prefix="large"': 9,
        'prefix_size_bytes prefix=""': 2,
        'prefix_quota_bytes prefix="limited"': 1,
    }


def test_labels_stay_short_printable_and_distinct_and_an_unknown_age_is_omitted() -> None:
    names = ["", "a\n", "a\\n", "\x1b[2J", "x" * 5000, "x" * 5001]
    rows = [kit.QueueStats(name, 1, 0, 0, 0, 0, 90.0) for name in names] + [kit.QueueStats("old", 1, 0, 0, 0, 0, None)]
    text = kit_metrics.kit_metrics(1, {"queues": Section(len(rows), rows=rows)}, 100.0)
    assert all(line.isprintable() and len(line) < 220 for line in text.split("\n"))
    assert [value for name, value in samples(text).items() if "age" in name] == [10.0] * len(names)


async def test_the_port_is_read_only_and_idle_clients_do_not_lock_out_a_probe(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(web, "MAX_CONNECTIONS", 3)
    monkeypatch.setattr(port._Requests, "timeout", None)
    raft = (await raft_cluster(kit.SharedState, nodes=1))[1].raft

    def use(addr: str) -> None:
        assert request(addr, "/healthz?verbose", "HEAD") == (200, "")
        assert request(addr, "/port.py")[0] == 404
        assert request(addr, "/", "POST")[0] == 501
        with ExitStack() as stack:
            target = "127.0.0.1", int(addr.partition(":")[2])
            idle = [stack.enter_context(socket.create_connection(target, TIMEOUT)) for _ in range(3)]
            assert request(addr, "/healthz") == (200, "ok\n")
            assert idle[0].recv(1) == b""

    async with monitored(raft) as addr:
        await asyncio.to_thread(use, addr)


@pytest.mark.parametrize("lines", [1, 8])
async def test_the_headers_of_a_request_are_limited(raft_cluster: RaftClusters, lines: int) -> None:
    raft = (await raft_cluster(kit.SharedState, nodes=1))[1].raft

    def status_of(addr: str, size: int) -> bytes:
        headers = (b"X: ".ljust(size // lines - 2, b"x") + b"\r\n") * lines
        with socket.create_connection(("127.0.0.1", int(addr.partition(":")[2])), TIMEOUT) as connection:
            connection.sendall(b"GET /healthz HTTP/1.0\r\n" + headers + b"\r\n")
            with connection.makefile("rb") as reply:
                return reply.readline().split()[1]

    async with monitored(raft) as addr:
        assert await asyncio.to_thread(status_of, addr, web.MAX_HEADER_BYTES) == b"431"
        assert await asyncio.to_thread(status_of, addr, web.MAX_HEADER_BYTES - 8) == b"200"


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


async def test_evicted_keys_are_counted_by_their_reason(raft_cluster: RaftClusters) -> None:
    raft = (await raft_cluster(kit.SharedState, nodes=1))[1].raft
    shared = kit.on(raft).within(TIMEOUT)
    pages = shared.dict("shop:pages")
    await pages.set_max_size("25kB")
    for key in "abc":
        await pages.set(key, bytes(10_000))
    await shared.set_prefix_quota("shop", 1000)
    async with monitored(raft) as addr:
        found = samples(await scrape(addr, 'reason="quota"} 2'))
    assert (found["caches"], found['cache_evicted_keys_total reason="max_size"']) == (1, 1)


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
