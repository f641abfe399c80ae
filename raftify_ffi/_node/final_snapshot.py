"""The snapshot that a graceful stop takes, so that the next start replays nothing (S41, graceful stop)."""

import time
from collections.abc import Callable
from typing import Final

from .._errors import Closed, FormatTooNew, RaftError
from .._ffi.node import NativeNode, NodeRequest
from .._model.status import Role
from .running import RunningNode
from .stop_state import Phase

_KEEP_THE_CODE: Final = "The next start replays the rest, so start this node with the same code, and stop it again before you change a command"
_NOTHING_TO_DO: Final = "The next start applies the rest from the log, so it only takes longer"


async def take_final_snapshot(
    node: RunningNode,
    limit: float,
    *,
    is_vetoed: Callable[[], bool],
    has_state: Callable[[], bool],
    reruns_commands: bool,
) -> bool:
    """Stops storing commands, applies those in the log, and takes a snapshot, all within `limit` seconds.

    Returns whether a snapshot now covers every command in the log. `reruns_commands` is whether a replay runs the
    application's commands.
    """
    applier = node.applier
    assert applier is not None
    if applier.has_ended or node.status().role in (Role.REMOVED, Role.STOPPED):
        return False
    if node.stop.phase is not Phase.FINAL_SNAPSHOT or is_vetoed():
        return False
    if applier.scheduler.threads is not None:
        applier.scheduler.threads.stop()  # a slow query would delay the commands, and closing ends it anyway

    deadline = time.monotonic() + limit
    failure = await _attempt(node, NativeNode.prepare_stop, deadline)
    if is_vetoed():  # the stop may have begun before the replay
        return False

    # Even a snapshot that lacks the last commands shortens the next start.
    if has_state() and applier.applied_index > node.status().snapshot_index:
        snapshot_failure = await _attempt(node, NativeNode.snapshot, deadline)
        failure = failure or snapshot_failure

    was_stopped_immediately = isinstance(failure, Closed)
    if isinstance(failure, FormatTooNew):
        node.log.warning("stopping without applying the whole log: %s", failure)
    elif failure is not None and not was_stopped_immediately:
        text = "stopping without a snapshot of the whole log (shutdown_snapshot_timeout allowed %g s): %s. %s"
        node.log.warning(text, limit, failure, _KEEP_THE_CODE if reruns_commands else _NOTHING_TO_DO)
    return failure is None


async def _attempt(node: RunningNode, method: NodeRequest[[]], deadline: float) -> RaftError | None:
    """Makes a request to the engine, and returns its error."""
    timeout = max(0.001, deadline - time.monotonic())
    try:
        await node.request(method, timeout=timeout, default=timeout)
    except RaftError as error:
        return error
    return None
