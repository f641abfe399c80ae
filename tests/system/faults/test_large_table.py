"""Django and the CLI read a table that is much larger than the memory of the nodes and of the client."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from raftify_ffi import dbapi
from raftify_ffi.kit import SqliteStore
from support.faults.limited_nodes import SERVE_SQL, SETTINGS, LimitedNodes
from support.harness import serve
from support.locations import PROGRAMS
from support.polling import TIMEOUT
from support.sql.clusters import connect

TABLE_MB = 1000
NODE_MB = 256
CLIENT_MB = 100
#: A busy machine can need more than the default of a minute for the whole table.
TRANSFER_TIMEOUT_S = 600
ROW_BYTES = 10_000
ROWS_PER_MB = 1_000_000 // ROW_BYTES
FILL = f"""
INSERT INTO django_session WITH RECURSIVE n(i) AS (SELECT :first UNION ALL SELECT i + 1 FROM n LIMIT :count)
SELECT format('key-%08d', i), hex(zeroblob({ROW_BYTES // 2})), '2030-01-01 00:00:00' FROM n
"""
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(1500)]


def test_a_table_is_read_whole_with_little_memory(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, NODE_MB, serve("--sql", "--state-quota=none", **SETTINGS), stack)
        url = f"{nodes.cluster.url()}&statement_timeout={TRANSFER_TIMEOUT_S}"

        def count_keys(*arguments: str) -> int:
            """Runs the reader into a pipe, and counts the lines with a key."""
            command = [sys.executable, str(PROGRAMS / "large_table_reader.py"), url, *arguments]
            with (
                nodes.phase(" ".join(arguments)),
                subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as reader,
            ):
                count, errors = sum(b"key-" in line for line in reader.stdout), reader.stderr.read().decode()
            assert reader.returncode == 0, errors
            print(f"the client grew by {int(errors)} MiB")
            assert int(errors) < CLIENT_MB, arguments
            return count

        with nodes.phase("fill"), closing(dbapi.connect(url, isolation_level=None)) as db:
            db.execute("CREATE TABLE django_session (session_key PRIMARY KEY, session_data, expire_date datetime)")
            for done in range(0, TABLE_MB, 10):
                db.execute(FILL, {"first": done * ROWS_PER_MB, "count": 10 * ROWS_PER_MB})
        everything = "SELECT * FROM django_session"
        for arguments in (["dumpdata"], ["iterator"], ["cli", everything], ["cli", ".dump"]):
            assert count_keys(*arguments) == TABLE_MB * ROWS_PER_MB, arguments
        # Drawing a table is too slow for all of it.
        assert count_keys("cli", "-o", "table", f"{everything} LIMIT {10 * ROWS_PER_MB}") == 10 * ROWS_PER_MB


async def test_one_client_receives_many_large_results_at_once(tmp_path: Path) -> None:
    """Together they need more than a node's memory pool, and more than the queries that it runs for one connection."""
    sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 25) SELECT zeroblob(100000) FROM n"

    async def count_rows() -> int:
        return len(await SqliteStore.on(client).query(sql, timeout=TIMEOUT))

    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, NODE_MB, SERVE_SQL, stack)
        async with connect(*nodes.addrs.values()) as client:
            await count_rows()
            with nodes.phase("queries"):
                assert await asyncio.gather(*(count_rows() for _ in range(150))) == [25] * 150
