"""Describes a cluster's library format."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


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
    return "needs an upgrade" if node == status["node_id"] or peer.get("connected") else "not connected"
