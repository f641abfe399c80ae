"""A running node keeps its files when its process changes the working directory, or a symlink is swapped."""

import os
from pathlib import Path

import pytest
from accounts import Accounts
from certificates import Authority
from cluster import one_node
from polling import until

from raftify_ffi import RaftError, RaftServiceClient, TlsConfig, kit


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
