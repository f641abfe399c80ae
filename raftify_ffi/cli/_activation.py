"""Follows an activation, which takes as long as the nodes need to convert their state."""

import asyncio
import time
from collections.abc import Awaitable, Sequence
from typing import Final

from .._errors import RaftError
from .._model.status import Role
from . import _differences, _render, _status
from ._exit import CliError, ExitCode, code_of
from ._node_status import NodeStatus

_POLL_INTERVAL_S: Final = 1.0
_REPORT_INTERVAL_S: Final = 5.0
#: The errors after which the activation may be in the log.
_UNKNOWN_OUTCOMES: Final = (ExitCode.TIMEOUT, ExitCode.NO_CONNECTION)


class ActivationWatch:
    """Reads the progress from the members' statuses, which they report even if their event loops are blocked."""

    def __init__(self, addrs: Sequence[str], version: int, timeout: float, *, shows_progress: bool) -> None:
        self._shows_progress = shows_progress
        self._addrs = list(addrs)
        self._version = version
        self._timeout = timeout
        self._begun = time.monotonic()
        self._next_report_at = self._begun
        #: The members that have the activation in their committed log.
        self._members: list[NodeStatus] = []
        self._is_committed = False

    async def follow(self, call: Awaitable[None]) -> str | None:
        """Awaits `set_version`. If that times out while the nodes are working, this waits until the
        leader has finished, and returns its address.
        """
        reporting = asyncio.create_task(self._keep_reporting())
        try:
            await call
            return None
        except RaftError as error:
            if code_of(error) not in _UNKNOWN_OUTCOMES:
                raise
            unknown = error
        finally:
            reporting.cancel()

        await self._poll()
        if not self._is_committed:
            raise unknown
        leader = await self._wait_for_leader()
        if leader.versions and leader.versions.refused:
            raise CliError(
                f"the store failed to upgrade to version {self._version}, and keeps its previous state; see the log "
                f"of node {leader.node_id} for the reason, deploy a fix, and repeat this command",
                ExitCode.REJECTED,
            )
        return leader.addr

    async def _keep_reporting(self) -> None:
        while True:
            await asyncio.sleep(_POLL_INTERVAL_S)
            await self._poll()

    async def _wait_for_leader(self) -> NodeStatus:
        """Returns the status of a leader that has applied what was committed by now."""
        # A repeated activation is a later entry than `since_index`.
        target = max((one.commit_index for one in self._members), default=0)
        led_at = time.monotonic()
        while True:
            leaders = [one for one in self._members if one.is_leader]
            for leader in leaders:
                if leader.applied_index >= max(target, _activation_index(leader)):
                    return leader

            if leaders:
                led_at = time.monotonic()
            elif time.monotonic() - led_at > self._timeout:
                raise CliError(
                    f"the activation of version {self._version} is committed, but the cluster has lost its leader. "
                    "Each node repeats it when it starts. If they ran out of memory, give them more, or deploy an "
                    "`upgrade` that builds the same state with less, with `accept_code` if a node asks for it",
                    ExitCode.TIMEOUT,
                )
            await asyncio.sleep(_POLL_INTERVAL_S)
            await self._poll()

    async def _poll(self) -> None:
        view = await _status.look(self._addrs, self._timeout)
        self._addrs = list(view.answers)  # the given node may stop
        applied = {one.node_id: one.applied_index for one in self._members}
        self._members = [one for one in view.statuses if _has_committed(one, self._version)]
        self._is_committed |= bool(self._members)

        working = {one.node_id for one in self._members if _is_working(one, applied.get(one.node_id))}
        now = time.monotonic()
        if self._shows_progress and working and now >= self._next_report_at:
            self._next_report_at = now + _REPORT_INTERVAL_S
            finished = len({one.node_id for one in self._members} - working)
            _render.line(
                f"activating version {self._version} on {_differences.nodes(sorted(working))}: "
                f"{now - self._begun:.0f} s so far, {finished} finished",
                err=True,
            )


def _has_committed(status: NodeStatus, version: int) -> bool:
    versions = status.versions
    return versions is not None and versions.in_force == version and versions.since_index > 0


def _activation_index(status: NodeStatus) -> int:
    return status.versions.since_index if status.versions else 0


def _is_working(status: NodeStatus, applied_before: int | None) -> bool:
    applied = status.applied_index
    is_at_repeated_activation = applied == applied_before and applied < status.commit_index
    is_pending = applied < _activation_index(status) or is_at_repeated_activation
    return is_pending and status.role != Role.STOPPED
