"""`import`: the command that converts a directory of the crate raftify 0.1.x into one of this
library."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from . import _arguments, _options, _render
from ._cluster import parse_addr
from ._exit import InvalidUsage
lazy from .._ffi.offline import import_directory


def parse_peers(values: Sequence[str]) -> dict[int, str]:
    """Returns the members named by `1=host:port,2=host:port`. The option may be given several
    times."""
    peers: dict[int, str] = {}
    for part in (part.strip() for value in values for part in value.split(",")):
        if not part:
            continue
        node_id, equals, addr = part.partition("=")
        if not equals or not (node_id.isascii() and node_id.isdigit()) or int(node_id) == 0:
            raise InvalidUsage(f"--peers {part}: expected id=host:port, for instance 1=127.0.0.1:7001,2=127.0.0.1:7002")
        parse_addr(addr)
        if peers.setdefault(int(node_id), addr) != addr:
            raise InvalidUsage(f"--peers: node {node_id} has two addresses, {peers[int(node_id)]} and {addr}")
    return peers


def sentences(report: Mapping[str, Any]) -> Iterator[str]:
    """Returns sentences that say what was imported. The most important one is that everything in
    the log is committed now."""
    snapshot = report["snapshot"]
    taken = f"the snapshot at index {snapshot['index']} ({snapshot['size']} bytes)" if snapshot else "no snapshot"
    entries = max(0, report["last_index"] + 1 - report["first_index"])
    yield (
        f"imported into {report['directory']}: {taken}, {entries} entries up to index {report['last_index']} "
        f"with {report['commands']} commands"
    )
    if report["newly_committed"]:
        yield f"{report['newly_committed']} of them were above the stored commit index; they are now committed"
    if report["shift"]:
        yield f"every index is {report['shift']} higher than before"
    if report["left_out"]:
        left_out = report["left_out"]
        yield (
            f"{left_out['count']} entries, starting at the old index {left_out['from']}, were dropped because a later "
            "leader had replaced them"
        )
    if report["terms_raised"]:
        yield f"{report['terms_raised']} entries had an older term than the entries around them; they were kept"
    joining = ", ".join(map(str, report["joining"]))
    if joining:
        yield (
            f"start this node, then start node {joining} with empty directories; the cluster accepts writes once "
            "they have caught up"
        )
    else:
        yield "start this node; then add other nodes with: raftify_cli member add"


@click.command("import", short_help="Convert a data directory of raftify 0.1.x.")
@click.argument("old", metavar="OLD", callback=_arguments.path)
@click.argument("new", metavar="NEW", callback=_arguments.path)
@click.option(
    "--id", "node_id", type=_options.node_id_type, required=True, help="Id of the node that continues with this data."
)
@click.option(
    "--peers",
    multiple=True,
    metavar="ID=HOST:PORT,...",
    help="Members of the new cluster, including this node. The others join with empty directories.",
)
@click.option("--addr", metavar="HOST:PORT", help="Address of this node, if it is not in --peers.")
@click.option(
    "--cluster-id", default="", metavar="TEXT", help="The cluster_id in the configuration of the node, if it has one."
)
@_options.output_option
def import_command(
    old: str, new: str, node_id: int, peers: tuple[str, ...], addr: str | None, cluster_id: str, output: str | None
) -> None:
    """Convert OLD, a data directory of the raftify 0.1.x crate, into the new directory NEW/node-ID.

    Stop the node that uses OLD first. OLD is not modified. Its snapshot and all its entries are imported as
    committed, including entries above the stored commit index, because that index lags.

    Import only one directory per cluster: the one whose last entry has the highest term or, in a tie, the highest
    index. `raftify_cli debug persisted` shows both.
    """
    if not Path(old).is_dir():
        raise InvalidUsage(f"{old}: no such directory; pass the directory that contains raftify's data.mdb")
    members = parse_peers(peers)
    raft_addr = addr or members.get(node_id)
    if raft_addr is None:
        raise InvalidUsage(
            f"the address of node {node_id} is missing; pass it in --peers ({node_id}=host:port), or with --addr"
        )
    parse_addr(raft_addr)
    report = import_directory(old, new, node_id=node_id, raft_addr=raft_addr, peers=members, cluster_id=cluster_id)
    if _render.wants_json(output):
        _render.print_json(report)
    else:
        for sentence in sentences(report):
            _render.paragraph(sentence)


COMMANDS = (import_command,)
