"""Cluster URLs: their syntax, and the prefix that they give to the kit's names."""

import asyncio
from urllib.parse import urlencode

import pytest

from raftify_ffi import InvalidConfig, RaftServiceClient, RaftTimeout, TlsConfig, connect_blocking, kit
from raftify_ffi._model.credentials import Credentials
from raftify_ffi._model.url import ClusterUrl, parse_url
from support.harness import free_addrs, one_node
from support.infrastructure.certificates import Authority


def test_a_url_has_nodes_a_prefix_certificates_and_a_timeout():
    url = "RAFTIFY://[::1]:1/shop/?node=b:2&node=b%3A2&timeout=1m&tls_cert=a%26b&tls_key=k&tls_ca=c\r\n"
    assert parse_url(url) == ClusterUrl(("[::1]:1", "b:2"), Credentials(TlsConfig("a&b", "k", "c")), "shop", 60.0)


@pytest.mark.parametrize("connect", [RaftServiceClient, connect_blocking, kit.connect, kit.connect_blocking])
def test_an_invalid_url_is_rejected_when_the_client_is_created(connect):
    for addrs, reason in [
        (["redis://a:1"], "not the URL of a cluster"),
        (["raftify://a:1,b:2"], "not the address of one node"),
        (["raftify://a:1?node=b:70000"], "not the address of one node"),
        (["raftify://a:1/x/y"], "prefix 'x/y' is invalid"),
        (["raftify://ann:secret@a:1"], "^the URL has a user name"),
        (["raftify://a:1?nodes=b:2"], "'nodes' is unknown"),
        (["raftify://a:1?timeout=0"], "timeout is 0"),
        (["raftify://a:1?tls_ca=c"], "tls_cert is missing"),
        (["raftify://a:1", "b:2"], "must be the only address"),
    ]:
        with pytest.raises(InvalidConfig, match=reason):
            connect(*addrs)
    with pytest.raises(InvalidConfig, match="different certificates"):
        connect("raftify://a:1?tls_cert=a&tls_key=k&tls_ca=c", tls=TlsConfig("b", "k", "c"))


async def test_a_url_connects_with_tls_while_its_first_node_is_down(tmp_path):
    tls = Authority(tmp_path / "ca").issue("node")
    async with one_node(tmp_path, kit.SharedState(), tls=tls) as raft:
        url = f"raftify://{free_addrs(1)[0]}?node={raft.addr}&timeout=1m&{urlencode(tls.settings())}"
        async with kit.connect(url) as shared:
            assert await shared.counter("visits").add() == 1
        blocking = kit.connect_blocking(url)
        assert await asyncio.to_thread(blocking.counter("visits").add) == 2
        await asyncio.to_thread(blocking.close)


async def test_the_timeout_of_a_url_is_the_default_deadline():
    async with RaftServiceClient(f"raftify://{free_addrs(1)[0]}?timeout=20ms") as client:
        with pytest.raises(RaftTimeout, match=r"0\.02 s|20 ?ms"):
            await client.propose(b"")


async def test_prefixes_keep_applications_apart(raft_cluster):
    addr = (await raft_cluster(kit.SharedState, nodes=1)).addrs[1]
    async with (
        kit.connect(addr) as plain,
        kit.connect(f"raftify://{addr}/a") as a,
        kit.connect(f"raftify://{addr}/b") as b,
    ):
        await a.dict("x").set("k", 1)
        await a.counter("x").add(2)
        await a.set("x").add(3)
        await a.timers.every("x", "10ms", queue="x")
        assert [await b.dict("x").get("k"), await b.counter("x").value(), await b.set("x").size()] == [None, 0, 0]
        assert [await plain.dict("a:x").get("k"), await plain.counter("a:x").value()] == [1, 2]
        assert [list(await one.timers.all()) for one in (a, b, plain)] == [["x"], [], ["a:x"]]
        async with await a.queue("x").take() as job:
            assert job.value == "x"
        assert [await one.timers.cancel("x") for one in (b, a)] == [False, True]
        assert [await one.limiter("x", 1e-6).allows() for one in (a, b, a)] == [True, True, False]
        async with a.lock("x"), b.lock("x", timeout=0):
            assert [len(await one.locks()) for one in (a, b, plain)] == [1, 1, 2]
            assert len(await a.locks("x")) == len(await a.locks("lock/x")) == 1


def test_sql_rejects_a_prefix():
    with pytest.raises(InvalidConfig, match="only one database"):
        kit.SqliteStore.on(RaftServiceClient("raftify://a:1/shop"))
