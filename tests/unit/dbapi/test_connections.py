"""The DB-API module, compared with `sqlite3`."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from raftify_ffi import dbapi
from support.harness import ProcessCluster, serve
from support.running.processes import free_ports

pytestmark = pytest.mark.xdist_group("dbapi")


@pytest.mark.deep
def test_a_new_connection_reaches_a_new_cluster_at_the_same_address(tmp_path: Path) -> None:
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    with ExitStack() as stack:
        for name in ("first", "second"):
            with ProcessCluster(tmp_path / name, serve("--sql"), {1: addr}):
                stack.enter_context(closing(dbapi.connect(f"raftify://{addr}", 60))).execute("CREATE TABLE t (v)")


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("data.db", "not the URL of a cluster"),
        ("raftify://127.0.0.1:1,127.0.0.1:2", "not the address of one node"),
        ("raftify://127.0.0.1", "not the address of one node"),
        ("raftify://127.0.0.1:1?nodes=127.0.0.1:2", "'nodes' is unknown"),
        ("raftify://127.0.0.1:1?timeout=nan", "number of seconds"),
        ("raftify://127.0.0.1:1?tls_ca=ca.pem", "tls_cert is missing"),
    ],
)
def test_an_invalid_url_is_explained(url: str, reason: str) -> None:
    with pytest.raises(dbapi.ProgrammingError, match=reason):
        dbapi.connect(url)
