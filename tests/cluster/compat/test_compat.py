"""Programs for 0.1.67 and 0.1.78: `run()` ends with the node, members come from the configuration,
and handles do the rest."""

import asyncio
import json
import logging
from pathlib import Path
from types import ModuleType

import pytest

import raftify_ffi
from raftify_ffi import ApplyError, MachineFailed, RaftServiceClient, compat
from raftify_ffi._ffi.library import is_development_build
from raftify_ffi.compat import (
    InitialRole,
    Peer,
    Peers,
    Raft,
    Slogger,
)
from support.compat.raftify_py_stores import HashStore, Log, SetCommand
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT


async def test_a_program_of_0_1_78_runs(tmp_path: Path) -> None:
    peers = Peers({node_id: Peer(addr, InitialRole.VOTER) for node_id, addr in enumerate(free_addrs(3), start=1)})
    rafts = [
        Raft.bootstrap(
            node_id, str(peers[node_id]), HashStore(), quick_config(tmp_path, initial_peers=peers), Slogger.default()
        )
        for node_id in peers
    ]
    runs = asyncio.gather(*(raft.run() for raft in rafts))
    client = await RaftServiceClient.build(str(peers[2]))
    await client.propose(SetCommand("a", "1").encode(), timeout=TIMEOUT)
    nodes = [raft.get_raft_node() for raft in rafts]
    await nodes[2].propose(SetCommand("b", "2").encode())
    assert (await nodes[2].state_machine()).data == {"a": "1", "b": "2"}
    assert [await node.get_id() for node in nodes] == [1, 2, 3]
    assert await nodes[0].get_cluster_size() == 3
    assert await nodes[0].get_peers() == peers

    assert not runs.done()
    for node in nodes:
        await node.quit(timeout=TIMEOUT)
    assert await runs == [None, None, None]
    await client.close()


async def test_who_joins_does_so_between_the_call_of_run_and_its_end(tmp_path: Path) -> None:
    """As in the README of those releases, `run()` begins when it is called."""
    addr, peer_addr = free_addrs(2)
    first = Raft.bootstrap(1, peer_addr, HashStore(), quick_config(tmp_path))
    tasks = [first.run()]
    join_ticket = await Raft.request_id(addr, peer_addr, timeout=TIMEOUT)
    raft = Raft.bootstrap(join_ticket.get_reserved_id(), addr, HashStore(), quick_config(tmp_path), Slogger.default())
    tasks.append(raft.run())
    await raft.join([join_ticket])
    await raft.propose(SetCommand("a", "1").encode())
    assert first.store.data == {"a": "1"}
    for one in (raft, first):
        await one.get_raft_node().quit()
    assert await asyncio.gather(*tasks) == [None, None]


async def test_a_run_that_is_cancelled_at_once_leaves_no_node_behind(tmp_path: Path) -> None:
    raft = Raft.bootstrap(1, free_addrs(1)[0], HashStore(), quick_config(tmp_path))
    running = asyncio.create_task(raft.run())
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    again = raft.run()
    async with RaftServiceClient.connect(raft.addr) as client:
        await client.propose(SetCommand("a", "1").encode(), timeout=TIMEOUT)
    await raft.close()
    await again


async def test_run_raises_what_ended_the_node_and_closes_it_when_cancelled(tmp_path: Path) -> None:
    failing, cancelled = (Raft.bootstrap(1, free_addrs(1)[0], HashStore(), quick_config(tmp_path / n)) for n in "ab")
    async with RaftServiceClient.connect(failing.addr) as client:
        running = asyncio.create_task(failing.run())
        with pytest.raises(MachineFailed):
            await client.propose(SetCommand("broken", "disk").encode(), timeout=TIMEOUT)
    with pytest.raises(MachineFailed, match="disk"):
        await running
    running = asyncio.create_task(cancelled.run())
    async with RaftServiceClient.connect(cancelled.addr) as client:
        await client.propose(SetCommand("a", "1").encode(), timeout=TIMEOUT)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert cancelled.is_finished()


