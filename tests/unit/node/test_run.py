"""`run`, a whole program for a node: what it says, and how it ends."""

import asyncio
import logging
import signal
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import PeerStatus, Raft, Role, Status, run
from raftify_ffi._node.wait_reason import awaited
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue

# ---- what it says


PEERS = {2: PeerStatus("b:2"), 3: PeerStatus("c:3")}
NODES = {1: "a:1", 2: "b:2", 3: "c:3"}


@pytest.mark.parametrize(
    ("facts", "said"),
    [
        ({"voters": (1,)}, "node 1 is waiting for a leader to be elected"),
        ({"voters": (1, 2, 3), "peers": PEERS}, "node 1 is waiting for a majority, 2 of 3 voters; start node 2 at b:2 or node 3 at c:3"),
        (
            {"voters": (1, 2, 3), "peers": {**PEERS, 2: PeerStatus("b:2", connected=True)}},
            "node 1 is waiting for a leader to admit it; start node 3 at c:3",
        ),
        (
            {"voters": (1, 2, 3), "peers": {**PEERS, 2: PeerStatus("b:2", refused="the initial members differ")}},
            "node 1 is waiting for node 2 at b:2: the initial members differ",
        ),
        ({"voters": (1,), "leader_id": 1}, "node 1 is applying the entries that were committed before it started"),
        (
            {},
            "node 1 is not in a cluster yet, and is waiting to be added: raftify_cli member add b:2 1 a:1",
        ),
        (
            {"leader_id": 2},
            "node 1 is waiting for the cluster's data from the leader, node 2. If this persists, it was started with "
            "different initial members; stop it and replace it: raftify_cli member replace --help",
        ),
        ({"error": "a cluster already exists"}, "node 1: a cluster already exists"),
        ({"error": "node 1 has no disk"}, "node 1 has no disk"),
    ],
)  # fmt: skip
def test_the_reason_of_a_wait_names_who_is_missing_and_what_to_do(facts: dict[str, Any], said: str) -> None:
    assert awaited(Status(1, "a:1", Role.WAITING, **facts), NODES) == said


# ---- how it ends


def run_here(directory: Path, main: Any = None, **arguments: Any) -> None:
    """Runs a cluster of one in this process, whose main thread this has to be."""
    run(KeyValue(), nodes={1: free_addrs(1)[0]}, node_id=1, config=quick_config(directory), main=main, **arguments)


def test_main_is_cancelled_while_the_node_still_serves(tmp_path: Path) -> None:
    answers = []

    async def main(raft: Raft[KeyValue]) -> None:
        answers.append(await raft.propose(b"a=1"))
        signal.raise_signal(signal.SIGTERM)
        try:
            await asyncio.sleep(TIMEOUT)
        except asyncio.CancelledError:
            answers.append(await raft.propose(b"a=2"))
            raise

    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    run_here(tmp_path, main)
    assert answers == [b"", b"1"]
    assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.SIG_IGN, lambda *_: None], ids=["default", "nohup", "own"])
def test_sighup_stops_the_node_only_if_it_would_kill_the_process(tmp_path: Path, handler: Any) -> None:
    answers = []

    async def main(raft: Raft[KeyValue]) -> None:
        assert signal.getsignal(signal.SIGHUP) is not signal.SIG_DFL
        signal.raise_signal(signal.SIGHUP)
        if handler is signal.SIG_DFL:
            await asyncio.Event().wait()
        answers.append(await raft.propose(b"a=1"))
        await raft.close()

    before = signal.signal(signal.SIGHUP, handler)
    try:
        run_here(tmp_path, main)
    finally:
        assert signal.signal(signal.SIGHUP, before) is handler
    assert answers == ([] if handler is signal.SIG_DFL else [b""])


def test_the_node_outlives_main_until_it_is_closed(tmp_path: Path) -> None:
    answers = []
    tasks = []

    async def use(raft: Raft[KeyValue], main: asyncio.Task[Any]) -> None:
        await asyncio.wait([main])
        answers.append(await raft.propose(b"a=1"))
        await raft.close()

    async def main(raft: Raft[KeyValue]) -> None:
        running = asyncio.current_task()
        assert running is not None
        tasks.append(asyncio.create_task(use(raft, running)))

    run_here(tmp_path, main)
    assert answers == [b""]


def test_main_may_close_the_node_and_go_on(tmp_path: Path) -> None:
    done = []

    async def main(raft: Raft[KeyValue]) -> None:
        await raft.close()
        await asyncio.sleep(0.1)
        done.append(raft.is_finished())

    run_here(tmp_path, main)
    assert done == [True]


# ---- what cannot be


class Broken(KeyValue):
    def apply(self, command: bytes) -> bytes:
        raise OSError(5, "the disk is gone")


def test_a_node_that_fails_ends_the_program_with_the_reason(tmp_path: Path) -> None:
    async def main(raft: Raft[Any]) -> None:
        await raft.propose(b"a=1")

    with pytest.raises(SystemExit, match=r"^node 1 stopped: .*the disk is gone"):
        run(Broken(), nodes={1: free_addrs(1)[0]}, node_id=1, config=quick_config(tmp_path), main=main)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"node_id": 1}, "node 1 did not start: nodes: no nodes were given; pass every node's address"),
        ({"node_id": 1, "nodes": {}}, "node 1 did not start: nodes: no nodes were given"),
        ({"node_id": 1, "nodes": ["a:1"]}, "node 1 did not start: nodes: .* must be None, a Peers object"),
        ({"node_id": 1, "nodes": {1: "a"}}, 'node 1 did not start: nodes: .a. .the address of node 1. must have the form "host:port"'),
        ({"node_id": "1", "nodes": NODES}, "node 1 did not start: node_id: '1' must be an integer"),
        ({"node_id": 4, "nodes": NODES}, "node 4 did not start: node_id: 4 is not one of the nodes .1, 2, 3.; add it"),
    ],
)  # fmt: skip
def test_arguments_that_cannot_work_are_told_by_their_names(arguments: dict[str, Any], said: str) -> None:
    with pytest.raises(SystemExit, match=f"^{said}"):
        run(KeyValue(), **arguments)


def test_the_members_may_come_from_the_config(tmp_path: Path) -> None:
    config = quick_config(tmp_path, initial_peers={1: free_addrs(1)[0]})
    run(KeyValue(), node_id=1, config=config, main=lambda raft: raft.close())


async def test_a_program_with_a_loop_is_told_how_to_start_a_node_there() -> None:
    with pytest.raises(RuntimeError, match=r"async with Raft\.build"):
        run(KeyValue(), nodes={1: "127.0.0.1:1"}, node_id=1)


def test_main_has_to_be_async(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="must be an async function"):
        run_here(tmp_path, lambda raft: None)


def test_a_node_may_run_on_another_thread_which_has_no_signals(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftify")

    async def elsewhere() -> None:
        await asyncio.to_thread(run_here, tmp_path, lambda raft: raft.close())

    asyncio.run(elsewhere())
    assert "node 1 serves at" in caplog.text
