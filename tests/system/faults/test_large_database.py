"""SQL nodes handle a database that is much larger than their memory. Run with `-s` to see their peak memory."""

import sys
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from raftify_ffi import dbapi
from support.faults.limited_nodes import SERVE_SQL, LimitedNodes

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux"),
]

TIMEOUT_S = 600
ROWS, BATCH_ROWS = 1_000_000, 50_000
FILL = """
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)
INSERT INTO t SELECT randomblob(100), zeroblob(900) FROM n
"""


def test_nodes_with_256_mib_index_a_table_of_1_gb() -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))  # pytest would keep gigabytes
        nodes = LimitedNodes(directory, 256, SERVE_SQL, stack)
        url = nodes.cluster.url(timeout=TIMEOUT_S)
        db = stack.enter_context(closing(dbapi.connect(url, timeout=TIMEOUT_S, autocommit=True)))
        with nodes.phase("fill"):
            db.execute("CREATE TABLE t (key BLOB, body BLOB)")
            for _ in range(ROWS // BATCH_ROWS):
                db.execute(FILL, [BATCH_ROWS])
        with nodes.phase("index"):
            db.execute("CREATE INDEX by_key ON t (key)")
            assert db.execute("SELECT count(key) FROM t INDEXED BY by_key").fetchall() == [(ROWS,)]
            nodes.cluster.wait_settled(TIMEOUT_S)
