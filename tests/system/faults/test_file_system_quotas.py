"""A file system may have less room for a node than it reports, or report another size at each start."""

import os
import sqlite3
import subprocess
from contextlib import closing

import pytest
from processes import free_ports
from skips import need
from sql_nodes import node

from raftify_ffi import dbapi
from raftify_ffi._capacity.plan import DiskPlan
from raftify_ffi.cli._serve import _default_sql_quota

#: Fails the writes to SQLite's write-ahead log with EDQUOT while the file `full` exists.
QUOTA = r"""
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
ssize_t pwrite(int file, const void *data, size_t size, off_t at) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (!access("full", F_OK) && readlink(link, path, sizeof path - 1) > 0 && strstr(path, "-wal"))
        return errno = EDQUOT, -1;
    return syscall(SYS_pwrite64, file, data, size, at);
}
ssize_t pwrite64(int file, const void *data, size_t size, off_t at) { return pwrite(file, data, size, at); }
"""


def execute(addr, sql, seconds=60):
    url = f"raftify://{addr}?timeout=60&statement_timeout={seconds}"
    with closing(dbapi.connect(url, isolation_level=None)) as db:
        return db.execute(sql).fetchall()


def test_a_node_waits_at_a_quota_as_on_a_full_disk(tmp_path):
    need("cc")
    shim, addr = tmp_path / "quota.so", f"127.0.0.1:{free_ports(1)[0]}"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", shim, "-"], input=QUOTA, text=True, check=True)
    with node(tmp_path, 1, [addr], environment={**os.environ, "LD_PRELOAD": str(shim)}):
        execute(addr, "CREATE TABLE t (v)")
        (tmp_path / "full").touch()
        with pytest.raises(sqlite3.OperationalError):
            execute(addr, "INSERT INTO t VALUES (1)", seconds=5)
        (tmp_path / "full").unlink()
        assert execute(addr, "SELECT v FROM t") == [(1,)]


def test_the_default_quota_does_not_shrink_with_the_disk(tmp_path):
    first, smaller, larger = (_default_sql_quota(DiskPlan(size << 30), tmp_path / "data.db") for size in (40, 10, 80))
    assert first == smaller < larger
