"""Native extensions on the nodes, with sqlite-vec as the example."""

import ctypes
import os
import platform
import shutil
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidConfig, Refused
from raftify_ffi._sql.node.pages.library import Stopped
from raftify_ffi.kit import SqliteStore
from support.sql.extensions import CREATE, SEARCH, WRITES, insert
from support.sql.extensions import vec as vec
from support.sql.native_sql import native_sql
from support.sql.store_driver import copied, opened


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
            older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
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
