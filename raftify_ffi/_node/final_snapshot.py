"""The snapshot that a graceful stop takes, so that the next start replays nothing (S29, changed code)."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import Final

from .._errors import Closed, RaftError
from .._ffi.library import lib
from .._ffi.logs import NodeLog
from .._model.status import Role, Status
from .._replicated.machine import Machine
from .requests import NodeCalls

#: How long the node may take to apply the entries that it already has.
_CATCH_UP_S: Final = 0.5
_POLL_INTERVAL_S: Final = 0.005
#: How long a leader works on its snapshot before it lets another member lead meanwhile.
_TRANSFER_AFTER_S: Final = 0.1


async def take_final_snapshot(node: NodeCalls, machine: Machine, limit: float) -> None:
    """Stops applying commands, and takes a snapshot of the resulting state, within `limit` seconds."""
    applier, begun = node.applier, time.monotonic()
    assert applier is not None
    last = node.status().last_index
    while _can_reach(node.status(), last) and time.monotonic() < begun + min(_CATCH_UP_S, limit / 2):
        await node.progressed(_POLL_INTERVAL_S)
    applier.hold()
    if applier.scheduler.threads is not None:
        applier.scheduler.threads.stop()  # a slow query would delay the snapshot, and closing ends it anyway
    status = node.status()
    is_idle = not applier.is_applying and machine.index <= status.snapshot_index
    if is_idle or not machine.has_begun or applier.has_ended or status.role in (Role.REMOVED, Role.STOPPED):
        return
    left = max(0.001, begun + limit - time.monotonic())
    transfer = asyncio.ensure_future(_hand_over(node))
    try:
        await node.request(lib.raftify_snapshot, timeout=left, default=left)
    except Closed:
        pass  # the caller has stopped the node immediately
    except RaftError as error:
        text = (
            "stopping without a snapshot (shutdown_snapshot_timeout allowed %g s): %s. The next start replays the "
            "log, so do not change the code of a command before then"
        )
        NodeLog(node.node_id).warning(text, limit, error)
    finally:
        transfer.cancel()
    await asyncio.wait([transfer])


def _can_reach(status: Status, index: int) -> bool:
    """Returns whether the node has yet to apply this index, and can expect to."""
    up = [
        one for one in status.voters if one == status.node_id or (one in status.peers and status.peers[one].connected)
    ]
    commits = status.leader_id is not None and 2 * len(up) > len(status.voters)
    return status.applied_index < index and status.error is None and (commits or index <= status.commit_index)


async def _hand_over(node: NodeCalls) -> None:
    """Transfers leadership whenever this node leads, until it is cancelled."""
    while True:
        await asyncio.sleep(_TRANSFER_AFTER_S)
        status = node.status()
        if status.role is Role.LEADER and len(status.voters) > 1:
            with suppress(RaftError):
                await node.request(lib.raftify_transfer_leader, 0, timeout=None, default=node.request_timeout)
