"""Waits for a comparison or a repair of the members' states, or for an erasure, for nodes and clients alike.

All are log entries that the cluster carries out automatically, so a caller only starts them and then polls the status.
"""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

from .._errors import ConnectionFailed, MembershipError, RaftTimeout
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._model.digests import CheckProgress, RepairStatus, Verification
from .._model.erasure import ErasureStatus
from .._model.status import Status

_POLL_INTERVAL_S: Final = 0.05
#: A leader that cannot apply commands hands over well within this time, if another member can.
_OBSTACLE_TIMEOUT_S: Final = 10.0

#: Sends the request with a timeout, and returns the library's reply.
Start = Callable[[Timeout], Awaitable[bytes]]
Poll = Callable[[Timeout], Awaitable[Status]]
#: Returns why the request at an index cannot advance, or None if the status shows no reason.
Obstacle = Callable[[int, Status], str | None]


async def _statuses(
    what: str, start: Start, poll: Poll, obstacle_in: Obstacle, timeout: Duration | None
) -> AsyncIterator[tuple[int, Status]]:
    """Starts the request, and then yields the index of its entry with each status, until the timeout. Without one, it
    ends once an obstacle has persisted.
    """
    limit, began = seconds(timeout, None), time.monotonic()
    index = json.loads(await start(DEFAULT if limit is None else limit))["index"]

    obstacle = None
    unblocked_at = time.monotonic()
    while limit is None or (left := began + limit - time.monotonic()) > 0:
        try:
            status = await poll(DEFAULT if limit is None else left)
        except RaftTimeout, ConnectionFailed:
            unblocked_at = time.monotonic()  # the node may be restarting, and the cluster continues without it
        else:
            yield index, status

            obstacle = obstacle_in(index, status)
            if obstacle is None:
                unblocked_at = time.monotonic()
            elif limit is None and time.monotonic() - unblocked_at > _OBSTACLE_TIMEOUT_S:
                break
        await asyncio.sleep(_POLL_INTERVAL_S)

    if obstacle is not None:
        raise RaftTimeout(f"the {what} at index {index} is waiting, because {obstacle}", committed=True)
    raise RaftTimeout(
        f"the {what} at index {index} did not finish within {limit:g} s; it continues, and the status shows its progress",
        committed=True,
    )


def lacks_version(status: Status, node_id: int) -> bool:
    """Returns whether a member cannot apply the log with its application, or with its release of this package."""
    library = status.format
    if library is not None and library.supported.get(node_id, library.active) < library.active:
        return True

    versions = status.versions
    if versions is None or not (known := versions.known.get(node_id)):
        return False
    needs_earlier_version = status.error is not None and status.applied_index < versions.since_index - 1
    return versions.in_force not in known or (needs_earlier_version and min(known) == versions.in_force)


def _connected(status: Status) -> set[int]:
    return {status.node_id, *(node_id for node_id, peer in status.peers.items() if peer.connected)}


def _is_paused_by_repair(status: Status) -> bool:
    repair = status.repair
    if repair is None or repair.phase == "done":
        return False
    blocks_others = status.is_leader or status.node_id == repair.source
    return repair.source not in _connected(status) or (repair.error is not None and blocks_others)


def _obstacle_to_comparison(index: int, status: Status) -> str | None:
    """A late start is no obstacle, even on a node with an error, because the leader may be in a long command."""
    running = status.verification.running if status.verification else None
    has_started = running is not None and running.started_index > index
    if has_started or status.leader_id is None or status.commit_index < index:
        return None

    candidates = {status.leader_id, *_connected(status).intersection(status.voters)}
    if not all(lacks_version(status, node_id) for node_id in candidates) and not _is_paused_by_repair(status):
        return None
    if status.error is None:
        return "no voter applies commands; their statuses say why"
    return f"the leader has not started it, and node {status.node_id} reports: {status.error}"


def _obstacle_to_repair(index: int, status: Status) -> str | None:
    """A member that lacks the active version applies nothing, and so never reaches the repair."""
    repair, versions = status.repair, status.versions
    if repair is None or repair.index != index or versions is None:
        return None

    awaited = _connected(status).intersection(repair.waiting_for)
    lacking = {node_id for node_id, known in versions.known.items() if known and versions.in_force not in known}
    if not awaited or not (awaited <= lacking or repair.source in awaited & lacking):
        return None
    return (
        f"nodes {sorted(awaited & lacking)} apply no commands: their application lacks the active version "
        f"{versions.in_force}. Run one that supports it, and the repair continues"
    )


def _obstacle_to_erasure(index: int, status: Status) -> str | None:
    erasure = status.erasure
    if erasure is None or erasure.index < index:
        return None if status.error is None else f"node {status.node_id} reports: {status.error}"
    return ". Also, ".join(f"node {node_id} reports: {text}" for node_id, text in erasure.obstacles.items()) or None


async def verify(
    start: Start, poll: Poll, on_progress: Callable[[CheckProgress], object] | None, timeout: Duration | None
) -> Verification:
    reported = None
    async for index, status in _statuses("comparison", start, poll, _obstacle_to_comparison, timeout):
        found = status.verification
        if found is None or status.commit_index < index:
            continue
        if found.last is not None and found.last.started_index > index:
            return found
        if found.waiting_for:
            raise MembershipError(
                f"the comparison cannot finish, because nodes {list(found.waiting_for)} now compute no digests or "
                "other ones; run the same application and raftify release on all members",
                committed=True,
            )
        running = found.running
        if on_progress is not None and running is not None and running != reported and running.started_index > index:
            on_progress(reported := running)
    raise AssertionError("unreachable")


async def repair(
    start: Start, poll: Poll, on_progress: Callable[[RepairStatus], object] | None, timeout: Duration | None
) -> RepairStatus:
    reported = None
    async for index, status in _statuses("repair", start, poll, _obstacle_to_repair, timeout):
        found = status.repair
        if found is None or found.index < index:
            continue
        if found.index > index:
            raise MembershipError(
                f"the repair at index {index} was superseded by a repair from node {found.source} at index "
                f"{found.index}; the status shows the progress of that one",
                committed=True,
            )
        if on_progress is not None and found != reported:
            on_progress(reported := found)
        connected = [node_id for node_id, peer in status.peers.items() if peer.connected]
        if found.phase == "done" and not any(node_id in found.waiting_for for node_id in connected):
            return found
    raise AssertionError("unreachable")


async def erase_files(
    start: Start, poll: Poll, on_progress: Callable[[ErasureStatus], object] | None, timeout: Duration | None
) -> ErasureStatus:
    """Returns once every member has confirmed the erasure or is absent. A later erasure includes this one."""
    reported = None
    async for index, status in _statuses("erasure", start, poll, _obstacle_to_erasure, timeout):
        found = status.erasure
        if found is None or found.index < index:
            continue
        if on_progress is not None and found != reported:
            on_progress(reported := found)
        # A node that is cut off would call all other members absent.
        if status.leader_id is not None and found.waiting_for == found.absent:
            return found
    raise AssertionError("unreachable")
