"""Explains a long wait for work that has no time limit, such as a comparison, and ends it if a node cannot do the work.

A command that hangs looks like one that is slow, and a lost majority like a slow restart, so these only cause a warning.
"""

import asyncio
import time
from collections.abc import Awaitable
from contextlib import suppress
from typing import Final

from .._errors import RaftError
from .._util.cancel_scope import cancel_all
from . import _render
from ._exit import CliError, ExitCode
from ._node_status import NodeStatus, node_status
lazy from .._calls.caller import caller_of
lazy from .._calls.integrity import lacks_version
lazy from .._client.client import RaftServiceClient
lazy from .._model.status import Status

#: A healthy cluster can pause for longer than `--timeout`, for an election, a restart or a slow command.
_WARNING_DELAY_S: Final = 15.0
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
        if stalled_for > _WARNING_DELAY_S and not self._has_warned:
            self._has_warned = True
            reason = status.error or "it is busy, or stuck in a command"
            _render.line(
                f"warning: node {status.node_id} has applied no command for {stalled_for:.0f} s, and is at index "
                f"{status.applied_index} of {status.commit_index}: {reason}. See its log; Ctrl-C stops the waiting",
                err=True,
            )


async def wait_until_caught_up(addr: str, status: NodeStatus, timeout: float) -> None:
    """Waits until a node has applied what it had committed at `status`, unless it cannot."""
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


async def with_stall_warnings[T](client: RaftServiceClient, what: str, work: Awaitable[T], timeout: float) -> T:
    """Awaits the work, and says why if the cluster does not advance."""
    watchdog = asyncio.ensure_future(_warn_of_stalls(client, what, timeout))
    try:
        return await work
    finally:
        await cancel_all([watchdog])


async def _warn_of_stalls(client: RaftServiceClient, what: str, timeout: float) -> None:
    stall = _StallWarning()
    led_at = time.monotonic()
    has_warned = False
    while True:
        await asyncio.sleep(_LEADER_POLL_INTERVAL_S)
        with suppress(RaftError):  # the work polls too, and raises an error that lasts
            status = await caller_of(client).cluster_status(timeout)
            stall.observe(status)
            if status.leader_id is not None:
                led_at, has_warned = time.monotonic(), False

        waited = time.monotonic() - led_at
        if waited > _WARNING_DELAY_S and not has_warned:
            has_warned = True
            _render.line(
                f"warning: no leader was found for {waited:.0f} s, and the {what} continues once there is one. For "
                "details, run `raftify_cli status`; Ctrl-C stops the waiting",
                err=True,
            )
