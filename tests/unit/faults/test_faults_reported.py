"""A problem around a node is reported with the setting, the value and the remedy, or with the path.
It disturbs no other node."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Config,
    DiskFull,
    InvalidConfig,
    Raft,
    RaftConfig,
    RaftError,
)
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue


class Generator(KeyValue):
    def snapshot(self) -> Any:
        yield b""


class AsyncGenerator(KeyValue):
    async def snapshot(self) -> Any:
        yield b""


def build(tmp_path: Path, **changes: Any) -> Raft[Any]:
    given: dict[str, Any] = {"node_id": 1, "raft_addr": free_addrs(1)[0], "store": KeyValue(), "peers": None, **changes}
    config = given.pop("config", None) or quick_config(tmp_path, **given.pop("settings", {}))
    return Raft.build(given["node_id"], given["raft_addr"], given["store"], config, given["peers"])


@pytest.mark.parametrize(
    ("changes", "field", "says"),
    [
        ({"node_id": 0}, "node_id", ["0", "from 1"]),
        ({"node_id": -1}, "node_id", ["-1"]),
        ({"node_id": 2**64}, "node_id", [str(2**64)]),
        ({"raft_addr": "nonsense"}, "raft_addr", ["'nonsense'", "host:port"]),
        ({"raft_addr": "127.0.0.1:99999"}, "raft_addr", ["99999"]),
        ({"raft_addr": "host with space:1"}, "raft_addr", ["host with space"]),
        ({"raft_addr": "0.0.0.0:60061"}, "raft_addr", ["0.0.0.0:60061", "listen_addr"]),
        ({"raft_addr": "[::]:60061"}, "raft_addr", ["[::]:60061", "listen_addr"]),
        ({"raft_addr": "127.0.0.1:60061", "peers": {2: "127.0.0.1:60061"}}, "peers", ["127.0.0.1:60061", "2"]),
        ({"raft_addr": "127.0.0.1:60061", "peers": {1: "127.0.0.1:60062"}}, "peers", ["127.0.0.1:60062", "1"]),
        ({"raft_addr": "127.0.0.1:1", "peers": {1: "127.0.0.1:1", 2: "127.0.0.1:1"}}, "peers", ["127.0.0.1:1"]),
        ({"raft_addr": "127.0.0.1:1", "peers": {1: "127.0.0.1:1", 2: "127.0.0.1:2", 3: "127.0.0.1:2"}}, "peers", ["127.0.0.1:2"]),
        ({"peers": {0: "127.0.0.1:60061"}}, "peers", ["0"]),
        ({"peers": {2: "bad"}}, "peers", ["2", "'bad'", "host:port"]),
        ({"peers": ["127.0.0.1:60061"]}, "peers", ["dict"]),
        ({"raft_addr": "127.0.0.1:0", "peers": {1: "127.0.0.1:0", 2: "127.0.0.1:60062"}}, "peers", ["port 0"]),
        ({"store": Generator()}, "store", ["Generator.snapshot", "generator function", "copy"]),
        ({"store": AsyncGenerator()}, "store", ["AsyncGenerator.snapshot", "generator function", "copy"]),
        ({"store": KeyValue}, "store", ["KeyValue()"]),
        ({"store": object()}, "store", ["apply(bytes)"]),
        ({"settings": {"listen_addr": "nonsense"}}, "listen_addr", ["nonsense"]),
    ],
)  # fmt: skip
async def test_what_cannot_work_is_an_invalid_config_that_names_it(
    tmp_path: Path, changes: dict[str, Any], field: str, says: list[str]
) -> None:
    with pytest.raises(InvalidConfig) as caught:
        await build(tmp_path, **changes).run()
    error = caught.value
    assert error.field == field, str(error)
    for part in says:
        assert part in str(error), str(error)
    assert isinstance(error, ValueError)
    assert not list(tmp_path.iterdir()), "a directory was made for nothing"


@pytest.mark.parametrize(
    ("settings", "field", "says"),
    [
        ({"raft_config": {"election_tick": 3, "heartbeat_tick": 3}}, "election_tick", ["3", "heartbeat_tick", "at least 4"]),
        ({"raft_config": {"election_tick": 2, "heartbeat_tick": 5}}, "election_tick", ["2", "at least 6"]),
        ({"raft_config": {"heartbeat_tick": 0}}, "heartbeat_tick", ["0", "1 or more"]),
        ({"raft_config": {"election_timeout": 0.1, "heartbeat_interval": 0.1}}, "election_timeout", ["heartbeat"]),
        ({"tick_interval": 0}, "tick_interval", ["0", "1 ms"]),
        ({"tick_interval": "fast"}, "tick_interval", ["'fast'", "seconds"]),
        ({"max_proposal_size": 0}, "max_proposal_size", ["0", "1 byte"]),
        ({"log_engine": "paper"}, "log_engine", ["paper", "lmdb", "segment"]),
        ({"on_apply_error": "ignore"}, "on_apply_error", ["'ignore'", "reply, stop"]),
        ({"log_dir": 5}, "log_dir", ["5", "path"]),
    ],
)  # fmt: skip
def test_a_setting_that_cannot_work_is_refused_when_it_is_made(
    settings: dict[str, Any], field: str, says: list[str]
) -> None:
    def make() -> Config:
        raft = settings.pop("raft_config", None)
        return Config(RaftConfig(**raft) if raft else None, **settings)

    with pytest.raises(InvalidConfig) as caught:
        make()
    assert caught.value.field == field, str(caught.value)
    for part in says:
        assert part in str(caught.value), str(caught.value)


async def test_a_quota_is_a_full_disk_of_its_own(tmp_path: Path) -> None:
    """The quota ends before the disk does: the node stops before it disturbs other programs of the
    machine."""
    config = {"disk_quota": 8 << 20, "snapshot_entries": 0, "snapshot_bytes": 0}
    raft = build(tmp_path, settings=config)
    await raft.run()

    async def fill() -> None:
        for number in range(2000):
            await raft.propose(f"k{number}={'x' * 20_000}".encode(), timeout=TIMEOUT)

    with pytest.raises(RaftError):
        await fill()
    with pytest.raises(DiskFull) as caught:
        await asyncio.wait_for(raft.wait(), TIMEOUT)
    assert "node-1" in str(caught.value.path)
    assert "disk_quota" in str(caught.value)


async def test_snapshots_keep_a_log_within_its_quota(tmp_path: Path) -> None:
    """By the other settings, a snapshot would be due only after 64 MiB."""
    quota = 8 << 20
    async with one_node(tmp_path, KeyValue(), disk_quota=quota) as raft:
        for number in range(100):
            await raft.propose_many([f"k{at}={number}{'x' * 20_000}".encode() for at in range(20)], timeout=TIMEOUT)
            # A snapshot is due after a quarter of the quota, which is 105 of these entries. On a
            # busy disk, a log may grow faster than its snapshots are made.
            while raft.status.last_index - raft.status.snapshot_index > 120:
                await asyncio.sleep(0.01)
        log = tmp_path / "node-1" / "log"
        assert sum(file.stat().st_size for file in log.iterdir() if file.suffix == ".seg") <= quota
