"""Uses an installed package as a program would, with nothing but its required dependencies.

Usage, in an empty directory: python -I smoke_test.py
"""

import asyncio
import importlib
import pkgutil
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import raftify_ffi
from raftify_ffi import Config, Raft, Replicated, command, connect_blocking, dbapi, query
from raftify_ffi.kit import SqliteStore

ANY_PORT = "127.0.0.1:0"
TIMEOUT = 120
CALLS = 200
RUN_WHEN_IMPORTED = {"__main__", "_build_ffi", "hook-raftify_ffi"}
NEED_OTHER_PACKAGES = {"contrib", "_sqlalchemy", "_alembic", "gevent_support", "s3"}


class Counter(Replicated):
    value: int = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

    @query
    def get(self) -> int:
        return self.value


def import_every_module() -> None:
    skipped = RUN_WHEN_IMPORTED | NEED_OTHER_PACKAGES
    for module in pkgutil.walk_packages(raftify_ffi.__path__, "raftify_ffi."):
        if skipped.isdisjoint(module.name.split(".")):
            importlib.import_module(module.name)


async def restart_from_a_snapshot() -> None:
    config = Config(log_dir="restarted", request_timeout=TIMEOUT)
    for count in (1, 2):
        async with Raft.build(1, ANY_PORT, Counter(), config) as raft:
            await raft.wait_for(leader=True, timeout=TIMEOUT)
            assert await raft.call(Counter.add, 1) == count
            assert await raft.call(Counter.get) == count
            await raft.snapshot(timeout=TIMEOUT)


def call_from_threads() -> None:
    """Blocking nodes and clients run our own event loop, which overrides private methods of asyncio."""
    config = Config(log_dir="threads", request_timeout=TIMEOUT)
    with (
        Raft.build_blocking(1, ANY_PORT, Counter(), config=config) as node,
        connect_blocking(f"raftify://{node.addr}?timeout={TIMEOUT}") as client,
        ThreadPoolExecutor(8) as threads,
    ):
        node.wait_for(ready=True, timeout=TIMEOUT)
        callers = [node, client] * (CALLS // 2)
        counts = threads.map(lambda caller: caller.call(Counter.add, 1), callers)
        assert sorted(counts) == list(range(1, CALLS + 1))
        assert client.call(Counter.get) == CALLS


def commit_to_the_bundled_sqlite() -> None:
    config = Config(log_dir="sql", request_timeout=TIMEOUT)
    with Raft.build_blocking(1, ANY_PORT, SqliteStore("data.db"), config=config) as node:
        node.wait_for(ready=True, timeout=TIMEOUT)
        with closing(dbapi.connect(f"raftify://{node.addr}?timeout={TIMEOUT}")) as connection:
            connection.execute("CREATE TABLE numbers (number)")
            connection.execute("INSERT INTO numbers VALUES (7)")
            connection.commit()
            assert connection.execute("SELECT number FROM numbers").fetchall() == [(7,)]


def main() -> None:
    import_every_module()
    asyncio.run(restart_from_a_snapshot())
    call_from_threads()
    commit_to_the_bundled_sqlite()

    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        assert not sys._is_gil_enabled(), "a dependency has turned the GIL back on"
    print("served from", raftify_ffi.__file__)


if __name__ == "__main__":
    main()
