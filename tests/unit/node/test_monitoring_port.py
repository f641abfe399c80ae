"""The monitoring port: its probes, and the kit's metrics."""

import asyncio
import os
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftify_ffi import Config, Replicated, kit, run
from raftify_ffi._monitor import kit_metrics, port, web
from raftify_ffi._monitor.overview import Section
from raftify_ffi.testing import RaftClusters
from support.node.monitoring_port import SECRET, monitored, samples, scrape
from support.node.monitoring_requests import request
from support.polling import TIMEOUT


def test_an_unusable_address_stops_the_node_before_it_writes_anything(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        used = f"127.0.0.1:{taken.getsockname()[1]}"
        for http, message in ((used, f"cannot listen on {used}"), ("8001", "host:port"), (8001, "host:port")):
            with pytest.raises(SystemExit, match=f"node 1 did not start: http: .*{message}"):
                run(kit.SharedState(), nodes={1: "127.0.0.1:0"}, node_id=1, config=Config(log_dir=tmp_path), http=http)
    assert os.listdir(tmp_path) == []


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
        (kit_metrics, "_MAX_QUEUES", 7),
        (kit_metrics, "_PAGE_QUEUES", 2),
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


async def test_a_port_on_loopback_rejects_a_foreign_host(raft_cluster: RaftClusters) -> None:
    raft = (await raft_cluster(kit.SharedState, nodes=1))[1].raft
    own = ["localhost", "LocalHost.:9", "127.0.0.1:9", "[::1]:9", "10.0.0.1:8001", socket.gethostname()]
    foreign = [
        "shop.example",
        "localhost.shop.example:8001",
        "127.0.0.1.shop.example",
        "localhost@shop.example",
        "[",
        "",
    ]

    def statuses(addr: str, hosts: list[str]) -> set[int]:
        paths = "/", "/page.json", "/metrics", "/healthz"
        return {request(addr, path, method, host)[0] for host in hosts for path in paths for method in ("GET", "HEAD")}

    async with monitored(raft) as addr:
        assert await asyncio.to_thread(statuses, addr, own) == {200}
        assert await asyncio.to_thread(statuses, addr, foreign) == {403}
        _, advice = await asyncio.to_thread(request, addr, "/", host="shop.example")
        assert f"use http://localhost:{addr.partition(':')[2]}/" in advice


def test_a_port_on_every_interface_accepts_the_name_of_a_service() -> None:
    with web.Server("0.0.0.0", 0, web.Handler) as server:
        assert server.accepts_host("raftify-0.raftify.default.svc:8001")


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
