"""Describes a cluster's library format."""

from dataclasses import asdict
from typing import Any, Final

from .._model.status import LibraryFormat
from .._model.store_kind import SQL_PAGES_VERSION
from ._node_status import NodeStatus

#: A node omits the format from its status if no member supports one above this.
_FIRST_FORMAT: Final = LibraryFormat(active=1)


def format_json(status: NodeStatus) -> dict[str, Any]:
    """Returns the library format as the node has reported it."""
    return status.raw.get("format") or asdict(_FIRST_FORMAT)


def describe_format(status: NodeStatus) -> str:
    """Returns the active format, and why each member blocks a newer one."""
    format = status.format or _FIRST_FORMAT
    text = f"library format {format.active} is active"
    if format.since_index:
        text += f" since index {format.since_index}"
    if not format.waiting_for:
        return text
    reasons = [f"node {node} ({_reason(status, format, node)})" for node in format.waiting_for]
    return f"{text}; a newer format is waiting for {', '.join(reasons)}"


def _reason(status: NodeStatus, format: LibraryFormat, node: int) -> str:
    is_connected = node in status.peers and status.peers[node].connected
    if node != status.node_id and not is_connected:
        return "not connected"

    has_newest_format = format.supported.get(node, 1) >= max(format.supported.values(), default=1)
    known = status.versions.known.values() if status.versions else ()
    is_sql = status.switch_check_index is not None or any(SQL_PAGES_VERSION in versions for versions in known)
    return "not ready for the switch to pages" if is_sql and has_newest_format else "needs an upgrade"
