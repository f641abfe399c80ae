"""A file system may have less room for a node than it reports, or report another size at each start."""

import os
import sqlite3
import subprocess
from contextlib import closing, suppress

import pytest

from raftify_ffi import dbapi
from raftify_ffi._capacity.plan import DiskPlan
from raftify_ffi.cli._serve import _default_sql_quota
from support.harness import ProcessCluster, serve
from support.plugins.skips import need, not_applicable
from support.polling import eventually
from support.running.processes import free_ports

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
    with ProcessCluster(tmp_path, serve("--sql", environment={**os.environ, "LD_PRELOAD": str(shim)}), {1: addr}):
        execute(addr, "CREATE TABLE t (v)")
        (tmp_path / "full").touch()
        with pytest.raises(sqlite3.OperationalError):
            execute(addr, "INSERT INTO t VALUES (1)", seconds=5)
        (tmp_path / "full").unlink()
        assert execute(addr, "SELECT v FROM t") == [(1,)]


@pytest.fixture
def subvolume(tmp_path):
    need("mkfs.btrfs", "btrfs")
    with (image := tmp_path / "disk.img").open("xb") as file:
        file.truncate(4 << 30)
    (disk := tmp_path / "disk").mkdir()
    subprocess.run(["mkfs.btrfs", "-q", image], check=True)
    if subprocess.run(["mount", "-o", "loop,commit=1", image, disk], check=False).returncode:
        not_applicable("this user may not mount btrfs")
    try:
        subprocess.run(["btrfs", "quota", "enable", disk], check=True)
        subprocess.run(["btrfs", "subvolume", "create", disk / "node"], check=True)
        yield disk / "node"
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)
        image.unlink()


@pytest.mark.deep
@pytest.mark.parametrize("options", [[], ["-e"]], ids=["referenced", "exclusive"])
def test_a_node_rejects_writes_before_it_reaches_the_quota_of_a_btrfs_subvolume(subvolume, options):
    addr, insert, rows = f"127.0.0.1:{free_ports(1)[0]}", "INSERT INTO t VALUES (randomblob(200000))", 0

    def is_accepted():
        with suppress(sqlite3.OperationalError):
            return execute(addr, insert) == []

    subprocess.run(["btrfs", "qgroup", "limit", *options, "200M", subvolume], check=True)
    with ProcessCluster(subvolume, serve("--sql"), {1: addr}):
        execute(addr, "CREATE TABLE t (v)")
        with pytest.raises(sqlite3.OperationalError, match="disk space"):
            while True:
                execute(addr, insert)
                rows += 1
    assert rows > 100
    with ProcessCluster(subvolume, serve("--sql"), {1: addr}):
        assert execute(addr, "SELECT count(*) FROM t") == [(rows,)]
        execute(addr, "DELETE FROM t WHERE rowid = 1")
        subprocess.run(["btrfs", "qgroup", "limit", *options, "800M", subvolume], check=True)
        for _ in range(50):
            eventually("a write is accepted", is_accepted)


def test_the_default_quota_does_not_shrink_with_the_disk(tmp_path):
    first, smaller, larger = (_default_sql_quota(DiskPlan(size << 30), tmp_path / "data.db") for size in (40, 10, 80))
    assert first == smaller < larger
