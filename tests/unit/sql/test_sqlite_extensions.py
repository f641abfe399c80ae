"""Native extensions on the nodes, with sqlite-vec as the example."""

from __future__ import annotations

import asyncio
import ctypes
import json
import os
import platform
import random
import shutil
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from cli_runner import raftify_cli
from cluster import free_addrs, one_node, quick_config
from leader_failures import Failure
from native_sql import native_sql
from skips import need
from sqlite_clusters import TIMEOUT_S, connect
from sqlite_store import copied, opened

from raftify_ffi import InvalidConfig, Raft, Refused
from raftify_ffi._ffi.offline import rebuild
from raftify_ffi._sql.node.pages.library import Stopped
from raftify_ffi.kit import Database, SqliteStore
from raftify_ffi.testing import RaftClusters

CREATE = "CREATE VIRTUAL TABLE items USING vec0(embedding float[4], kind text, +note text, chunk_size=8)"
SEARCH = "SELECT rowid, note, round(distance, 4) FROM items WHERE embedding MATCH '[1,2,3,4]' AND k = 20 AND kind = 'a'"


def insert(first: int, count: int) -> str:
    chance = random.Random(first)
    rows = [
        f"({id}, '{[chance.randrange(9999) / 1000 for _ in range(4)]}', '{'ab'[id % 2]}', 'note {id}')"
        for id in range(first, first + count)
    ]
    return f"INSERT INTO items (rowid, embedding, kind, note) VALUES {', '.join(rows)}"


#: The second insert follows the deletion of whole chunks, which leaves gaps in the row ids of the shadow tables.
WRITES = [
    *(CREATE, insert(1, 60), "DELETE FROM items WHERE rowid < 30", insert(100, 20)),
    "UPDATE items SET embedding = '[1,2,3,5]' WHERE rowid = 40",
]


@pytest.fixture
def vec() -> str:
    """The path of sqlite-vec, without its suffix."""
    return str(pytest.importorskip("sqlite_vec").loadable_path())


class Plain(NamedTuple):
    """A database that the `sqlite3` shell has written."""

    path: Path
    rows: list[tuple[Any, ...]]


@pytest.fixture
def plain(tmp_path: Path, vec: str) -> Plain:
    need("sqlite3")
    script = ";\n".join([f".load '{vec}'\n{WRITES[0]}", *WRITES[1:], SEARCH])
    output = subprocess.check_output(["sqlite3", "-bail", "-json", tmp_path / "plain.db"], input=script, text=True)
    rows = [tuple(row.values()) for row in json.loads(output)]
    assert len(rows) == 20
    return Plain(tmp_path / "plain.db", rows)


@pytest.fixture
async def raft(tmp_path: Path, vec: str) -> AsyncIterator[Raft[Any]]:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", extensions=[vec])) as node:
        yield node


async def search(db: Database) -> list[Any]:
    assert await db.query("PRAGMA integrity_check", timeout=TIMEOUT_S) == [("ok",)]
    return list(await db.query(SEARCH, timeout=TIMEOUT_S))


async def sql(directory: Path, addr: str, *options: str, stdin: bytes = b"") -> str:
    done = await asyncio.to_thread(raftify_cli, directory, "sql", "--timeout=120", *options, addr, stdin=stdin)
    assert done.returncode == 0, done.stderr
    return done.stdout


async def test_a_search_matches_plain_sqlite_after_a_failover_a_vacuum_and_a_restore(
    tmp_path: Path, raft_cluster: RaftClusters, failure: Failure, vec: str, plain: Plain
) -> None:
    cluster = await raft_cluster(lambda id: SqliteStore(tmp_path / f"{id}.db", extensions=[vec]))
    async with connect(*cluster.addrs.values()) as client:
        db = SqliteStore.on(client)
        await db.transaction(WRITES[:2])
        async with db.begin() as tx:
            await tx.execute(WRITES[2])
            await tx.execute(WRITES[3])
            await tx.query(SEARCH)
            await failure.fail(cluster.leader)
            await tx.execute(WRITES[4])
        for node in cluster.nodes:
            assert not node.is_running or await search(SqliteStore.on(node.raft)) == plain.rows
        await db.execute("VACUUM")
        assert await search(db) == plain.rows
        await client.backup(tmp_path / "backup")
    (addr,), store = free_addrs(1), SqliteStore(tmp_path / "restored.db", extensions=[vec])
    rebuild(tmp_path / "backup", tmp_path / "restored", {1: addr})
    async with Raft.build(1, addr, store, quick_config(tmp_path / "restored")) as restored:
        assert await search(SqliteStore.on(restored)) == plain.rows


async def test_a_search_matches_plain_sqlite_after_each_kind_of_import(
    tmp_path: Path, raft: Raft[Any], plain: Plain
) -> None:
    db, shell_dump, own_dump = SqliteStore.on(raft), tmp_path / "shell.sql", tmp_path / "own.sql"
    shell_dump.write_bytes(subprocess.check_output(["sqlite3", plain.path, ".dump --preserve-rowids"]))
    for source in (plain.path, shell_dump, own_dump):
        await sql(tmp_path, raft.addr, "--import", str(source))
        assert await search(db) == plain.rows
        own_dump.write_text(await sql(tmp_path, raft.addr, stdin=b".dump\n"))
        await db.execute(insert(200, 20), timeout=TIMEOUT_S)
        await db.execute("DROP TABLE items", timeout=TIMEOUT_S)


