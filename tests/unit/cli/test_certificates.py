"""`raftify_cli tls init`: what it makes serves a cluster, and what is there is never overwritten."""

import json
import subprocess
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from raftify_ffi import RaftServiceClient, TlsConfig
from raftify_ffi.cli._certificates import Authority, parse_hosts
from raftify_ffi.cli._exit import CliError
from support.harness import nodes_in_one_loop
from support.infrastructure.chains import issue_ca
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue


def tls_init(directory: Path, *hosts: str, output: str = "json") -> subprocess.CompletedProcess[str]:
    options = ["-o", output, *(part for host in hosts for part in ("--host", host))]
    return raftify_cli(directory, "tls", "init", "ca", *options)


def files(directory: Path, name: str) -> TlsConfig:
    return TlsConfig(directory / f"{name}.pem", directory / f"{name}-key.pem", directory / "ca.pem")


def test_what_is_there_stays_and_what_is_missing_is_made(tmp_path: Path) -> None:
    made = tmp_path / "ca"

    def content() -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in made.iterdir()}

    assert tls_init(tmp_path, "node-1=10.0.0.1").returncode == 0
    first = content()
    assert tls_init(tmp_path, "node-1=10.0.0.1", "node-2=node-2.example").returncode == 0
    second = content()
    assert second.keys() - first.keys() == {"node-2.pem", "node-2-key.pem"}
    assert {name: second[name] for name in first} == first
    # Another host needs another certificate, and that is for the operator to say.
    moved = tls_init(tmp_path, "node-1=10.0.0.9")
    assert moved.returncode == 1 and "does not cover 10.0.0.9; remove it" in moved.stderr
    assert content() == second
    (made / "node-1.pem").unlink()
    assert tls_init(tmp_path, "node-1=10.0.0.9").returncode == 0
    third = content()
    assert third["node-1-key.pem"] == first["node-1-key.pem"] and third["node-1.pem"] != first["node-1.pem"]
    # Without its key, a CA signs nothing more. A new one in its place would shut out every node.
    for lost in ("ca-key.pem", "ca.pem"):
        (made / lost).rename(tmp_path / lost)
        done = tls_init(tmp_path, "node-3=10.0.0.3")
        assert done.returncode == 1 and lost in done.stderr and not (made / lost).exists()
        (tmp_path / lost).rename(made / lost)


def test_expired_certificate_error_explains_renewal(tmp_path: Path) -> None:
    (tmp_path / "ca").mkdir()
    Authority(tmp_path / "ca", -1 / 48).provide("node-1", ["10.0.0.1"], "node")
    told = tls_init(tmp_path, "node-1=10.0.0.1", output="table").stdout
    assert "node-1 (10.0.0.1): expired on" in told and "remove ca/node-1.pem and run this command again" in told
    (tmp_path / "ca" / "node-1.pem").unlink()
    assert "node-1 (10.0.0.1): created, valid until" in tls_init(tmp_path, "node-1=10.0.0.1", output="table").stdout


@pytest.mark.parametrize(
    ("hosts", "said"),
    [
        (["node-1"], "expected NAME=HOST"),
        (["node-1=10.0.0.1:7001"], "omit the port"),
        (["node-1=a b"], "neither a host name nor an IP address"),
        (["../x=a"], "cannot be used as a file name"),
        (["ca=a"], "cannot be used as a file name"),
        (["n=a", "n=b"], "given twice"),
    ],
)
def test_a_host_that_cannot_be_is_refused_with_what_to_write(hosts: list[str], said: str) -> None:
    with pytest.raises(CliError, match=said):
        parse_hosts(hosts)


def test_hosts_are_names_or_addresses() -> None:
    assert parse_hosts(["a=10.0.0.1,A.Example", "b=[::1]"]) == {"a": ["10.0.0.1", "a.example"], "b": ["::1"]}


def test_only_the_certificates_that_were_named_are_created(tmp_path: Path) -> None:
    done = tls_init(tmp_path, "node-1=10.0.0.1", output="table")
    assert done.returncode == 0 and "--client NAME=ROLE" in " ".join(done.stdout.split())
    assert {path.name for path in (tmp_path / "ca").glob("*-key.pem")} == {"ca-key.pem", "node-1-key.pem"}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_files_that_windows_has_saved_and_joined_lose_no_certificate(tmp_path: Path, encoding: str) -> None:
    for name in ("ours", "other"):
        (tmp_path / name).mkdir()
        Authority(tmp_path / name, 365).provide("node", ["127.0.0.1"], "node")
    for path in tmp_path.glob("*/*.pem"):
        path.write_text(path.read_text().strip(), encoding, newline="\r\n")
    ours = tmp_path / "ours"
    assert Authority(ours, 365).provide("web", [], "client")["made"]
    (ours / "ca.pem").write_bytes((tmp_path / "other/ca.pem").read_bytes() + (ours / "ca.pem").read_bytes())
    async with (
        nodes_in_one_loop(tmp_path, 1, KeyValue, tls=files(ours, "node")) as rafts,
        RaftServiceClient.connect(rafts[0].addr, tls=files(ours, "web")) as client,
    ):
        await client.propose(b"a=1", timeout=TIMEOUT)


