"""Takes backups from running nodes. An outvoted node provides one only if the command names no other address."""

import asyncio
from typing import Final

from .._errors import RaftError
from . import _cluster, _render
from ._exit import CliError
from ._node_status import node_status
lazy from .._model.status import SnapshotInfo

_STATUS_TIMEOUT_S: Final = 5.0


def warn_if_outvoted(addr: str, timeout: float) -> bool:
    """Returns whether ADDR names only an outvoted node, and if so, says whose state the command reads."""
    addrs = _cluster.split_addrs([addr])
    if len(addrs) > 1:
        return False

    try:
        status = asyncio.run(node_status(addrs[0], min(timeout, _STATUS_TIMEOUT_S)))
    except CliError, RaftError:
        return False  # the command itself reports what is wrong, or waits longer

    if status.outvoted is not None:
        _render.paragraph(
            f"warning: this is the state of node {status.node_id}, which the majority has outvoted; for the "
            "majority's state, name another member",
            err=True,
        )
    return status.outvoted is not None


def download(addr: str, path: str, connect_timeout: float, timeout: float | None) -> SnapshotInfo:
    async def work() -> SnapshotInfo:
        # If only an outvoted node is up, the client must not take it for the only one that was named.
        async with _cluster.connected(_cluster.split_addrs([addr]), connect_timeout, keep_failed=True) as client:
            return await client.backup(path, timeout=timeout)

    return asyncio.run(work())
