"""The final snapshot of a byte-level store (S41, graceful stop)."""

import json
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, one_node, quick_config
from support.polling import until

NO_AUTOMATIC_SNAPSHOTS = {"snapshot_entries": 0, "snapshot_bytes": 0}


class Account:
    def __init__(self, fee: int = 0) -> None:
        self.fee = fee
        self.balance = 0

    def apply(self, command: bytes) -> bytes:
        self.balance += int(command) - self.fee
        return b""

    def snapshot(self) -> bytes:
        return b"%d" % self.balance

    def restore(self, snapshot: bytes) -> None:
        self.balance = int(snapshot)


class Asynchronous(Account):
    async def snapshot(self) -> Any:
        return iter([super().snapshot()])

    async def restore(self, snapshot: bytes) -> None:
        self.balance = sum(int(snapshot) for _ in range(1))


class ConstantSnapshot(Account):
    async def snapshot(self) -> bytes:
        return b"0"


class EncodedConstant(Account):
    def snapshot(self) -> bytes:
        return json.dumps(0).encode()


class IdleRestore(Account):
    async def restore(self, snapshot: bytes) -> None:
        self.was_restored = True


class Unimplemented(Account):
    def snapshot(self) -> bytes:
        raise NotImplementedError


class EmptySnapshot(Account):
    saved = b""

    def snapshot(self) -> bytes:
        return self.saved


class BrokenEdit(Account):
    def apply(self, command: bytes) -> bytes:
        raise AttributeError("a typo")


async def balance_after_restart(directory: Path, first: Account, second: Account, **settings: Any) -> int:
    (addr,) = free_addrs(1)
    async with one_node(directory, first, addr=addr, **settings) as raft:
        await raft.propose_many([b"100"] * 3)
    async with one_node(directory, second, addr=addr, **settings) as raft:
        return await raft.read(lambda account: account.balance)


@pytest.mark.parametrize("store", [Account, Asynchronous])
async def test_edited_code_replays_nothing_after_a_graceful_stop(tmp_path: Path, store: type[Account]) -> None:
    assert await balance_after_restart(tmp_path, store(), store(fee=1)) == 300


@pytest.mark.parametrize("store", [ConstantSnapshot, EncodedConstant, IdleRestore, Unimplemented, EmptySnapshot])
async def test_a_store_without_snapshots_keeps_its_data(tmp_path: Path, store: type[Account]) -> None:
    assert await balance_after_restart(tmp_path, store(), store()) == 300


@pytest.mark.parametrize(("keeps_state", "balance"), [(False, 300), (True, 0)])
async def test_a_stop_does_not_make_a_failed_replay_permanent(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, keeps_state: bool, balance: int
) -> None:
    (addr,) = free_addrs(1)
    async with one_node(tmp_path, Account(), addr=addr, shutdown_snapshot_timeout=0) as raft:
        await raft.propose_many([b"100"] * 3)

    async with one_node(tmp_path, BrokenEdit(), addr=addr) as raft:
        assert await raft.read(lambda account: account.balance) == 0
        if keeps_state:
            await raft.snapshot()
    assert (f"raftify_cli snapshot create {addr}" in caplog.text) is not keeps_state

    async with one_node(tmp_path, Account(), addr=addr) as raft:
        assert await raft.read(lambda account: account.balance) == balance


@pytest.mark.parametrize(("interval", "balance"), [(None, 297), (3600, 300)])
async def test_only_a_node_with_automatic_snapshots_takes_a_final_one(
    tmp_path: Path, interval: int | None, balance: int
) -> None:
    settings = NO_AUTOMATIC_SNAPSHOTS | {"snapshot_interval": interval}
    assert await balance_after_restart(tmp_path, Account(), Account(fee=1), **settings) == balance


async def test_turning_automatic_snapshots_off_at_runtime_skips_the_final_one(tmp_path: Path) -> None:
    async with one_node(tmp_path, Account()) as raft:
        await raft.propose(b"100")
        raft.reconfigure(quick_config(tmp_path, raft_config=raft.config.raft_config, **NO_AUTOMATIC_SNAPSHOTS))
    assert raft.status.snapshot_index == 1


async def test_a_member_that_stopped_earlier_applies_no_old_command_with_new_code(raft_cluster: RaftClusters) -> None:
    fee = 0
    cluster = await raft_cluster(lambda: Account(fee))
    await cluster[3].stop()
    await cluster.wait_for_leader()
    await cluster[1].raft.propose_many([b"100"] * 3)
    for node_id in (1, 2):
        await cluster[node_id].stop()

    fee = 1
    for node in cluster.nodes:
        await node.start()
    await until(lambda: all(node.store.balance for node in cluster.nodes))
    assert [node.store.balance for node in cluster.nodes] == [300] * 3
