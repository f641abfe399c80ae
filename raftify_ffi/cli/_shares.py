"""The table of how the nodes share out their memory and disk."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from .._model.quota import format_size
from . import _render


def shares_table(statuses: Sequence[Mapping[str, Any]]) -> _render.Fitted | None:
    """Returns a row for each share and a column for each node, or None if no node reports shares.

    A narrow terminal loses the last nodes first, and the leader last.
    """
    nodes = {
        f"node {one['node_id']}": one for one in sorted(statuses, key=lambda one: one["node_id"]) if one.get("shares")
    }
    cells: dict[tuple[str, str], dict[str, str]] = {}
    for node, status in nodes.items():
        for share in status["shares"]:
            name = f"  {share['name']}" if share["within"] else share["name"]
            used = "-" if share["used"] is None else format_size(share["used"])
            cells.setdefault((share["resource"], name), {})[node] = f"{used} / {format_size(share['limit'])}"
    if not cells:
        return None
    rows = [
        [f"{resource:6} {name}", *map(cells[resource, name].get, nodes)]
        for resource, name in sorted(cells, key=lambda key: key[0] != "memory")
    ]
    spare = sorted(nodes, key=lambda node: (nodes[node]["role"] == "leader", -nodes[node]["node_id"]))
    return _render.Fitted(("share (used / limit)", *nodes), rows, spare[:-1])
