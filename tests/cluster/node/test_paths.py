"""Paths that start with `~` or an environment variable."""

import asyncio
import os
import shutil
from pathlib import Path

import pytest

from raftify_ffi import InvalidConfig, Raft, TlsConfig, kit
from raftify_ffi.cli._app import execute
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("home", "cwd"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "cwd")
    return tmp_path / "home"


async def count_starts(log_dir: str, database: str) -> int:
    """Starts a node, adds a row, and returns the number of rows."""
    async with Raft.build(1, free_addrs(1)[0], kit.SqliteStore(database), quick_config(log_dir)) as raft:
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        db = kit.SqliteStore.on(raft)
        await db.execute("CREATE TABLE IF NOT EXISTS starts (x)", timeout=TIMEOUT)
        await db.execute("INSERT INTO starts VALUES (1)", timeout=TIMEOUT)
        return len(await db.query("SELECT * FROM starts", timeout=TIMEOUT))


async def test_a_tilde_is_the_home_directory_in_every_path(home: Path) -> None:
    pytest.importorskip("cryptography")
    assert await asyncio.to_thread(execute, ["tls", "init", "~/tls", "--host", "node=127.0.0.1"]) == 0
    config = quick_config("~/raft", tls=TlsConfig("~/tls/node.pem", "~/tls/node-key.pem", "~/tls/ca.pem"))
    async with Raft.build(1, free_addrs(1)[0], kit.SqliteStore("~/data.db"), config) as raft:
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        await raft.backup("~/backup")
    assert await asyncio.to_thread(execute, ["snapshot", "restore", "~/backup", "--peers=1=a:1", "--into=~/new"]) == 0
    assert os.listdir() == []
    assert all((home / name).exists() for name in ("raft/node-1", "data.db", "backup", "new/node-1"))


async def test_data_in_a_directory_named_tilde_is_used_until_it_is_moved(
    home: Path, caplog: pytest.LogCaptureFixture
) -> None:
    os.makedirs("~/raft/node-2")
    assert await count_starts("./~/raft", "./~/data.db") == 1
    assert await count_starts("~/raft", "~/data.db") == 2
    assert os.listdir(home) == []
    assert f"log_dir: using the existing {os.getcwd()}/~/raft/node-1, not {home}/raft/node-1" in caplog.text
    # The directory of another node stays behind.
    (home / "raft").mkdir()
    shutil.move("~/raft/node-1", home / "raft")
    assert await count_starts("~/raft", "~/data.db") == 3
    assert os.listdir("~/raft") == ["node-2"]


@pytest.mark.parametrize("start", ["$HOME", "${HOME}", "~no-such-user"])
async def test_a_path_that_cannot_be_expanded_is_rejected_unless_it_has_data(start: str) -> None:
    with pytest.raises(InvalidConfig, match=r"log_dir: .* use an absolute path"):
        await count_starts(f"{start}/raft", "data.db")
    assert not os.path.exists(start)
    assert await count_starts(f"./{start}/raft", "data.db") == 1
    assert await count_starts(f"{start}/raft", "data.db") == 2
