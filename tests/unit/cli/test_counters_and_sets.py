"""The groups `counter` and `sets`, and URLs as addresses."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, kit
from raftify_ffi.cli._app import execute
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit._common import paging
from raftify_ffi.testing import RaftClusters, free_ports
from support.harness import quick_config
from support.infrastructure.certificates import Authority
from support.polling import TIMEOUT


async def output_of(line: str, capsys: pytest.CaptureFixture[str]) -> Any:
    code = await asyncio.to_thread(execute, line.split())
    out, err = capsys.readouterr()
    assert code == ExitCode.OK, err
    return json.loads(out)


async def test_counters_and_sets_are_listed_inspected_and_deleted_across_pages(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    monkeypatch.setenv("RAFTIFY_ENDPOINTS", cluster.addrs[1])
    monkeypatch.setattr(paging, "_MAX_LENGTH", 4)
    async with kit.on(cluster[1].raft) as shared:
        for name in ("b", "ab", "aa", "shop:c"):
            await shared.counter(name).set(len(name))
            await shared.set(name).add(name)
        await shared.set("b").add(10, 9, b"\xff", "10")
    shop = f"raftify://{cluster.addrs[1]}/shop"
    for line, expected in (
        ("counter add b", 2),
        ("counter add b -5", -3),
        ("counter set aa 7", 2),
        ("counter show aa", 7),
        ("counter list", {"aa": 7, "ab": 2, "b": -3, "shop:c": 6}),
        ("counter list --after aa --limit 2", {"ab": 2, "b": -3}),
        ("counter list --after b --limit 0", {"shop:c": 6}),
        ("counter delete -o json aa", {"counter": "aa", "deleted": True, "value": 7}),
        ("counter delete -o json aa", {"counter": "aa", "deleted": False, "value": 0}),
        ("counter list --prefix a", {"ab": 2}),
        (f"counter list {shop}", {"c": 6}),
        ("sets add -o json --json b 11", {"set": "b", "added": True}),
        ("sets remove -o json b 11", {"set": "b", "removed": False}),
        ("sets remove -o json b b", {"set": "b", "removed": True}),
        ("sets show b", [{"base64": "/w=="}, 9, 10, 11, "10"]),
        ("sets list", {"aa": 1, "ab": 1, "b": 5, "shop:c": 1}),
        ("sets list --after aa --limit 1", {"ab": 1}),
        ("sets delete -o json b", {"set": "b", "removed": 5}),
        (f"sets show {shop} c", ["shop:c"]),
        (f"--endpoints {shop} sets delete -o json c", {"set": "c", "removed": 1}),
        ("sets list", {"aa": 1, "ab": 1}),
    ):
        assert await output_of(line, capsys) == expected, line


def test_a_page_is_limited_in_length_but_never_empty_before_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paging, "_MAX_LENGTH", 4)
    counters = kit.Counters()
    for name in ("cccccc", "bb", "", "aa", "d"):
        counters.add(name, 1)
    pages = [list(counters.counter_page("", after, 9)) for after in (None, "bb", "cccccc", "d")]
    assert pages == [["", "aa", "bb"], ["cccccc"], ["d"], []]


async def test_a_url_carries_the_nodes_and_the_certificates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    tls, config = Authority(tmp_path / "tls").issue("node"), quick_config(tmp_path)
    config.tls = tls
    down, up = (f"127.0.0.1:{port}" for port in free_ports(2))
    url = f"raftify://{down}?node={up}&timeout=60&tls_cert={tls.cert}&tls_key={tls.key}&tls_ca={tls.ca}"
    monkeypatch.setenv("RAFTIFY_ENDPOINTS", url)
    monkeypatch.setenv("RAFTIFY_TLS_CERT", "overridden by the URL")
    async with Raft.build(1, up, kit.SharedState(), config) as raft:
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        assert await output_of("counter add visits", capsys) == 1
        assert (await output_of(f"health {url}", capsys))["healthy"]
        assert (await output_of("leader show", capsys))["leader_addr"] == up
    for line, message in (
        (f"status raftify://{down}?nodes=b:1", "the URL option 'nodes' is unknown"),
        (f"sql raftify://{down}/shop .tables", "has the prefix shop"),
    ):
        assert await asyncio.to_thread(execute, line.split()) == ExitCode.USAGE
        assert message in capsys.readouterr().err
