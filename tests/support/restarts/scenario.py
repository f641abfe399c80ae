"""The restarts that every cluster must survive."""

import itertools
import signal
from collections.abc import Callable, Sequence
from typing import Any

from raftify_ffi import Config
from support.polling import eventually

from .nodes import Node

#: Adds one to a number in the cluster's data, which starts at 0, and returns the new value.
Increment = Callable[[Any], int]


def check_restarts(nodes: Sequence[Node], increment: Increment) -> None:
    """Restarts a running cluster in reverse order, and then without its first node."""
    wait_formed(nodes)
    memberships = {node: _membership(node) for node in nodes}
    counts = itertools.count(1)

    def check(running: Sequence[Node]) -> None:
        for node in running:
            eventually(f"the program at {node.addr} is ready", node.is_ready)

        for node in running:
            # Clients get their results from the leader, so this checks each node's own data.
            _make_leader(node)
            count, expected = increment(node), next(counts)
            assert count == expected, f"{node.addr} has counted to {count} instead of {expected}"

            now, before = _membership(node), memberships[node]
            assert now == before, f"{node.addr} reports {now} instead of {before}"

    check(nodes)

    stop(nodes, signal.SIGKILL)
    _start_in_order(nodes[::-1])
    check(nodes)

    first, *others = nodes
    stop(nodes, signal.SIGTERM)
    _start_in_order(others)
    check(others)

    _start_in_order([first])
    check(nodes)


def check_waits_alone(node: Node) -> None:
    """Starts one node of a stopped cluster. Its program must outlast a call that finds no leader."""
    seconds = 2 * Config().request_timeout
    node.start()
    eventually(f"{node.addr} keeps running", lambda: _wait_for_status(node)["uptime"] > seconds)


def wait_formed(nodes: Sequence[Node]) -> None:
    """Waits until the programs are ready, and each has exactly these nodes as its voters."""
    ids = sorted(_wait_for_status(node)["node_id"] for node in nodes)

    def has_joined(node: Node) -> bool:
        status = _wait_for_status(node)
        return node.is_ready() and "cluster" in status and status["voters"] == ids

    eventually(f"the nodes {ids} are ready, and are the voters", lambda: all(map(has_joined, nodes)))


def stop(nodes: Sequence[Node], number: signal.Signals) -> None:
    for node in nodes:
        node.send_signal(number)
    for node in nodes:
        node.wait_stopped()


def _start_in_order(nodes: Sequence[Node]) -> None:
    """Each node must listen before the next one starts, so it cannot depend on a later one."""
    for node in nodes:
        node.start()
        _wait_for_status(node)


def _wait_for_status(node: Node) -> dict[str, Any]:
    return eventually(f"{node.addr} replies", node.status)


def _membership(node: Node) -> dict[str, Any]:
    status = _wait_for_status(node)
    return {key: status[key] for key in ("cluster", "node_id", "voters", "learners")}


def _make_leader(node: Node) -> None:
    def leads() -> bool:
        status = _wait_for_status(node)
        if status["leader_id"] not in (None, status["node_id"]):
            node.run_cli("leader", "transfer", str(status["node_id"]))
        return status["role"] == "leader"

    eventually(f"{node.addr} is the leader", leads)
