"""Ends the wait for work that has no time limit, such as a comparison, if the cluster cannot do it.

A command that hangs looks like one that is slow, so a node that merely applies nothing only causes a warning.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

from .._errors import ConnectionFailed, RaftTimeout
from .._util.cancel_scope import cancel_all
from . import _render
from ._exit import CliError, ExitCode
from ._node_status import NodeStatus, node_status

if TYPE_CHECKING:
    from .._client.client import RaftServiceClient
    from .._model.status import Status

T = TypeVar("T")

#: A healthy cluster can pause for longer than `--timeout`, for an election, a restart or a slow command.
MIN_PATIENCE_S: Final = 15.0
_APPLY_POLL_INTERVAL_S: Final = 0.1
_LEADER_POLL_INTERVAL_S: Final = 0.5


class _StallWarning:
    """Warns once if a node has applied none of its committed commands for a long time."""

    def __init__(self) -> None:
        self._applied_index = -1
        self._progressed_at = time.monotonic()
        self._has_warned = False

    def observe(self, status: Status) -> None:
        if status.applied_index != self._applied_index or status.applied_index >= status.commit_index:
            self._applied_index = status.applied_index
            self._progressed_at = time.monotonic()

        stalled_for = time.monotonic() - self._progressed_at
        if stalled_for > MIN_PATIENCE_S and not self._has_warned:
            self._has_warned = True
            reason = status.error or "it is busy, or stuck in a command"
            _render.line(
                f"warning: node {status.node_id} has applied no command for {stalled_for:.0f} s, and is at index "
                f"{status.applied_index} of {status.commit_index}: {reason}. See its log; Ctrl-C stops the waiting",
                err=True,
            )


async def wait_until_caught_up(addr: str, status: NodeStatus, timeout: float) -> None:
    """Waits until a node has applied what it had committed at `status`, unless it cannot."""
    from .._calls.integrity import lacks_version

    target = status.commit_index
    stall = _StallWarning()
    while status.applied_index < target and not status.is_in_repair:
        if status.error and lacks_version(status, status.node_id):
            raise CliError(
                f"nothing was done, because node {status.node_id} applies no commands: {status.error}",
                ExitCode.UNHEALTHY,
            )

        stall.observe(status)
        await asyncio.sleep(_APPLY_POLL_INTERVAL_S)
        status = await node_status(addr, timeout)


async def while_cluster_has_leader(client: RaftServiceClient, what: str, work: Awaitable[T], timeout: float) -> T:
    """Awaits the work, unless no member that answers knows of a leader for too long."""
    task = asyncio.ensure_future(work)
    watchdog = asyncio.ensure_future(_wait_for_lost_leader(client, timeout))
    try:
        await asyncio.wait([task, watchdog], return_when=asyncio.FIRST_COMPLETED)
        if task.done():
            return task.result()
        raise CliError(
            f"the {what} cannot finish, because no leader was found for {watchdog.result():.0f} s. It continues once "
            "there is one; for details, run: raftify_cli status",
            ExitCode.UNHEALTHY,
        )
    finally:
        await cancel_all([task, watchdog])


async def _wait_for_lost_leader(client: RaftServiceClient, timeout: float) -> float:
    """Returns for how many seconds there has been none."""
    from .._calls.caller import caller_of

    stall = _StallWarning()
    led_at = time.monotonic()
    while (waited := time.monotonic() - led_at) <= max(timeout, MIN_PATIENCE_S):
        await asyncio.sleep(_LEADER_POLL_INTERVAL_S)
        with suppress(RaftTimeout, ConnectionFailed):
            status = await caller_of(client).cluster_status(timeout)
            stall.observe(status)
            if status.leader_id is not None:
                led_at = time.monotonic()
    return waited
