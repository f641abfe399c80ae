"""The clusters of docs/deploy.md and docs/guides/certificates.md, run as written, but on one machine and with free ports."""

import contextlib
import re
from collections.abc import Iterator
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


@contextlib.contextmanager
def three_nodes(workspace: Workspace, program: str, variables: str = "") -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        nodes = []
        for node_id, http_port in enumerate(free_ports(3), 1):
            own = workspace.adapt(program).replace(workspace.adapt("127.0.0.1:8001"), f"127.0.0.1:{http_port}")
            (workspace.directory / f"node_{node_id}.py").write_text(own)
            nodes.append(stack.enter_context(workspace.start(f"env {variables} python node_{node_id}.py {node_id}")))
        for node in nodes:
            node.wait_for_line("serves at")
        yield


def check_clients(workspace: Workspace, credential: str) -> None:
    """The page's program writes a value, and its CLI commands read it."""
    (workspace.directory / "client.py").write_text(workspace.adapt(local(f"in a client with a {credential}")))
    run_shell(workspace, "python client.py")
    read = "raftify_cli call --timeout 60 127.0.0.1:7001 contents"
    checks = local(f"connect with a {credential}").replace(" health ", " health --timeout 60 ")
    assert '"colour": "blue"' in run_shell(workspace, checks + read)


def test_three_nodes_with_a_secret_serve_only_those_with_a_token(tmp_path: Path) -> None:
    workspace = workspace_in(tmp_path)
    run_shell(workspace, local("create the secret"))
    (variable,) = re.findall(r"^Environment=(.+)", local("save kv@.service"), re.MULTILINE)

    with three_nodes(workspace, local("save node.py"), variable):
        check_clients(workspace, "token")
        assert "RAFTIFY_ACCESS_TOKEN" in workspace.run("raftify_cli call 127.0.0.1:7001 contents").stderr


@pytest.mark.parametrize("way", ["tls init", pytest.param("openssl", marks=pytest.mark.deep)])
def test_three_nodes_with_certificates_serve_the_cli_and_a_client(tmp_path: Path, way: str) -> None:
    workspace = workspace_in(tmp_path)
    certificates, program = local("make certificates"), local("save node.py with certificates")
    if way == "openssl":
        need("openssl")
        # OpenSSL's recipe makes the CA and the nodes' certificates, which have no role.
        certificates = local("make certificates with OpenSSL") + certificates.splitlines()[1]
        program = program.replace("require_role=True", "require_role=False")
    run_shell(workspace, certificates)

    with three_nodes(workspace, program):
        check_clients(workspace, "certificate")

    if way == "openssl":
        run_shell(workspace, local("check a certificate's expiry"))
