"""The cluster with TLS of docs/deploy.md, run as written, but on one machine and with free ports."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import pytest

from support.plugins.skips import need
from support.running.doc_examples import Workspace, workspace_in
from support.running.operator_pages import code_of
from support.running.processes import free_ports, run_command


def local(directive: str) -> str:
    """Returns a block, with this machine and the current directory in the place of the page's."""
    text = re.sub(r"\b10\.0\.0\.(\d):7001\b", r"127.0.0.1:700\1", code_of(directive))
    return re.sub(r"\b10\.0\.0\.\d\b", "127.0.0.1", text).replace("/etc/kv/", "")


def run_shell(workspace: Workspace, commands: str) -> str:
    command = ["bash", "-euo", "pipefail", "-c", workspace.adapt(commands)]
    done = run_command(command, workspace.directory, workspace.environment())
    assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
    return done.stdout


@pytest.mark.parametrize("way", ["tls init", pytest.param("openssl", marks=pytest.mark.deep)])
def test_three_nodes_with_certificates_serve_the_cli_and_a_client(tmp_path: Path, way: str) -> None:
    workspace = workspace_in(tmp_path)
    certificates, program = local("make certificates"), workspace.adapt(local("save node.py"))
    if way == "openssl":
        need("openssl")
        # OpenSSL's recipe makes the CA and the nodes' certificates, which have no role.
        certificates = local("make certificates with OpenSSL") + certificates.splitlines()[1]
        program = program.replace("require_role=True", "require_role=False")
    run_shell(workspace, certificates)

    with contextlib.ExitStack() as stack:
        nodes = []
        for node_id, http_port in enumerate(free_ports(3), 1):
            own = program.replace(workspace.adapt("127.0.0.1:8001"), f"127.0.0.1:{http_port}")
            (tmp_path / f"node_{node_id}.py").write_text(own)
            nodes.append(stack.enter_context(workspace.start(f"python node_{node_id}.py {node_id}")))
        for node in nodes:
            node.wait_for_line("serves at")

        (tmp_path / "client.py").write_text(workspace.adapt(local("in a client with a certificate")))
        run_shell(workspace, "python client.py")
        read = "raftify_cli call --timeout 60 127.0.0.1:7001 contents"
        checks = local("connect with a certificate").replace(" health ", " health --timeout 60 ")
        assert '"colour": "blue"' in run_shell(workspace, checks + read)

    if way == "openssl":
        run_shell(workspace, local("check a certificate's expiry"))
