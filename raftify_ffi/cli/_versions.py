"""The command `raftify_cli version show`: the versions of a cluster's state machine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rich.text import Text

from . import _cluster, _render, _status


def show(addrs: Sequence[str], timeout: float, output: str | None) -> None:
    """Shows the version in force, the versions that each member knows, whether older versions are
    still needed, and the library format."""
    view = _cluster.run(_status.look(addrs, timeout))
    newest = view.newest()
    if newest is None:
        raise view.first_failure()
    versions = newest.get("versions") or {"in_force": 1, "since_index": 0, "known": {}}
    snapshots = {status["node_id"]: status["snapshot_index"] for status in view.statuses}
    in_force, since = versions["in_force"], versions["since_index"]
    members: list[dict[str, Any]] = [
        {"id": node, "knows": versions["known"].get(str(node)), "snapshot_index": snapshots.get(node)}
        for node in sorted((*newest["voters"], *newest["learners"]))
    ]
    # Members whose store could not go over to the version: it still is as it was before.
    refused = sorted(status["node_id"] for status in view.statuses if (status.get("versions") or {}).get("refused"))
    # A member applies older entries again until it has a snapshot from after the change.
    waiting = [one["id"] for one in members if (one["snapshot_index"] or 0) < since or one["id"] in refused]
    format = newest.get("format") or {"active": 1, "since_index": 0, "supported": {}, "waiting_for": []}
    if _render.wants_json(output):
        told = {"version": in_force, "since_index": since, "members": members, "refused_by": refused}
        _render.print_json({**told, "older_needed_by": waiting, "format": format})
        return
    console = _render.console()
    console.print(Text(f"version {in_force} is in force" + (f" since index {since}" if since else "")))
    rows = [[one["id"], ", ".join(map(str, one["knows"] or ["?"])), one["snapshot_index"]] for one in members]
    console.print(_render.table(None, ("id", "knows", "snapshot_index"), rows))
    if refused:
        nodes = ", ".join(map(str, refused))
        console.print(
            Text(
                f"the store could not go over to it on: {nodes}. Start a mended program on all members, and then: raftify_cli version set ADDR {in_force}"
            )
        )
    elif since:
        nodes = ", ".join(map(str, waiting))
        console.print(
            Text(
                f"the version before it is needed until there are new snapshots on: {nodes}"
                if waiting
                else "programs need no older version any more"
            )
        )
    console.print(Text(_describe_format(format)))


def _describe_format(format: Mapping[str, Any]) -> str:
    text = f"library format {format['active']} is active"
    if format["since_index"]:
        text += f" since index {format['since_index']}"
    if not format["waiting_for"]:
        return text
    newest = max(format["supported"].values())
    reasons = [
        f"node {node} ({'needs an upgrade' if format['supported'].get(str(node), newest) < newest else 'not connected'})"
        for node in format["waiting_for"]
    ]
    return f"{text}; format {newest} is waiting for {', '.join(reasons)}"
