"""A node whose state differs from an agreeing majority is held back until a repair (S25, state digests)."""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Applied,
    Datastore,
    NotLeader,
    Overloaded,
    RaftServiceClient,
    RaftTimeout,
    Replicated,
    Table,
    command,
    dbapi,
    kit,
    query,
)
from raftify_ffi._archive.directory import Directory
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit import SharedState, SqliteStore
from support.archive.archiver import archived, archiving
from support.harness import LoopCluster
from support.polling import TIMEOUT, until
from support.replicated.verified import compare_all
from support.running.cli_runner import answer, failure, raftify_cli
from support.sql.clusters import stores

#: The node that the tests damage.
ODD = 3


class Notes(Replicated):
    texts: Table[str, str]

    def __init__(self) -> None:
        self.texts = Table()

    @command
    def put(self, key: str, text: str) -> None:
        self.texts[key] = text

    @query
    def get(self, key: str) -> str:
        return self.texts[key]


class StoredNotes(Datastore):
    texts: Table[str, str]

    @command
    def put(self, key: str, text: str) -> None:
        self.texts[key] = text

    @query
    def get(self, key: str) -> str:
        return self.texts[key]


class Text:
    """A store of bytes."""

    def __init__(self) -> None:
        self.text = b""

    def apply(self, command: bytes, applied: Applied) -> bytes:
        self.text = command
        return b""

    def query(self, data: bytes) -> bytes:
        return self.text

    def snapshot(self) -> bytes:
        return self.text

    def restore(self, snapshot: bytes) -> None:
        self.text = snapshot

    def state_digest(self) -> bytes:
        return hashlib.sha256(self.text).digest()


class OfClass:
    """Writes, reads and damages one value of a kind of store. `target` is a node or a client."""

    def __init__(self, cls: Any) -> None:
        self.cls = cls

    def factory(self, directory: Path) -> Any:
        return self.cls

    async def write(self, target: Any, text: str) -> None:
        await target.call(self.cls.put, "a", text)

    async def read(self, target: Any) -> str:
        return await target.call(self.cls.get, "a")

    def damage(self, store: Any, directory: Path) -> None:
        Table.__setitem__(store.texts, "a", "modified")  # the base class has no guard


class OfBytes:
    def factory(self, directory: Path) -> Any:
        return Text

    async def write(self, target: Any, text: str) -> None:
        await target.propose(text.encode())

    async def read(self, target: Any) -> str:
        return (await target.query(b"")).decode()

    def damage(self, store: Any, directory: Path) -> None:
        store.text = b"modified"


class OfKit:
    def factory(self, directory: Path) -> Any:
        return SharedState

    async def write(self, target: Any, text: str) -> None:
        await kit.on(target).dict("texts").set("a", text)

    async def read(self, target: Any) -> str:
        return await kit.on(target).dict("texts").get("a")

    def damage(self, store: Any, directory: Path) -> None:
        store.counters.numbers["visits"] = 7


class OfSql:
    def factory(self, directory: Path) -> Any:
        return stores(directory)

    async def write(self, target: Any, text: str) -> None:
        await SqliteStore.on(target).execute("CREATE TABLE IF NOT EXISTS texts (key PRIMARY KEY, text)")
        await SqliteStore.on(target).execute("REPLACE INTO texts VALUES ('a', ?)", (text,))

    async def read(self, target: Any) -> str:
        return (await SqliteStore.on(target).query("SELECT text FROM texts"))[0][0]

    def damage(self, store: Any, directory: Path) -> None:
        for name in (f"{ODD}.db", f"{ODD}.db-wal"):
            with (directory / name).open("r+b") as file:
                if (at := file.read().rfind(b"original")) >= 0:
                    file.seek(at)
                    file.write(b"modified")


KINDS = {
    "class": OfClass(Notes),
    "datastore": OfClass(StoredNotes),
    "bytes": OfBytes(),
    "kit": OfKit(),
    "sql": OfSql(),
}
every_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


def is_outvoted(node: Any) -> bool:
    return "its state is outvoted" in (node.status.error or "")


@asynccontextmanager
async def started(kind: Any, directory: Path, nodes: int = 3) -> AsyncIterator[LoopCluster[Any]]:
    async with LoopCluster(kind.factory(directory), directory, nodes, verify_interval=0) as cluster:
        await kind.write(cluster.leader.raft, "original")
        await cluster.settle()
        yield cluster


async def outvote(cluster: LoopCluster[Any], kind: Any, directory: Path) -> None:
    async def is_found() -> bool:
        """A pass may leave out a node that answers late."""
        return bool((await cluster[1].raft.verify(timeout=TIMEOUT)).differences)

    kind.damage(cluster[ODD].store, directory)
    await until(is_found)
    await until(lambda: is_outvoted(cluster[ODD]) and cluster[1].status.leader_id in (1, 2))
    await cluster.wait_settled()


