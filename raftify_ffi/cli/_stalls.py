"""Ends the wait for work that has no time limit, such as a comparison, if the cluster cannot do it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

from .._errors import ConnectionFailed, RaftTimeout
from .._util.cancel_scope import cancel_all
from ._exit import CliError, ExitCode
from ._node_status import NodeStatus, node_status

if TYPE_CHECKING:
    from .._client.client import RaftServiceClient

T = TypeVar("T")

#: A healthy cluster can pause for longer than `--timeout`, for an election, a restart or a slow command.
MIN_PATIENCE_S: Final = 15.0
_APPLY_POLL_INTERVAL_S: Final = 0.1
_LEADER_POLL_INTERVAL_S: Final = 0.5


async def wait_until_caught_up(addr: str, status: NodeStatus, timeout: float, *, while_leader: bool = False) -> None:
    """Waits until a node has applied what it had committed at `status`, for as long as it makes progress."""
    target = status.commit_index
    progressed_at = time.monotonic()
    while status.applied_index < target:
        if status.is_in_repair or (while_leader and not status.is_leader):
            return

        stalled_for = time.monotonic() - progressed_at
        if status.error and stalled_for > timeout:
            raise CliError(
                f"nothing was done, because node {status.node_id} applies no commands: {status.error}",
                ExitCode.UNHEALTHY,
            )
        if stalled_for > max(timeout, MIN_PATIENCE_S):
            raise CliError(
                f"nothing was done, because node {status.node_id} has applied no command for {stalled_for:.0f} s, and "
                f"is at index {status.applied_index} of {target}; see its log, or raise --timeout if it is only busy",
                ExitCode.UNHEALTHY,
            )

        await asyncio.sleep(_APPLY_POLL_INTERVAL_S)
        applied = status.applied_index
        status = await node_status(addr, timeout)
        if status.applied_index != applied:
            progressed_at = time.monotonic()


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

    led_at = time.monotonic()
    while (waited := time.monotonic() - led_at) <= max(timeout, MIN_PATIENCE_S):
        await asyncio.sleep(_LEADER_POLL_INTERVAL_S)
        with suppress(RaftTimeout, ConnectionFailed):
            status = await caller_of(client).cluster_status(timeout)
            if status.leader_id is not None:
                led_at = time.monotonic()
    return waited