async def test_a_node_without_the_extension_applies_pages_and_names_the_option(tmp_path: Path, vec: str) -> None:
    async with opened(tmp_path / "data.db", extensions=[vec]) as db, opened(tmp_path / "bare.db") as bare:
        await db.run(*WRITES)
        await bare.replay(*db.log)
        await bare.restart()
        for query in (SEARCH, "SELECT vec_version()"):
            with pytest.raises(Refused, match=r"no such .*--extension"):
                await bare.ask(query)
        for refusal in await bare.run(insert(200, 1), "DROP TABLE items", CREATE.replace("items", "other")):
            assert isinstance(refusal, Refused) and "--extension" in str(refusal)
        assert await bare.run("CREATE TABLE t (v)", "VACUUM") == [[], []]
        expected = await db.ask(SEARCH)
        await db.methods.restore_chunks(await copied(bare))
        assert await db.ask(SEARCH) == expected


async def test_clients_still_cannot_load_extensions_or_use_other_modules(tmp_path: Path, vec: str) -> None:
    async with opened(tmp_path / "data.db", extensions=[vec]) as db:
        with pytest.raises(Refused, match=r"load_extension\(\) is not supported"):
            await db.ask("SELECT load_extension(?)", vec)
        writes = [f"SELECT load_extension('{vec}')", "CREATE VIRTUAL TABLE t USING sqlite_dbpage"]
        for refusal in await db.run(*writes, CREATE.replace("items", "temp.items")):
            assert isinstance(refusal, Refused) and refusal.code == "sqlite3.NotSupportedError"


def test_a_search_that_is_stopped_for_time_or_memory_leaves_the_connections_usable(tmp_path: Path, vec: str) -> None:
    vector = "vec_f32(zeroblob(4 * 3072))"  # a search allocates 12 MiB for a chunk of these
    query = f"SELECT rowid FROM large WHERE embedding MATCH {vector} AND k = 1"
    with native_sql(tmp_path) as db:
        db.writer.load_extension(vec)
        db.reader.load_extension(vec)
        db.reader.create_function("interrupt", 0, lambda: db.reader.interrupt() or 0)
        db.write("CREATE VIRTUAL TABLE large USING vec0(embedding float[3072])")
        with pytest.raises(Stopped, match="interrupt"):
            db.query(f"{query} + interrupt()")
        assert db.query(query) == []
    with native_sql(tmp_path, max_write_memory=1 << 20) as db:
        db.writer.load_extension(vec)
        with pytest.raises(Stopped, match="max_write_memory"):
            db.write(query)
        assert db.write("SELECT count(*) FROM large") == [[(0,)]]


async def test_on_connect_sees_the_extensions_and_a_relative_path_outlives_its_file(
    tmp_path: Path, vec: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (library,) = Path(vec).parent.glob("vec0.*")
    shutil.copy(library, tmp_path)
    monkeypatch.chdir(tmp_path)
    seen: list[Any] = []

    def on_connect(connection: Any) -> None:
        seen.extend(connection.execute("SELECT vec_length('[1,2]')"))

    async with opened(tmp_path / "data.db", extensions=[library.name], on_connect=on_connect) as db:
        monkeypatch.chdir("/")
        os.remove(tmp_path / library.name)
        assert await db.ask("SELECT vec_length('[1]')") == [(1,)]
    assert seen == [(2,), (2,)]


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc can keep the two apart")
async def test_another_sqlite_in_the_process_keeps_its_own_copy_of_an_extension(tmp_path: Path, vec: str) -> None:
    path = shutil.copy(f"{vec}.so", tmp_path)
    library = ctypes.CDLL(path, ctypes.RTLD_GLOBAL)  # as SQLite loads it
    async with opened(tmp_path / "data.db", extensions=[path]) as db:
        assert await db.ask("SELECT vec_length('[1]')") == [(1,)]
    assert ctypes.c_void_p.in_dll(library, "sqlite3_api").value is None


@pytest.mark.parametrize("has_pages", [False, True])
async def test_a_node_does_not_start_with_an_extension_that_cannot_be_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_pages: bool
) -> None:
    import _cffi_backend

    with monkeypatch.context() as older:
        if not has_pages:
            older.setenv("RAFTIFY_TEST_SQL_STATEMENTS", "1")
        async with opened(tmp_path / "data.db") as db:
            await db.run("CREATE TABLE t (v)")
    (tmp_path / "text.so").write_text("not a library" * 100)
    for path, reason in [
        (tmp_path / "missing.so", "(?i)no such file"),
        (tmp_path / "text.so", "invalid ELF header|format error|mach-o"),
        (_cffi_backend.__file__, "no entry point|undefined symbol|not found"),
    ]:
        with pytest.raises(InvalidConfig, match=reason) as raised:
            async with opened(tmp_path / "data.db", extensions=[path]):
                pass
        assert f"cannot load the SQLite extension {path}: " in str(raised.value)
    async with opened(tmp_path / "data.db") as db:
        assert await db.ask("SELECT * FROM t") == []


@pytest.mark.parametrize("extensions", ["vec0.so", Path("vec0.so"), [""], [1], None])
def test_extensions_must_be_a_list_of_paths(extensions: Any) -> None:
    with pytest.raises(InvalidConfig, match="list of paths"):
        SqliteStore("data.db", extensions=extensions)
