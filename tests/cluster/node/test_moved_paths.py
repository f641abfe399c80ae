"""A running node keeps its files when its process changes the working directory, or a symlink is swapped."""

import asyncio
import os
from pathlib import Path

import pytest

from raftify_ffi import RaftError, RaftServiceClient, TlsConfig, connect_blocking, kit
from support.harness import one_node
from support.infrastructure.certificates import Authority
from support.polling import TIMEOUT, until
from support.state_machines.accounts import Accounts


def swap_link(target):
    os.symlink(target, "next")
    os.replace("next", "current")


async def write(raft):
    """Returns the number of writes so far."""
    if isinstance(raft.store, Accounts):
        return await raft.call(Accounts.deposit, "ann")
    db = kit.SqliteStore.on(raft)
    await db.execute("CREATE TABLE IF NOT EXISTS writes (x)")
    await db.execute("INSERT INTO writes VALUES (1)")
    return len(await db.query("SELECT * FROM writes"))


@pytest.mark.parametrize("move", [os.chdir, swap_link])
@pytest.mark.parametrize("store", [Accounts, lambda: kit.SqliteStore("current/data.db")], ids=["class", "sql"])
async def test_the_data_stays_in_its_directory(tmp_path, monkeypatch, store, move):
    monkeypatch.chdir(tmp_path)
    for name in ("ours", "other"):
        os.mkdir(name)
    swap_link("ours")
    async with one_node(Path("current/logs"), store()) as raft:
        move("other")
        await write(raft)
        await raft.snapshot()
        await write(raft)
    os.chdir(tmp_path)
    assert os.listdir("other") == []
    swap_link("ours")
    async with one_node(Path("current/logs"), store()) as raft:
        assert await write(raft) == 3


async def test_a_swapped_symlink_renews_the_certificates_after_a_change_of_directory(tmp_path, monkeypatch):
    async def accepts(tls):
        try:
            async with RaftServiceClient(raft.addr, tls=tls) as client:
                return await client.status()
        except RaftError:
            return None

    monkeypatch.chdir(tmp_path)
    _, renewed = (Authority(tmp_path / name).issue("node") for name in ("old", "new"))
    swap_link("old")
    tls = TlsConfig(*(f"current/node-{kind}.pem" for kind in ("cert", "key", "ca")))
    async with one_node(tmp_path, Accounts(), tls=tls) as raft:
        swap_link("new")
        os.chdir("old")
        await until(lambda: accepts(renewed))


@pytest.mark.parametrize("link", ["node-1", "data.db"])
async def test_the_data_stays_when_its_own_symlink_is_swapped(tmp_path, link):
    def point_to(name):
        (tmp_path / name / "node-1").mkdir(parents=True, exist_ok=True)
        (tmp_path / link).unlink(missing_ok=True)
        (tmp_path / link).symlink_to(tmp_path / name / link)

    point_to("ours")
    async with one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db")) as raft:
        point_to("other")
        await write(raft)
        await raft.snapshot()
        assert await write(raft) == 2
    assert [path.name for path in (tmp_path / "other").rglob("*")] == ["node-1"]
    point_to("ours")
    async with one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db")) as raft:
        assert await write(raft) == 3


async def test_later_connections_find_their_certificates_and_a_backup_its_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Authority(tmp_path / "tls").issue("node")
    tls = TlsConfig(*(f"tls/node-{kind}.pem" for kind in ("cert", "key", "ca")))
    async with one_node(tmp_path, Accounts(), tls=tls) as raft:
        client, blocking = RaftServiceClient(raft.addr, tls=tls), connect_blocking(raft.addr, tls=tls)
        os.chdir("tls")
        await raft.backup("first")
        assert await asyncio.to_thread(blocking.within(TIMEOUT).call, Accounts.deposit, "ann") == 1
        blocking.close()
        async with client:
            asyncio.get_running_loop().call_soon(os.chdir, tmp_path)
            await client.backup("second")
    assert {"first", "second"} <= set(os.listdir("tls"))
