"""Certificates: a cluster that has them, peers that have none or others, and their replacement
while the cluster runs."""

from pathlib import Path

import pytest

from raftify_ffi import Raft, TlsConfig, TlsError
from support.harness import free_addrs, quick_config
from support.plugins.skips import need
from support.running.processes import run_command
from support.state_machines.stores import KeyValue

MAKE_PAIR = """
set -e
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:$1 -nodes -$2 -subj /CN=ca -keyout ca-key.pem -out ca.pem
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:$1 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1 \\
    -addext extendedKeyUsage=serverAuth,clientAuth -keyout key.pem -out node.csr
openssl x509 -req -in node.csr -CA ca.pem -CAkey ca-key.pem -$2 -copy_extensions copyall -out cert.pem
"""


@pytest.mark.parametrize(("curve", "digest"), [("P-521", "sha512"), ("P-256", "sha512")])
async def test_certificates_of_a_kind_that_is_not_supported_are_refused_with_the_kinds_that_are(
    curve: str, digest: str, tmp_path: Path
) -> None:
    need("openssl")
    made = run_command(["sh", "-c", MAKE_PAIR, "sh", curve, digest], tmp_path)
    assert made.returncode == 0, made.stderr
    tls = TlsConfig(tmp_path / "cert.pem", tmp_path / "key.pem", tmp_path / "ca.pem")
    raft = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path, tls=tls), None)
    with pytest.raises(TlsError, match=r"EC P-256 \(signed with SHA-256 or SHA-384\), EC P-384"):
        await raft.run()
