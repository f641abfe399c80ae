"""Explains why a node is not ready to serve yet."""

from collections.abc import Mapping

from .._model.status import PeerStatus, Role, Status


def awaited(status: Status, nodes: Mapping[int, str]) -> str:
    """Describes what the node is waiting for, and what to do about it, if anything. `nodes` holds the addresses that
    the application knows.
    """
    name = f"node {status.node_id}"
    if status.error:
        return status.error if status.error.startswith(name) else f"{name}: {status.error}"
    if status.role is Role.REMOVED:
        return f"{name} was removed from its cluster; stop it, or join again with a new id and an empty directory"
    if not status.voters and status.leader_id is not None:
        # A leader only contacts members, so this node is one.
        return (
            f"{name} is waiting for the cluster's data from the leader, node {status.leader_id}. If this persists, it "
            "was started with different initial members; stop it and replace it: raftify_cli member replace --help"
        )
    if not status.voters:
        member = next((addr for node_id, addr in nodes.items() if node_id != status.node_id), "ADDR")
        return (
            f"{name} is not in a cluster yet, and is waiting to be added: raftify_cli member add {member} "
            f"{status.node_id} {status.addr}"
        )
    others = {node_id: peer for node_id, peer in status.peers.items() if node_id in status.voters}
    for node_id, peer in others.items():
        if peer.refused:
            return f"{name} is waiting for node {node_id} at {peer.addr}: {peer.refused}"
    missing = [f"node {node_id} at {peer.addr}" for node_id, peer in others.items() if not peer.connected]
    majority = len(status.voters) // 2 + 1
    if status.leader_id is not None:
        return f"{name} is applying the entries that were committed before it started"
    if len(status.voters) - len(missing) < majority:
        advice = _advice_for_missing(others)
        return f"{name} is waiting for a majority, {majority} of {len(status.voters)} voters; {advice}"
    if missing and status.role is Role.WAITING:
        return f"{name} is waiting for a leader to admit it; {_advice_for_missing(others)}"
    return f"{name} is waiting for a leader to be elected"


def _advice_for_missing(voters: Mapping[int, PeerStatus]) -> str:
    """Advises starting the stopped voters, and names the connection errors of the others."""
    stopped = []
    failures = []
    for node_id, peer in voters.items():
        if peer.connection_error:
            failures.append(f"cannot connect to node {node_id} ({peer.connection_error})")
        elif not peer.connected:
            stopped.append(f"node {node_id} at {peer.addr}")

    advice = [f"start {_either(stopped)}"] if stopped else []
    if failures:
        advice += [*failures, "check the address and the network, and that the node is running"]
    return "; ".join(advice)


def _either(names: list[str]) -> str:
    return " or ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)
