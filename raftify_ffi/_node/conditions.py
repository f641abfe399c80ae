"""`Raft.wait_for`: waits until a node knows a leader, has applied an index, or has caught up after its start."""

import asyncio
import time
from collections.abc import Mapping

from .._errors import Closed, NoLeader, NotLeader, RaftTimeout
from .._ffi.timeouts import Timeout, remaining, seconds
from .._model.status import Role, Status
from .node_caller import NodeCaller
from .running import RunningNode
from .wait_reason import awaited


async def wait_for_conditions(
    caller: NodeCaller,
    timeout: Timeout,
    *,
    leader: bool = False,
    applied: int | None = None,
    ready: bool = False,
    peers: Mapping[int, str] | None = None,
) -> Status:
    """Returns the first status that meets all the conditions. `peers` has the addresses for the advice in an error."""
    limit = caller.limit(timeout)
    begun = time.monotonic()
    node, timeout = await caller.opened(timeout)
    if asyncio.get_running_loop() is not node.home:
        at_home = wait_for_conditions(caller, timeout, leader=leader, applied=applied, ready=ready, peers=peers)
        return await node.bridge.at_home(at_home, seconds(timeout, limit))

    if ready and not node.is_ready():
        await _wait_until_ready(caller, node, limit, begun)

    while True:
        status = node.status()
        has_stopped = node.ended.is_set() or status.role is Role.STOPPED
        lacks_leader = leader and status.leader_id is None
        is_behind = applied is not None and status.applied_index < applied
        lacks_voters = ready and bool(status.awaited_voters)

        # A stopped node serves no requests, but its store keeps what it has applied.
        if has_stopped and (leader or ready or is_behind):
            await asyncio.sleep(0)  # let other tasks run before raising
            reason = f": {status.error}" if status.error else ""
            raise node.explain(Closed(f"{node.name} has stopped{reason}"))
        if not (lacks_leader or is_behind or lacks_voters):
            return status

        left = remaining(limit, begun)
        if left == 0 and lacks_voters:
            raise NoLeader(f"{node.name} was not ready within {limit:g} s: {status.error}", retryable=True)
        if left == 0 and lacks_leader:
            raise NoLeader(f"no leader within {limit:g} s: {awaited(status, peers or {})}", retryable=True)
        if left == 0:
            raise RaftTimeout(
                f"index {applied} was not applied within {limit:g} s: {node.name} has applied "
                f"{status.applied_index} of the {status.commit_index} entries that it knows to be committed",
                retryable=True,
            )

        # The engine's internal entries are applied without an event, so poll the status once per tick.
        await node.progressed(caller.poll_interval(left))


async def _wait_until_ready(caller: NodeCaller, node: RunningNode, limit: float | None, begun: float) -> None:
    while True:
        try:
            await caller.read(None, remaining(limit, begun))
        except RaftTimeout as error:
            if not node.is_ready():  # the node's own check began earlier, and may have ended meanwhile
                raise not_ready_error(node, limit, error) from error
        except NotLeader as error:
            # Only a node whose state differs rejects a read like this. It stays up, because it votes, and may be repaired.
            await asyncio.sleep(caller.poll_interval(remaining(limit, begun)))
            if remaining(limit, begun) == 0:
                raise not_ready_error(node, limit, RaftTimeout(str(error))) from error
            continue

        node.note_caught_up()
        return


def not_ready_error(node: RunningNode, limit: float | None, error: RaftTimeout) -> RaftTimeout:
    """Returns the error for a node that was not ready in time, including its progress."""
    status = node.status()
    if node.withholds_state():
        next_step = str(status.error)
    elif status.applied_index < status.commit_index:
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