@every_kind
async def test_an_outvoted_leader_serves_nothing_until_a_repair(tmp_path: Path, kind: Any) -> None:
    async with started(kind, tmp_path) as cluster:
        odd = cluster[ODD]
        await cluster.transfer(odd)
        await outvote(cluster, kind, tmp_path)
        assert "repair ADDR --from 1" in odd.status.error
        assert [is_outvoted(node) for node in cluster.nodes] == [False, False, True]

        for _ in ("before a restart", "after it"):
            assert (await odd.raft.readyz(timeout=0.01))[0] == 503
            with pytest.raises(NotLeader, match="outvoted"):
                await odd.raft.read()
            with pytest.raises(NotLeader, match="outvoted"):
                odd.raft.stale_read(id)
            with pytest.raises(NotLeader, match="outvoted"):
                await odd.raft.propose(b"")
            with pytest.raises(RaftTimeout, match="outvoted"):
                await odd.raft.wait_for(ready=True, timeout=0.01)

            for options in ("", "?level=stale"):
                async with RaftServiceClient.connect(f"raftify://{cluster.addrs[ODD]}{options}") as client:
                    assert await kind.read(client) == "original"
            await odd.restart()

        await cluster[1].raft.repair(1, timeout=TIMEOUT)
        await odd.raft.wait_for(ready=True, timeout=TIMEOUT)
        assert await kind.read(odd.raft) == "original"
        await compare_all(cluster)


async def test_a_clients_watch_leaves_an_outvoted_node_and_its_own_waits_for_the_repair(tmp_path: Path) -> None:
    kind = KINDS["class"]
    async with started(kind, tmp_path) as cluster, RaftServiceClient.connect(cluster.addrs[ODD]) as client:
        remote, local = client.watch(Notes.get, "a"), cluster[ODD].raft.watch(Notes.get, "a")
        assert [await anext(remote), await anext(local)] == ["original"] * 2
        await outvote(cluster, kind, tmp_path)

        waiting = asyncio.ensure_future(anext(local))
        await kind.write(cluster[1].raft, "later")
        await until(partial(anext, remote), lambda text: text == "later")
        await cluster.settle()
        assert not waiting.done()

        await cluster[1].raft.repair(1, timeout=TIMEOUT)
        assert await waiting == "later"


