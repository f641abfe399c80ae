"""Roles in certificates, as users meet them. `engine/src/transport/access_tests.rs` covers every route and role."""

import json
from datetime import timedelta
from pathlib import Path

import pytest

from raftify_ffi import Config, InvalidConfig, PermissionDenied, RaftServiceClient, TlsConfig, kit
from raftify_ffi.cli._certificates import Authority
from support.harness import one_node
from support.running.cli_runner import raftify_cli


def issue(directory: Path, role: str | None, days: int = 365) -> TlsConfig:
    name = role or "plain"
    Authority(directory, days).provide(name, ["127.0.0.1"], role)
    return TlsConfig(directory / f"{name}.pem", directory / f"{name}-key.pem", directory / "ca.pem")


async def test_a_read_only_client_can_query_a_database_but_not_change_it(tmp_path: Path) -> None:
    async with one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db"), tls=issue(tmp_path, "node")) as raft:
        await kit.SqliteStore.on(raft).executescript("CREATE TABLE t (n); INSERT INTO t VALUES (1);")
        async with RaftServiceClient.connect(raft.addr, tls=issue(tmp_path, "read-only")) as client:
            db = kit.SqliteStore.on(client)
            with pytest.raises(PermissionDenied):
                await db.execute("DELETE FROM t")
            assert await db.query("SELECT n FROM t") == [(1,)]


@pytest.mark.parametrize(
    "roles",
    [{}, ["spiffe://a/b"], {"spiffe://a/b": 1}, {"spiffe://a/b": "node,spiffe://a/c=node"}, {"spiffe://a/*": "node"}],
)
def test_malformed_roles_are_rejected(roles: object) -> None:
    with pytest.raises(InvalidConfig, match=r"tls.roles"):
        Config(tls=TlsConfig("cert", "key", "ca", roles=roles)).validate()


@pytest.mark.parametrize(("days", "warnings"), [(365, 1), (21, 0)])
async def test_a_node_warns_when_its_certificate_is_due_for_renewal(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, days: int, warnings: int
) -> None:
    authority = Authority(tmp_path, days)
    authority._now -= timedelta(days=days - 20)
    authority.provide("node", ["127.0.0.1"], "node")
    async with one_node(tmp_path, kit.SharedState(), tls=issue(tmp_path, "node")):
        pass
    assert sum("node.pem expires within 20 days; renew it" in line for line in caplog.messages) == warnings


def test_tls_init_issues_the_roles_that_it_is_given(tmp_path: Path) -> None:
    def init(*options: str) -> tuple[int, str]:
        done = raftify_cli(tmp_path, "tls", "init", ".", "-o", "json", *options)
        return done.returncode, done.stdout + done.stderr

    code, output = init("--host", "n=127.0.0.1", "--client", "web=Read-Only")
    assert code == 0, output
    assert {one["name"]: one["role"] for one in json.loads(output)["certificates"]} == {"n": "node", "web": "read-only"}
    code, output = init("--client", "web=admin")
    assert code == 1 and "web.pem: does not have the role admin; remove it" in output
    code, output = init("--client", "web=root")
    assert code == 2 and "ROLE is one of admin, client, read-only" in output