@pytest.mark.parametrize(
    ("damaged", "replacement", "said"),
    [
        ("ca-key.pem", "a-key.pem", "ca-key.pem does not match ca.pem"),
        ("ca-key.pem", "ca.pem", "cannot be read as an unencrypted private key"),
        ("ca.pem", "ca-key.pem", "not a valid certificate"),
        ("a-key.pem", None, "a-key.pem is missing"),
    ],
)
def test_nothing_is_issued_from_a_damaged_directory(
    tmp_path: Path, damaged: str, replacement: str | None, said: str
) -> None:
    assert tls_init(tmp_path, "a=127.0.0.1").returncode == 0
    made = tmp_path / "ca"
    (made / damaged).unlink()
    if replacement:
        (made / damaged).write_bytes((made / replacement).read_bytes())
    done = tls_init(tmp_path, "a=127.0.0.1", "b=127.0.0.2")
    assert done.returncode != 0 and said in done.stderr
    assert not (made / "b.pem").exists()


@pytest.mark.parametrize("position", [0, 1, 2])
def test_the_ca_that_matches_the_key_and_lasts_longest_signs(tmp_path: Path, position: int) -> None:
    ours = issue_ca("ours")
    cas = [issue_ca("old"), issue_ca("ours", key=ours.key, days=(-400, -1))]
    cas.insert(position, ours)
    (tmp_path / "ca").mkdir()
    (tmp_path / "ca/ca.pem").write_bytes(b"".join(ca.pem for ca in cas))
    (tmp_path / "ca/ca-key.pem").write_bytes(ours.key_pem)

    assert json.loads(tls_init(tmp_path, "a=127.0.0.1").stdout)["warning"] is None
    x509.load_pem_x509_certificate((tmp_path / "ca/a.pem").read_bytes()).verify_directly_issued_by(ours.certificate)


@pytest.mark.parametrize("curve", [ec.SECP521R1(), ec.SECP256K1()], ids=lambda curve: curve.name)
@pytest.mark.parametrize("owner", ["ca", "a"])
def test_no_certificate_is_issued_that_nodes_reject_for_a_curve(
    tmp_path: Path, owner: str, curve: ec.EllipticCurve
) -> None:
    unsupported = issue_ca("ours", key=ec.generate_private_key(curve))
    (tmp_path / f"{owner}-key.pem").write_bytes(unsupported.key_pem)
    if owner == "ca":
        (tmp_path / "ca.pem").write_bytes(unsupported.pem)

    with pytest.raises(CliError, match=f"{owner}-key.pem: the key's curve is {curve.name}"):
        Authority(tmp_path, 30).provide("a", ["127.0.0.1"], "node")
    assert not (tmp_path / "a.pem").exists()


@pytest.mark.parametrize("other_count", [0, 1])
def test_a_ca_with_trust_settings_is_not_called_damaged_or_foreign(tmp_path: Path, other_count: int) -> None:
    ours = issue_ca("ours")
    labelled = ours.pem.replace(b" CERTIFICATE-", b" TRUSTED CERTIFICATE-")
    (tmp_path / "ca.pem").write_bytes(issue_ca("other").pem * other_count + labelled)
    (tmp_path / "ca-key.pem").write_bytes(ours.key_pem)

    with pytest.raises(CliError, match="TRUSTED CERTIFICATE sections are not read"):
        Authority(tmp_path, 30)


def test_a_lifetime_that_the_ca_cuts_short_is_reported(tmp_path: Path) -> None:
    ca = issue_ca("ours", days=(-400, 20))
    (tmp_path / "ca").mkdir()
    (tmp_path / "ca/ca.pem").write_bytes(ca.pem)
    (tmp_path / "ca/ca-key.pem").write_bytes(ca.key_pem)

    expected = f"expires on {ca.certificate.not_valid_after_utc:%Y-%m-%d}, so new certificates end then"
    assert expected in tls_init(tmp_path, "a=127.0.0.1", output="table").stdout
    assert expected in json.loads(tls_init(tmp_path, "b=127.0.0.1").stdout)["warning"]


def test_an_unused_ca_in_the_file_of_a_node_is_not_taken_for_its_certificate(tmp_path: Path) -> None:
    assert tls_init(tmp_path, "a=127.0.0.1").returncode == 0
    own = tmp_path / "ca/a.pem"
    own.write_bytes(issue_ca("retired", issue_ca("old root")).pem + own.read_bytes())
    done = tls_init(tmp_path, "a=127.0.0.1")
    assert done.returncode == 0, done.stderr
