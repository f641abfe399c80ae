"""The option --tls-require-role."""

from pathlib import Path

import pytest

from raftify_ffi.cli._app import execute
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.testing import free_ports
from support.infrastructure.certificates import Authority


def test_serve_applies_the_requirement_from_any_source_to_certificates_from_any_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Authority(tmp_path).issue("node")
    table = '[tls]\ncert = "node-cert.pem"\nkey = "node-key.pem"\nca = "node-ca.pem"\n'
    Path("plain.toml").write_text(table)
    Path("strict.toml").write_text(f"{table}require_role = true\n")
    Path("spiffe.toml").write_text(f'{table}roles = {{ "spiffe://shop/raft" = "node" }}\n')
    files = "--tls-cert node-cert.pem --tls-key node-key.pem --tls-ca node-ca.pem"
    # The node's own certificate has no role, so it does not start.
    for line in (
        f"--tls-require-role {files} serve",
        "--tls-require-role serve --config plain.toml",
        f"{files} serve --config strict.toml",
        f"{files} serve --config spiffe.toml",
    ):
        with pytest.raises(SystemExit, match="has no role"):
            execute([*line.split(), "--peers", f"1=127.0.0.1:{free_ports(1)[0]}"])
    monkeypatch.setenv("RAFTIFY_TLS_REQUIRE_ROLE", "1")
    assert execute(["serve", "--peers", f"1=127.0.0.1:{free_ports(1)[0]}"]) == ExitCode.USAGE
    assert "--tls-require-role needs TLS" in capsys.readouterr().err
