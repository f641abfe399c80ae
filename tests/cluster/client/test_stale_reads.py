"""Stale reads through a client need no majority, whichever API makes them."""

import asyncio
import pickle
import socket
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    InvalidArgument,
    InvalidConfig,
    NoLeader,
    Raft,
    RaftServiceClient,
    Replicated,
    command,
    connect_blocking,
    dbapi,
    kit,
    query,
)
from raftify_ffi.kit import SqliteStore
from support.harness import LoopCluster, free_addrs, quick_config
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, raftify_cli


class Tally(Replicated):
    count: int

    def __init__(self) -> None:
        self.count = 0

    @command
    def add(self) -> None:
        self.count += 1

    @query
    def total(self) -> int:
        return self.count


def stale_url(*addrs: str) -> str:
    return f"raftify://{addrs[0]}?level=stale&timeout={TIMEOUT}" + "".join(f"&node={addr}" for addr in addrs[1:])


async def lose_majority(cluster: LoopCluster[Any]) -> str:
    """Leaves only the last node running, without a leader. Returns a URL for stale reads."""
    await cluster.settle()
    await asyncio.gather(cluster[1].kill(settle=False), cluster[2].kill(settle=False))
    await until(lambda: cluster[3].status.leader_id is None)
    return stale_url(*cluster.addrs.values())


@contextmanager
def silent_addresses(count: int) -> Iterator[list[str]]:
    """Yields addresses that accept connections and never reply."""
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        yield [f"127.0.0.1:{server.getsockname()[1]}" for server in servers]


async def test_typed_queries_are_stale_reads_with_that_level_and_commands_are_rejected(tmp_path: Path) -> None:
    async with LoopCluster(Tally, tmp_path) as cluster:
        await cluster.call(Tally.add)
        async with RaftServiceClient.connect(stale_url(*cluster.addrs.values())) as earlier:
            await earlier.call(Tally.total)
            with pytest.raises(InvalidArgument, match="read-only") as raised:
                await earlier.call(Tally.add)
            assert raised.value.committed is False
            url = await lose_majority(cluster)
            assert await earlier.call(Tally.total) == 1
        async with pickle.loads(pickle.dumps(RaftServiceClient.connect(url))) as later:
            assert await later.call(Tally.total) == 1
        with silent_addresses(2) as silent, closing(connect_blocking(stale_url(*silent, cluster.addrs[3]))) as blocking:
            assert await asyncio.to_thread(blocking.call, Tally.total) == 1


async def test_a_node_that_restarts_alone_serves_the_state_in_its_log(tmp_path: Path) -> None:
    async with LoopCluster(Tally, tmp_path) as cluster:
        await cluster.call(Tally.add)
        await cluster.settle()
        await cluster[3].raft.snapshot()
        url = await lose_majority(cluster)
        await cluster[3].kill()
        async with RaftServiceClient.connect(url) as client:
            _, total = await asyncio.gather(cluster[3].start(settle=False), client.call(Tally.total))
        assert total == 1


async def test_a_node_that_has_not_joined_does_not_serve_its_empty_state(tmp_path: Path) -> None:
    async with LoopCluster(Tally, tmp_path, nodes=1) as cluster:
        await cluster.call(Tally.add)
        (addr,) = free_addrs(1)
        async with Raft.build(4, addr, Tally(), quick_config(tmp_path), {4: addr, **cluster.addrs}):
            for url in (stale_url(addr), stale_url(addr, cluster.addrs[1])):
                async with RaftServiceClient.connect(url) as client:
                    assert await client.call(Tally.total) == 1

            await cluster[1].stop()
            async with RaftServiceClient.connect(stale_url(addr)) as client:
                await client.status()
                await times_out(
                    lambda limit: client.within(limit).call(Tally.total),
                    NoLeader,
                    "has not joined a cluster",
                    first=1.0,
                )


async def test_the_kit_can_be_read_without_a_majority(tmp_path: Path) -> None:
    async with LoopCluster(kit.SharedState, tmp_path) as cluster:
        async with kit.connect(*cluster.addrs.values()) as shared:
            await shared.within(TIMEOUT).dict("d").set("key", "value", ttl="1h")
            await shared.within(TIMEOUT).counter("c").add(2)
            await shared.within(TIMEOUT).queue("q").put("job")
        url = await lose_majority(cluster)
        async with kit.connect(url) as shared:
            assert await shared.dict("d").contents() == {"key": "value"}
            assert await shared.counter("c").value() == 2
            assert (await shared.queue("q").counts()).waiting == 1
            with pytest.raises(InvalidArgument, match="read-only"):
                await shared.dict("d").set("key", "other")
            with pytest.raises(InvalidArgument, match="read-only"):
                async with shared.lock("l"):
                    pass
        with closing(kit.connect_blocking(url)) as blocking:
            assert await asyncio.to_thread(blocking.dict("d").get, "key") == "value"


async def test_sql_can_be_read_without_a_majority(tmp_path: Path) -> None:
    def read_blocking(url: str, *addrs: str) -> None:
        with connect_blocking(*addrs) as client:
            assert SqliteStore.on(client).query("SELECT n FROM t", level="stale", timeout=TIMEOUT) == [(1,)]
        for autocommit in (True, False):
            with closing(dbapi.connect(url, autocommit=autocommit)) as connection:
                for _ in range(2):
                    assert connection.execute("SELECT n FROM t").fetchall() == [(1,)]
                with pytest.raises(sqlite3.ProgrammingError, match="read-only"):
                    connection.execute("DELETE FROM t")
        stale_sql = ("sql", "--stale", "--timeout", "50", ",".join(addrs))
        assert answer(raftify_cli(tmp_path, *stale_sql, "SELECT n FROM t")) == [{"n": 1}]
        assert "VALUES(1)" in raftify_cli(tmp_path, *stale_sql, ".dump").stdout

    async with LoopCluster(lambda node_id: SqliteStore(tmp_path / f"{node_id}.db"), tmp_path) as cluster:
        addrs = cluster.addrs.values()
        async with RaftServiceClient.connect(*addrs) as client:
            db = SqliteStore.on(client)
            await db.execute("CREATE TABLE t AS SELECT 1 AS n", timeout=TIMEOUT)
            url = await lose_majority(cluster)
            assert await db.query("SELECT n FROM t", level="stale", timeout=TIMEOUT) == [(1,)]
        await asyncio.to_thread(read_blocking, url, *addrs)


def test_an_unknown_level_is_rejected() -> None:
    with pytest.raises(InvalidConfig, match="level='none': it must be linearizable or stale"):
        RaftServiceClient.connect("raftify://127.0.0.1:1?level=none")
