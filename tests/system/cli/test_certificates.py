"""`raftify_cli tls init`: what it makes serves a cluster, and what is there is never overwritten."""

import json
import re
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient, TlsConfig
from support.harness import nodes_in_one_loop
from support.infrastructure.chains import issue_ca
from support.plugins.skips import need
from support.running.cli_runner import raftify_cli
from support.running.processes import run_command
from support.running.terminals import in_terminal
from support.state_machines.stores import KeyValue


def tls_init(directory: Path, *hosts: str, output: str = "json") -> subprocess.CompletedProcess[str]:
    options = ["-o", output, "--client=client=client", *(part for host in hosts for part in ("--host", host))]
    return raftify_cli(directory, "tls", "init", "ca", *options)


def files(directory: Path, name: str) -> TlsConfig:
    return TlsConfig(directory / f"{name}.pem", directory / f"{name}-key.pem", directory / "ca.pem")


async def test_a_cluster_runs_with_the_certificates_that_were_made(tmp_path: Path) -> None:
    done = tls_init(tmp_path, "nodes=127.0.0.1,node.example")
    assert done.returncode == 0, done.stderr
    made = tmp_path / "ca"
    assert {path.name for path in made.iterdir()} == {
        f"{name}{kind}.pem" for name in ("ca", "nodes", "client") for kind in ("", "-key")
    }
    for key in made.glob("*-key.pem"):
        assert stat.S_IMODE(key.stat().st_mode) == 0o600, key
    async with (
        nodes_in_one_loop(tmp_path, 3, KeyValue, tls=files(made, "nodes")) as rafts,
        RaftServiceClient.connect(rafts[0].addr, tls=files(made, "client")) as client,
    ):
        await client.propose(b"a=1", timeout=60)


def test_sentences_keep_their_words_whole_in_a_terminal(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "raftify_ffi.cli", "tls", "init", "ca", "--host", "node-1=10.0.0.1"]
    code, told = in_terminal(command, tmp_path, [])
    assert code == 0
    lines = told.splitlines()
    assert max(map(len, lines)) <= 80 and " ".join(told.split()).endswith(
        "NAME-key.pem. Do not copy ca-key.pem to the nodes."
    )


async def test_an_expired_ca_issues_nothing_until_the_command_in_the_error_renews_it(tmp_path: Path) -> None:
    need("openssl")
    made, expired = tmp_path / "ca", issue_ca("ours", days=(-400, -2))
    made.mkdir()
    (made / "ca.pem").write_bytes(expired.pem.rstrip())
    (made / "ca-key.pem").write_bytes(expired.key_pem)
    refused = tls_init(tmp_path, "node=127.0.0.1", output="table")
    assert refused.returncode == 1 and "the CA in ca/ca.pem expired on" in refused.stderr
    assert not (made / "node-key.pem").exists()

    (command,) = re.findall("`(.*?)`", refused.stderr)
    assert run_command(["sh", "-c", command], tmp_path).returncode == 0
    assert json.loads(tls_init(tmp_path, "node=127.0.0.1").stdout)["warning"] is None
    assert run_command(["openssl", "verify", "-CAfile", "ca.pem", "node.pem"], made).returncode == 0

    # The CA has kept its name and its key, so a machine that still has the old file accepts the new certificates.
    (made / "ca.pem").write_bytes(expired.pem)
    async with (
        nodes_in_one_loop(tmp_path, 1, KeyValue, tls=files(made, "node")) as (node,),
        RaftServiceClient.connect(node.addr, tls=files(made, "client")) as client,
    ):
        await client.propose(b"a=1", timeout=60)
    assert tls_init(tmp_path, "node=127.0.0.1").returncode == 0, "nothing needs to be issued"


def test_an_old_root_with_the_serial_number_0_causes_no_warning(
    tmp_path: Path, recwarn: pytest.WarningsRecorder
) -> None:
    need("openssl")
    assert tls_init(tmp_path, "node=127.0.0.1").returncode == 0
    add_root = "openssl req -x509 -newkey ed25519 -nodes -keyout old-key.pem -subj /CN=old -set_serial 0 >> ca/ca.pem"
    assert run_command(["sh", "-c", add_root], tmp_path).returncode == 0
    done = tls_init(tmp_path, "other=127.0.0.1")
    assert (done.returncode, done.stderr) == (0, "")
    assert not [warning for warning in recwarn if "serial number" in str(warning.message)]


def test_a_key_of_an_unknown_curve_is_named(tmp_path: Path) -> None:
    need("openssl")
    make_key = "mkdir ca && openssl ecparam -name prime239v1 -genkey -noout -out ca/ca-key.pem"
    assert run_command(["sh", "-c", make_key], tmp_path).returncode == 0
    done = tls_init(tmp_path, "node=127.0.0.1", output="table")
    assert done.returncode == 1 and "ca/ca-key.pem: " in done.stderr
