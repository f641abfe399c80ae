"""What `status` and `health` say about the expiry of the nodes' certificates."""

from collections.abc import Sequence
from typing import NamedTuple

from .._model.tls import certificate_warning, expiry_phrase
from . import _differences
from ._node_status import NodeStatus


class Expiries(NamedTuple):
    #: The certificates with which new connections fail.
    failures: list[str]
    warnings: list[str]


def expiries(statuses: Sequence[NodeStatus], now: float) -> Expiries:
    found = Expiries([], [])
    for status in statuses:
        expires, path = status.certificate_expires, status.certificate_path
        if expires is None:
            continue

        intermediate = path.intermediate if path else None
        if text := certificate_warning(status.node_id, expires, status.certificate_renewal_due, now, intermediate):
            (found.failures if expires <= now else found.warnings).append(text)

    found.warnings.extend(_ca_warnings(statuses, now))
    return found


def _ca_warnings(statuses: Sequence[NodeStatus], now: float) -> list[str]:
    """Nodes with the same CA share a warning."""
    nodes: dict[tuple[str | None, str], list[int]] = {}
    for status in statuses:
        path = status.certificate_path
        if path is None or path.ca_expires is None:
            continue
        if when := expiry_phrase(path.ca_expires, path.ca_renewal_due, now):
            nodes.setdefault((path.ca, when), []).append(status.node_id)
    return [
        f"the CA {ca} of {_differences.nodes(sorted(ids))} {when}, so renew or replace it. Connections do not check "
        "that, but other tools do"
        for (ca, when), ids in nodes.items()
    ]
