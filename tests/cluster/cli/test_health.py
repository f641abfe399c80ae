"""What `raftify_cli health` concludes about members that lag, full disks, former addresses and a lost majority."""

import asyncio
import contextlib
import json
import shutil
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftServiceClient, Role, TlsConfig, WrongDirectory
from raftify_ffi.cli._status import assess
from support.harness import free_addrs, nodes_in_one_loop, quick_config, wait_settled
from support.infrastructure.chains import LOOPBACK, issue, issue_ca, save
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue

TWO_HEALTHY = "3/3 voters up, 2 healthy, tolerates 0 failures; the cluster still serves requests"


async def health(*addrs: str, catch_up: float = 0.2) -> tuple[bool, str]:
    return (await assess(addrs, TIMEOUT, catch_up)).judge()


async def until_health_says(text: str, *addrs: str) -> tuple[bool, str]:
    return await until(lambda: health(*addrs), lambda result: text in result[1])


class Pausable(KeyValue):
    def __init__(self) -> None:
        super().__init__()
        self.may_apply = asyncio.Event()
        self.may_apply.set()

    async def apply(self, entry: bytes) -> bytes:  # type: ignore[override]
        await self.may_apply.wait()
        return super().apply(entry)


async def test_a_node_stuck_in_apply_is_unhealthy_until_it_continues(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Pausable) as nodes:
        leader = await wait_settled(nodes)
        stuck = next(node for node in nodes if node is not leader)
        stuck.store.may_apply.clear()
        try:
            await leader.propose(b"a=1", timeout=TIMEOUT)
            expected = f"{TWO_HEALTHY}; node {stuck.node_id} is slow or stuck in apply"
            assert not (await until_health_says(expected, leader.addr))[0]
        finally:
            stuck.store.may_apply.set()
        assert (await until_health_says("3/3 voters up, tolerates 1 failure; leader", leader.addr))[0]


async def test_the_address_of_a_replaced_machine_is_ignored_whether_it_answers_or_not(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, KeyValue) as (one, two, three):
        addrs = [three.addr, one.addr, two.addr]
        await one.members.remove(3)
        for _ in ("running", "closed"):
            healthy, why = await until_health_says("2/2 voters up, tolerates 0 failures; leader", *addrs)
            assert healthy and why.endswith(f"ignored, not a member: {addrs[0]}")
            await three.close()
        await two.close()
        healthy, why = await until_health_says("no leader", *addrs)
        assert not healthy


async def test_a_lost_majority_is_told_about_recover(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with nodes_in_one_loop(tmp_path, 3, KeyValue) as (one, two, three):
        for node in (one, two, three):
            await node.propose(b"a=1", timeout=TIMEOUT)
        await one.read(timeout=TIMEOUT)
        peers = {node.node_id: node.addr for node in (one, two, three)}
        await two.close()
        await three.close()
        assert (await until_health_says("no leader", one.addr))[1].endswith("raftify_cli recover --help")
        await until(lambda: any("no majority" in line and "raftify_cli recover" in line for line in caplog.messages))
        shutil.rmtree(tmp_path / "node-2")
        async with Raft.build(2, peers[2], KeyValue(), quick_config(tmp_path), peers) as wiped:
            with pytest.raises(WrongDirectory, match=r"if a majority has lost its data, .* see raftify_cli recover"):
                await wiped.wait()


async def test_a_cluster_that_has_not_started_is_not_told_to_recover(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers) as node:
        healthy, why = await health(node.addr)
        assert node.status.role is Role.WAITING and not healthy and "recover" not in why


async def health_with(tls: TlsConfig, directory: Path, addr: str) -> dict[str, object]:
    options = (f"--tls-{name}={getattr(tls, name)}" for name in ("cert", "key", "ca"))
    done = await asyncio.to_thread(
        raftify_cli, directory, *options, "health", addr, "-o", "json", f"--timeout={TIMEOUT}"
    )
    return json.loads(done.stdout)


async def test_a_leader_whose_certificate_health_rejects_still_counts(tmp_path: Path) -> None:
    cas, peers = [issue_ca(f"CA {node}") for node in (1, 2, 3)], dict(enumerate(free_addrs(3), start=1))
    async with contextlib.AsyncExitStack() as stack:
        nodes = []
        for node_id, ca in enumerate(cas, start=1):
            own = issue("node", ca, LOOPBACK)
            config = quick_config(tmp_path, tls=save(tmp_path / f"tls-{node_id}", own, [own], cas))
            nodes.append(
                await stack.enter_async_context(Raft.build(node_id, peers[node_id], KeyValue(), config, peers))
            )
        leader = await wait_settled(nodes)
        follower, stopped = (node for node in nodes if node is not leader)
        await stopped.close()

        admin = issue("admin", cas[0], LOOPBACK)
        tls = save(tmp_path / "admin", admin, [admin], [cas[follower.node_id - 1]])
        verdict = await health_with(tls, tmp_path, follower.addr)
        assert "the cluster still serves requests" in str(verdict["reason"]) and "recover" not in str(verdict)
        async with RaftServiceClient.connect(follower.addr, tls=tls) as client:
            await client.propose(b"a=1", timeout=TIMEOUT)


async def test_an_expired_ca_and_an_expiring_intermediate_are_warnings(tmp_path: Path) -> None:
    root = issue_ca("root", days=(-400, -1))
    issuer = issue_ca("issuer", root, days=(-400, 10.5))
    own = issue("node", issuer, LOOPBACK)
    tls = save(tmp_path / "tls", own, [own, issuer], [root])
    async with nodes_in_one_loop(tmp_path, 1, KeyValue, tls=tls) as (node,):
        verdict = await health_with(tls, tmp_path, node.addr)
    assert verdict["healthy"]
    assert 'node 1 has an intermediate that expires in 10 days ("CN=issuer")' in str(verdict["reason"])
    assert 'warning: the CA "CN=root" of node 1 has expired' in str(verdict["reason"])
