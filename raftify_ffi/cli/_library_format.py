"""Describes a cluster's library format."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .._model.store_kind import SQL_PAGES_VERSION


def format_of(status: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the library format in a node's status. A node omits it if no member supports a format above 1."""
    return status.get("format") or {"active": 1, "since_index": 0, "supported": {}, "waiting_for": []}


def describe_format(status: Mapping[str, Any]) -> str:
    """Returns the active format, and why each member blocks a newer one."""
    format = format_of(status)
    text = f"library format {format['active']} is active"
    if format["since_index"]:
        text += f" since index {format['since_index']}"
    if not format["waiting_for"]:
        return text
    reasons = [f"node {node} ({_reason(status, node)})" for node in format["waiting_for"]]
    return f"{text}; a newer format is waiting for {', '.join(reasons)}"


def _reason(status: Mapping[str, Any], node: int) -> str:
    peer = (status.get("peers") or {}).get(str(node)) or {}
    if node != status["node_id"] and not peer.get("connected"):
        return "not connected"
    supported = format_of(status)["supported"]
    is_upgraded = supported.get(str(node), 1) >= max(supported.values(), default=1)
    known = (status.get("versions") or {}).get("known", {}).values()
    is_sql = "switch_check_index" in status or any(SQL_PAGES_VERSION in versions for versions in known)
    return "not ready for the switch to pages" if is_upgraded and is_sql else "needs an upgrade"
