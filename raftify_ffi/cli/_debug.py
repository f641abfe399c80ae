"""The groups `debug` and `describe`, with their commands for a running node. `_persisted` has those for a directory."""

import asyncio

import click

from . import _cluster, _options, _persisted, _render
from ._exit import InvalidUsage
from ._node_status import NodeStatus, node_status
from ._shares import shares_table


@click.command("node")
@_options.any_node
@_options.online
def _node(addr: str, timeout: float, output: str | None) -> None:
    """Show the status of the node at ADDR."""
    first, *others = _cluster.split_addrs([addr])
    if others:
        raise InvalidUsage(f"{addr}: expected the address of one node; for several nodes, use: raftify_cli status")
    status = asyncio.run(node_status(first, timeout))
    if _render.wants_json(output):
        _render.print_json(status.raw)
        return
    console = _render.console()
    # The histograms and the fingerprints of code are only of use to programs.
    omitted = ("peers", "shares", "durations", "other_code")
    plain = {key: value for key, value in status.raw.items() if key not in omitted}
    console.print(_render.fields(f"node {status.node_id} at {first}", plain))
    if peers := peer_rows(status):
        columns = ("peer", "addr", "kind", "connected", "match", "lag", "seen")
        console.print(_render.table(None, columns, peers, narrow=True))
    if (shares := shares_table([status])) is not None:
        console.print(shares)


def peer_rows(status: NodeStatus) -> list[list[object]]:
    """Returns a table row for each member, as this node knows them. Only the leader knows match and
    lag."""
    rows: list[list[object]] = []
    for node, peer in sorted(status.peers.items()):
        kind = "learner" if node in status.learners else "voter"
        connected = "yes" if peer.connected else "no"
        since = None if peer.last_seen is None else f"{peer.last_seen:.1f} s"
        rows.append([node, peer.addr, kind, connected, peer.match_index, peer.lag, since])
    return rows


@click.group(commands=[_persisted.debug_persisted, _persisted.debug_persisted_all, _persisted.debug_entries, _node])
def debug() -> None:
    """Show a node's directory, or the status of a running node."""


@click.group(commands=[_persisted.describe_logs, _persisted.describe_metadata, _node])
def describe() -> None:
    """Show a node's log entries, metadata or status."""


COMMANDS = (debug, describe)