async def test_local_sql_reads_leave_an_outvoted_node(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def read(connection: Any) -> str:
        return connection.execute("SELECT text FROM texts").fetchall()[0][0]

    kind = KINDS["sql"]
    async with started(kind, tmp_path) as cluster:
        url = f"raftify://{cluster.addrs[ODD]}?local={cluster.addrs[ODD]}"
        with closing(await asyncio.to_thread(dbapi.connect, url, check_same_thread=False)) as connection:
            assert await asyncio.to_thread(read, connection) == "original"
            await outvote(cluster, kind, tmp_path)
            assert await asyncio.to_thread(read, connection) == "original"
        assert "queries go over the network" in caplog.text


async def test_an_outvoted_node_rejects_stale_sql_queries_of_its_own_process(tmp_path: Path) -> None:
    kind = KINDS["sql"]
    async with started(kind, tmp_path) as cluster:
        read = partial(SqliteStore.on(cluster[ODD].raft).query, "SELECT text FROM texts", level="stale")
        assert (await read())[0][0] == "original"

        await outvote(cluster, kind, tmp_path)
        # The status can be ahead of the node's events, which this reply follows.
        with pytest.raises(NotLeader, match="outvoted"):
            await cluster[ODD].raft.read()
        with pytest.raises(NotLeader, match="outvoted"):
            await read()


@pytest.mark.parametrize("name", ["class", "datastore"])
async def test_the_cli_shows_an_outvoted_state_and_can_keep_it(tmp_path: Path, name: str) -> None:
    kind = KINDS[name]
    async with started(kind, tmp_path) as cluster:
        await outvote(cluster, kind, tmp_path)
        await cluster[1].raft.call(kind.cls.put, "b", "later")
        await cluster[ODD].stop()
        await cluster[ODD].start()
        cli = partial(asyncio.to_thread, raftify_cli, tmp_path)
        odd, both = cluster.addrs[ODD], f"{cluster.addrs[ODD]},{cluster.addrs[1]}"

        named = await cli("table", "get", odd, "texts", "a")
        assert "modified" in named.stdout, named.stderr
        assert "outvoted" in named.stderr
        assert "later" in (await cli("table", "scan", odd, "texts")).stdout
        assert "modified" in (await cli("table", "export", odd, "texts")).stdout
        assert answer(await cli("table", "get", both, "texts", "a"))["value"] == "original"

        for addr, file, text in ((odd, "odd", "modified"), (both, "both", "original")):
            saved = await cli("snapshot", "save", addr, f"{file}.raft")
            assert ("outvoted" in saved.stderr) == (addr == odd)
            assert answer(await cli("table", "get", f"./{file}.raft", "texts", "a"))["value"] == text

        for command_name in ("health", "verify"):
            done = await cli(command_name, cluster.addrs[1])
            assert done.returncode == ExitCode.UNHEALTHY
            assert "outvoted" in done.stdout + done.stderr

        repaired = await cli("repair", odd, f"--from={ODD}", "--yes", f"--timeout={TIMEOUT}")
        assert repaired.returncode == 0, repaired.stderr
        assert "the majority has outvoted the state of node 3" in repaired.stderr
        await cluster[ODD].raft.wait_for(ready=True, timeout=TIMEOUT)
        assert [await kind.read(node.raft) for node in cluster.nodes] == ["modified"] * 3


async def test_only_a_backup_that_names_an_outvoted_node_gets_its_state(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def senders() -> list[int]:
        return [vars(record)["node_id"] for record in caplog.records if "sent a backup" in record.getMessage()]

    caplog.set_level("INFO", "raftify")
    kind = KINDS["bytes"]
    async with started(kind, tmp_path) as cluster:
        await outvote(cluster, kind, tmp_path)
        await cluster[ODD].raft.backup(tmp_path / "own")
        assert b"original" in (tmp_path / "own").read_bytes()

        async with archiving([cluster.addrs[ODD]], Directory(tmp_path / "archive")) as archiver:
            await archived(archiver, cluster[1].raft)
        assert ODD not in await until(senders, lambda ids: len(ids) >= 2)

        await cluster[1].stop()
        await cluster[2].stop()
        async with RaftServiceClient.connect(cluster.addrs[ODD]) as client:
            await client.backup(tmp_path / "named", timeout=TIMEOUT)
        assert b"modified" in (tmp_path / "named").read_bytes()

        save = ("snapshot", "save", ",".join(cluster.addrs.values()), "any")
        assert "outvoted" in (await asyncio.to_thread(raftify_cli, tmp_path, *save)).stderr
        assert not (tmp_path / "any").exists()


async def test_only_the_operator_recovers_a_cluster_from_an_outvoted_state(tmp_path: Path) -> None:
    kind = KINDS["bytes"]
    async with started(kind, tmp_path) as cluster:
        await outvote(cluster, kind, tmp_path)
        await cluster[1].stop()
        await kind.write(cluster[2].raft, "later")

    recover = partial(asyncio.to_thread, raftify_cli, tmp_path, "recover", "--peers=1=127.0.0.1:7001", "--yes")
    assert "pass only this directory" in failure(await recover("node-1", "node-3"), ExitCode.FAILURE)
    alone = await recover("node-3")
    assert alone.returncode == 0
    assert "had outvoted" in alone.stderr


async def test_without_an_agreeing_majority_only_the_alarm_is_raised(tmp_path: Path) -> None:
    kind = KINDS["bytes"]
    async with started(kind, tmp_path) as cluster:
        cluster[2].store.text = b"other"
        kind.damage(cluster[ODD].store, tmp_path)
        await until(cluster[1].raft.verify, lambda found: found.differences and len(found.last.compared) == 3)
        await cluster.settle()
        assert [await kind.read(node.raft) for node in cluster.nodes] == ["original", "other", "modified"]


@pytest.mark.deep
@every_kind
async def test_equal_states_are_not_outvoted_amid_overload_snapshots_and_restarts(tmp_path: Path, kind: Any) -> None:
    async def keep_writing(client: RaftServiceClient) -> None:
        for number in range(10**9):
            with suppress(Overloaded, RaftTimeout):
                await kind.write(client, str(number))
            await asyncio.sleep(0.001)

    settings = {"verify_interval": 0.01, "snapshot_entries": 20, "trailing_entries": 5, "max_pending_proposals": 8}
    async with (
        LoopCluster(kind.factory(tmp_path), tmp_path, **settings) as cluster,
        RaftServiceClient.connect(*cluster.addrs.values(), session=True) as client,
    ):
        writers = [asyncio.ensure_future(keep_writing(client)) for _ in range(32)]
        try:
            for node in cluster.nodes:
                await node.kill()
                index = cluster.leader.status.last_index
                await until(lambda index=index: any(one.status.snapshot_index > index + 5 for one in cluster.nodes))
                await node.start()
        finally:
            for writer in writers:
                writer.cancel()
            await asyncio.gather(*writers, return_exceptions=True)

        await compare_all(cluster)
        assert not any(map(is_outvoted, cluster.nodes))
