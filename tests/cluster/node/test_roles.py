"""Roles in certificates, as users meet them. `engine/src/transport/access_tests.rs` covers every route and role."""

import dataclasses
import logging
from pathlib import Path

import pytest

from raftify_ffi import Config, PermissionDenied, Raft, RaftServiceClient, TlsConfig, TlsError, kit
from raftify_ffi.cli._certificates import CLIENT_ROLES, Authority
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config
from support.infrastructure import certificates


def issue(directory: Path, role: str | None, days: int = 365) -> TlsConfig:
    name = role or "plain"
    Authority(directory, days).provide(name, ["127.0.0.1"], role)
    return TlsConfig(directory / f"{name}.pem", directory / f"{name}-key.pem", directory / "ca.pem")


async def test_each_role_can_do_its_work_in_the_kit_and_no_more(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftify")
    admin, writer, reader = (issue(tmp_path, role) for role in CLIENT_ROLES)
    async with nodes_in_one_loop(tmp_path, 3, kit.SharedState, tls=issue(tmp_path, "node")) as rafts:
        addrs = [raft.addr for raft in rafts]
        async with kit.connect(*addrs, tls=writer) as shared, shared.lock("door"):
            await shared.dict("d").set("key", 1)
            await shared.queue("mail").put("letter")
        async with kit.connect(*addrs, tls=reader) as shared:
            with pytest.raises(PermissionDenied, match="has the role read-only, which may not write") as denied:
                await shared.dict("d").set("key", 2)
            assert denied.value.committed is False
            with pytest.raises(PermissionDenied):
                async with shared.lock("door"):
                    pass
            with pytest.raises(PermissionDenied):
                await shared.queue("mail").take()
            assert await anext(aiter(shared.dict("d").watch("key"))) == await shared.dict("d").get("key") == 1
        async with RaftServiceClient.connect(*addrs, tls=writer) as client:
            with pytest.raises(PermissionDenied, match="may not change the members; use one with the role admin"):
                await client.members.remove(3)
            with pytest.raises(PermissionDenied, match="may not take a backup"):
                await client.backup(tmp_path / "backup")
        assert not (tmp_path / "backup").exists() and not any("audit:" in line for line in caplog.messages)
        async with RaftServiceClient.connect(*addrs, tls=admin) as client:
            await client.backup(tmp_path / "backup")
            await client.members.remove(3)
    audited = [line.partition(" asked to ")[2] for line in caplog.messages if 'audit: "admin" at 127.0.0.1:' in line]
    assert {"take a backup", "change the members: remove node 3"} <= set(audited)


async def test_certificates_without_a_role_are_rejected_on_request(tmp_path: Path) -> None:
    plain = issue(tmp_path, None)
    strict = TlsConfig.from_dict({**dataclasses.asdict(issue(tmp_path, "node")), "require_role": True})
    async with (
        one_node(tmp_path, kit.SharedState(), tls=strict) as raft,
        RaftServiceClient.connect(raft.addr, tls=plain) as client,
    ):
        with pytest.raises(PermissionDenied, match="has no role, and tls_require_role is set"):
            await client.status()
    for tls in (dataclasses.replace(plain, require_role=True), issue(tmp_path, "admin")):
        with pytest.raises(TlsError, match=r"tls_cert: .*\.pem: has (no|the) role"):
            async with Raft.build(1, free_addrs(1)[0], kit.SharedState(), quick_config(tmp_path / "b", tls=tls)):
                pass


async def test_the_settings_give_roles_to_spiffe_ids(tmp_path: Path) -> None:
    authority = certificates.Authority(tmp_path)
    node, web, other = (authority.issue_spiffe(name, f"spiffe://shop/{name}") for name in ("raft", "web", "x"))
    (tmp_path / "node.toml").write_text(
        f"[tls]\ncert = '{node.cert}'\nkey = '{node.key}'\nca = '{node.ca}'\n"
        '[tls.roles]\n"spiffe://shop/raft" = "node"\n"spiffe://shop/web" = "client"\n'
    )
    listed = Config.from_toml(tmp_path / "node.toml").tls
    assert listed in {dataclasses.replace(listed)}
    async with nodes_in_one_loop(tmp_path, 3, kit.SharedState, tls=listed) as rafts:
        addr = rafts[0].addr
        async with kit.connect(addr, tls=web) as shared:
            assert await shared.counter("n").add(2) == 2
        async with RaftServiceClient.connect(addr, tls=web) as client:
            with pytest.raises(PermissionDenied, match="has the role client, which may not change the members"):
                await client.members.remove(3)
        async with RaftServiceClient.connect(addr, tls=other) as client:
            with pytest.raises(PermissionDenied, match='add its SPIFFE ID "spiffe://shop/x" to tls_roles'):
                await client.status()
    impostor = dataclasses.replace(web, roles=listed.roles)
    with pytest.raises(TlsError, match="has the role client, but a node needs"):
        async with one_node(tmp_path / "b", kit.SharedState(), tls=impostor):
            pass
