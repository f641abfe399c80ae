"""Clusters for tests: nodes in this event loop. For nodes in processes, see `processes.py`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from polling import TIMEOUT, until
from processes import free_ports

from raftify_ffi import Config, Raft, RaftConfig, testing
from raftify_ffi._legacy.messages import Message, MessageType

#: The tests' default `raft_config`. A stall must last 3 s to start an election, so load does not change the leader.
STABLE_LEADER = RaftConfig(election_tick=100, max_election_tick=130, heartbeat_tick=2)
#: For a test that waits for many elections, and passes whenever they happen. The timeout is 0.3 s.
QUICK_ELECTIONS = RaftConfig(election_tick=10, heartbeat_tick=2)
#: For a test whose leader must not step down while it is cut off. The timeout is 6 s.
SLOW_ELECTIONS = RaftConfig(election_tick=200, heartbeat_tick=2)

default_elections = STABLE_LEADER


def quick_config(log_dir: Path | str, **settings: Any) -> Config:
    """Like the public `quick_config`, but with a stable leader. `conftest.py` makes every `Cluster` use it."""
    return testing.quick_config(log_dir, **{"raft_config": default_elections, **settings})


def free_addrs(count: int) -> list[str]:
    """Returns addresses where nobody listens."""
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


@asynccontextmanager
async def one_node(log_dir: Path, store: Any, **settings: Any) -> AsyncIterator[Raft[Any]]:
    """Runs a cluster of one, with its leader."""
    async with Raft.build(1, free_addrs(1)[0], store, quick_config(log_dir, **settings)) as raft:
        await raft.wait_for(leader=True, timeout=30)
        yield raft


@asynccontextmanager
async def nodes_in_one_loop(
    log_dir: Path, count: int, store: Callable[[], Any], **settings: Any
) -> AsyncIterator[list[Raft[Any]]]:
    """Runs the initial members of one cluster, all in this event loop, and waits for a leader."""
    peers = dict(enumerate(free_addrs(count), start=1))
    async with AsyncExitStack() as stack:
        rafts = [
            Raft.build(node_id, addr, store(), quick_config(log_dir, **settings), peers)
            for node_id, addr in peers.items()
        ]
        for raft in rafts:
            await stack.enter_async_context(raft)
        if count > 1:
            await _elect_first(rafts)
        for raft in rafts:
            await raft.wait_for(leader=True, timeout=30)
        yield rafts


async def _elect_first(rafts: Sequence[Raft[Any]]) -> None:
    """Has the first node campaign once all are connected. The timeouts would take seconds, and pick a random leader."""

    def is_connected(raft: Raft[Any]) -> bool:
        return sum(peer.connected for peer in raft.status.peers.values()) >= len(rafts) - 1

    await until(lambda: all(map(is_connected, rafts)))
    if (first := rafts[0].status).leader_id is None:
        message = Message(MessageType.MsgTimeoutNow, to=first.node_id, from_=rafts[1].node_id, term=first.term)
        await rafts[0]._send_message(message, TIMEOUT)


async def leader_of(rafts: Sequence[Raft[Any]]) -> Raft[Any]:
    """Returns the node that leads according to its own status."""
    while True:
        for raft in rafts:
            if not raft.is_finished() and raft.status.role == "leader":
                return raft
        first = next(raft for raft in rafts if not raft.is_finished())
        async for _ in first.events():
            if any(not raft.is_finished() and raft.status.role == "leader" for raft in rafts):
                break


async def wait_for_repair(rafts: Iterable[Raft[Any]]) -> None:
    """Waits until each node knows that all members have finished the repair.

    Nodes ask each other once per tick. Until the leader has the answer, `verify` reports that member as skipped.
    """
    for raft in rafts:
        await until(lambda raft=raft: raft.status.repair, lambda repair: repair and not repair.waiting_for)


async def wait_for_successor(raft: Raft[Any], gone_id: int) -> None:
    """Waits until `raft` knows a leader other than the node that has stopped or left.

    A transfer needs only a majority, so a slower node may still forward to the old leader afterwards. A plain `propose`
    then fails with an unknown outcome, because it has no session in which to retry.
    """
    await until(lambda: raft.status.leader_id not in (None, gone_id))