async def test_run_of_a_node_that_bootstrap_made_lasts_as_long_as_it_everywhere(tmp_path: Path) -> None:
    """A program still runs if only its import was changed, to `raftify_ffi` instead of
    `raftify_ffi.compat`."""
    first_addr, addr = free_addrs(2)
    first = raftify_ffi.Raft.bootstrap(1, first_addr, HashStore(), quick_config(tmp_path))
    running = asyncio.create_task(first.run())
    ticket = await raftify_ffi.Raft.request_id(addr, first_addr, timeout=TIMEOUT)
    second = raftify_ffi.Raft.bootstrap(ticket.reserved_id, addr, HashStore(), quick_config(tmp_path))
    tasks = [second.run()]
    await second.join([ticket], timeout=TIMEOUT)
    ended = asyncio.gather(running, *tasks)
    await second.propose(SetCommand("a", "1").encode())
    assert first.store.data == {"a": "1"} and not ended.done()
    for one in (second, first):
        await one.get_raft_node().quit()
    assert await ended == [None, None]


async def test_a_node_without_initial_members_leads_alone_whatever_its_id(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (addr,) = free_addrs(1)
    for number in range(2):
        raft = Raft.bootstrap(5, addr, HashStore(), quick_config(tmp_path))
        running = raft.run()
        async with RaftServiceClient.connect(addr) as client:
            await client.propose(SetCommand(f"{number}", "").encode(), timeout=TIMEOUT)
        await raft.close()
        await running
    assert list(raft.store.data) == ["0", "1"]
    assert [record.message for record in caplog.records if "bootstrapping a new cluster" in record.message] == [
        "node 5 is bootstrapping a new cluster, because it has neither initial_peers nor a join ticket (Raft.request_id)"
    ]


@pytest.mark.parametrize("module", [raftify_ffi, raftify_ffi.compat])
async def test_the_programs_logger_hears_the_log_of_its_node_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, module: ModuleType
) -> None:
    caplog.set_level(logging.INFO, "raftify")
    logs = [Log(), Log("warn")]
    rafts = [
        module.Raft.bootstrap(1, addr, HashStore(), quick_config(tmp_path / addr), logger)
        for addr, logger in zip(free_addrs(2), logs)
    ]
    runs = asyncio.gather(*(raft.run() for raft in rafts))
    async with RaftServiceClient.connect(rafts[0].addr) as client:
        with pytest.raises(ApplyError):
            await client.propose(b"no pair", timeout=TIMEOUT)
    await rafts[1].wait_for(ready=True, timeout=TIMEOUT)
    await asyncio.gather(*(raft.close() for raft in rafts))
    await runs
    for raft, log in zip(rafts, logs):
        build = " (development build)" if is_development_build() else ""
        assert ("info", f"node 1 is listening on {raft.addr} with a new directory{build}") in log.said
    told = [(level, text) for level, text in logs[0].said if "apply raised" in text]
    assert [level for level, _ in told] == ["info"]
    assert "apply raised" not in str(logs[1].said)
    assert not [record for record in caplog.records if record.name.startswith("raftify")]


async def test_releases_in_between_had_a_logger_before_the_members(tmp_path: Path) -> None:
    first_addr, addr = free_addrs(2)
    first = Raft.build(1, first_addr, HashStore(), quick_config(tmp_path), Log(), {1: first_addr})
    tasks = [first.run()]
    ticket = await Raft.request_id(addr, first_addr, Log(), timeout=TIMEOUT)
    second = Raft.new_follower(ticket.get_reserved_id(), addr, HashStore(), quick_config(tmp_path), Log())
    tasks.append(second.run())
    await second.join(ticket)
    await Raft.member_bootstrap_ready(first_addr, 2, Log())
    client = await compat.RaftServiceClient.build(addr)
    assert json.loads(await client.get_peers()) == {
        "1": {"addr": first_addr, "role": "Voter"},
        "2": {"addr": addr, "role": "Voter"},
    }
    await client.close()
    peers = await second.get_raft_node().get_peers()
    assert [(node_id, str(peer.get_role())) for node_id, peer in peers.items()] == [(1, "Voter"), (2, "Voter")]
    for one in (second, first):
        await one.close()
    await asyncio.gather(*tasks)
