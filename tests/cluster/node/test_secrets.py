"""Nodes with a secret join a cluster, and a test cluster ignores the credentials of the environment."""

import os
from pathlib import Path

import pytest

from raftify_ffi import InvalidArgument, Raft, RaftServiceClient, TlsError
from raftify_ffi.testing import Cluster
from support.harness import free_addrs, nodes_in_one_loop, quick_config
from support.infrastructure.secrets import new_secret, token_of
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue


@pytest.mark.parametrize("source", ["setting", "variable"])
async def test_a_node_joins_with_the_secret_whatever_token_its_application_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    secret = new_secret()
    settings = {"secret": secret} if source == "setting" else {}
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(secret, "read-only"))
    monkeypatch.setenv("RAFTIFY_SECRET", new_secret() if settings else secret)

    async with nodes_in_one_loop(tmp_path, 3, KeyValue, **settings) as (first, *_):
        addr, config = free_addrs(1)[0], quick_config(tmp_path, **settings)
        stranger = quick_config(tmp_path, secret=new_secret(), insecure=True)
        with pytest.raises(TlsError):
            await Raft.join_cluster(addr, KeyValue(), stranger, seeds=[first.addr], timeout=TIMEOUT)

        joined = await Raft.join_cluster(addr, KeyValue(), config, seeds=[first.addr], timeout=TIMEOUT, replace=3)
        try:
            await joined.propose(b"a=1", timeout=TIMEOUT)
            assert joined.status.voters == (1, 2, joined.node_id)
        finally:
            await joined.close()


async def test_a_test_cluster_and_its_clients_work_beside_the_credentials_of_a_real_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    secret = new_secret()
    variables = {"RAFTIFY_SECRET": secret, "RAFTIFY_ACCESS_TOKEN": token_of(secret, "read-only")}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    async with Cluster(KeyValue, tmp_path) as cluster:
        async with Cluster(KeyValue, tmp_path / "other", nodes=1):
            pass
        async with RaftServiceClient.connect(*cluster.addrs.values(), session=True) as client:
            await client.propose(b"a=1", timeout=TIMEOUT)

        isolated = await cluster.wait_for_leader()
        with cluster.partition([isolated]):
            assert await cluster.wait_for_leader() is not isolated
    assert variables.items() <= os.environ.items()


async def test_a_test_cluster_with_a_secret_checks_tokens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = new_secret()
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(secret))
    async with Cluster(KeyValue, tmp_path, secret=secret) as cluster:
        await cluster[1].restart()
        async with RaftServiceClient.connect(*cluster.addrs.values(), session=True) as client:
            await client.propose(b"a=1", timeout=TIMEOUT)
            assert (await client.status(timeout=TIMEOUT)).security == "secret"
        with pytest.raises(InvalidArgument, match="without tls or a secret"), cluster.partition([1]):
            pass
