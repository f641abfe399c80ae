"""The methods of `Raft` that observe a node: metrics, probes, events and waiting for a condition."""

from __future__ import annotations

import asyncio
import time
from typing import TypeVar

from .._errors import Closed, InvalidArgument, NoLeader, RaftError, RaftTimeout
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, remaining, seconds
from .._model.events import EventStream
from .._model.reentrancy import refuse_inside_store
from .._model.status import Role, Status
from .._telemetry.metrics import metrics_of
from .lifecycle import RunningNode
from .raft_commands import RaftCommands
from .wait_reason import awaited

S = TypeVar("S")


class RaftMonitoring(RaftCommands[S]):
    """Monitoring."""

    def metrics(self) -> str:
        """Returns the node's metrics in the Prometheus text format, for a `/metrics` endpoint."""
        return metrics_of(self.status) if self._running is None else self._running.metrics()

    def healthz(self) -> tuple[int, str]:
        """Returns the HTTP status and body for a liveness probe such as `/healthz`.

        The status is 200 while the node is running, and 503 if it is stopped or removed. A node that is waiting for
        its peers counts as healthy, because restarting it would not help.
        """
        status = self.status
        if status.role in (Role.STOPPED, Role.REMOVED):
            return 503, f"{status.role}: {status.error}" if status.error else str(status.role)
        return 200, "ok"

    async def readyz(self, *, timeout: Duration = 1.0) -> tuple[int, str]:
        """Returns the HTTP status and body for a readiness probe such as `/readyz`.

        The status is 200 if the node knows a leader and has applied everything that was committed before it started.
        If that is not the case within `timeout` seconds, it is 503 and the body gives the reason.
        """
        try:
            await self.wait_for(ready=True, leader=True, timeout=timeout)
        except RaftError as error:
            return 503, str(error)
        return 200, "ok"

    def events(self, *, timeout: Duration | None = None) -> EventStream:
        """Returns an async iterator over this node's events. The first is a `PresentState` with the current status.

        `timeout` limits the wait for each event. You can keep using the iterator after a `RaftTimeout`.
        """
        refuse_inside_store("events()")
        return self._caller.node().event_stream(timeout=seconds(timeout, None))

    async def wait_for(
        self, *, leader: bool = False, applied: int | None = None, timeout: Timeout = DEFAULT, ready: bool = False
    ) -> Status:
        """Waits until all the given conditions hold at the same time, and returns the node's status.

        Args:
            leader: Wait until this node knows a leader that can serve requests. The node may still be replaying its
                own log.
            applied: Wait until the store has applied every command up to this index.
            timeout: The deadline in seconds, or None for no limit.
            ready: Wait until the store has applied everything that was committed when the node started. Once true,
                this stays true, so it suits a load balancer's probe, even with `timeout=0`.

        Raises:
            NoLeader: No leader was found before the deadline.
            RaftTimeout: The deadline passed.
            Closed: The node stopped.
        """
        refuse_inside_store("wait_for()")
        if applied is not None and (isinstance(applied, bool) or not isinstance(applied, int)):
            raise InvalidArgument(
                f"wait_for(applied={applied!r}): applied must be an integer log index, such as raft.status.commit_index"
            )
        limit, begun = seconds(timeout, self.config.request_timeout), time.monotonic()
        node, timeout = await self._caller.opened(timeout)
        if asyncio.get_running_loop() is not node.home:
            at_home = self.wait_for(leader=leader, applied=applied, timeout=timeout, ready=ready)
            return await node.bridge.at_home(at_home, seconds(timeout, limit))
        if ready and not node.caught_up:
            try:
                await self.read(timeout=remaining(limit, begun))
            except RaftTimeout as error:
                if not node.caught_up:  # the node's own check began earlier, and may have ended meanwhile
                    raise _not_ready(node, limit, error) from error
            node.caught_up = True
        while True:
            status = node.status()
            over = node.ended.is_set() or status.role is Role.STOPPED
            met = (not leader or status.leader_id is not None) and (applied is None or status.applied_index >= applied)
            # A stopped node serves no requests, but its store keeps what it has applied.
            if met and not (over and (leader or ready)):
                return status
            if over:
                await asyncio.sleep(0)  # let other tasks run before raising
                raise Closed(f"{node.name} has stopped{': ' + status.error if status.error else ''}")
            if (left := remaining(limit, begun)) == 0:
                if leader and status.leader_id is None:
                    reason = awaited(status, self._peers or {})
                    raise NoLeader(f"no leader within {limit:g} s: {reason}", retryable=True)
                raise RaftTimeout(
                    f"index {applied} was not applied within {limit:g} s: {node.name} has applied "
                    f"{status.applied_index} of the {status.commit_index} entries that it knows to be committed",
                    retryable=True,
                )
            # The engine's internal entries are applied without an event, so poll the status once per tick.
            await node.progressed(min(self.config.tick_interval, left if left is not None else 1.0))


def _not_ready(node: RunningNode, limit: float | None, error: RaftTimeout) -> RaftTimeout:
    """Returns the error for a node that was not ready in time, including its progress."""
    status = node.status()
    if status.applied_index < status.commit_index:
        next_step = "it is still catching up; use a longer timeout, or timeout=None to wait indefinitely"
    elif status.leader_id is not None and not status.error:
        next_step = f"the leader, node {status.leader_id}, has yet to confirm that the log is complete; try again"
    else:
        next_step = "no leader has confirmed that the log is complete; " + (
            status.error or "a majority of the voters must be running and able to reach each other"
        )
    return type(error)(
        f"{node.name} was not ready within {limit:g} s: its store has applied {status.applied_index} of the "
        f"{status.commit_index} entries that it knows to be committed; {next_step}",
        retryable=True,
        leader_id=status.leader_id,
    )
