"""Replaces lost voters with learners, if `replace_lost_voters` is set.

Every node runs this task, but only the leader acts. A wrong replacement would remove a working machine, so the task
waits unless all of these conditions hold:

- This node has been the leader for the entire period, and has heard nothing from the voter. A new leader restarts the
  count, and so does a process that was paused.
- Every other voter is either healthy or also lost. One that has been unavailable for a shorter time may be part of an
  outage that is still spreading.
- Each healthy voter confirms that it is not connected to the lost one. Otherwise only the leader cannot reach it, and a
  replacement would not fix that.
- An up-to-date learner is available. It is promoted in the same step that removes the lost voter, so the number of
  voters stays the same, and a majority of the old voters has to agree.

Voters are replaced one at a time; the next replacement waits until the new voter is healthy. If the lost node returns
at that moment, it is rejected, as after any removal.
"""

import asyncio
import time
from typing import Final, NamedTuple

from .._errors import Closed, RaftError
from .._ffi.logs import raft_log
from .._model.credentials import Credentials
from .._model.members import MemberChanges
from .._model.status import PeerStatus, Role, Status
from .running import RunningNode
lazy from .._client.client import RaftServiceClient

#: The longest poll interval in seconds, and the minimum number of polls within the configured period.
_MAX_POLL_INTERVAL_S: Final = 1.0
_MIN_POLLS: Final = 10
#: A member is healthy if it was heard from within this many poll intervals.
_HEALTHY_WITHIN_POLLS: Final = 3
#: The maximum number of entries by which a learner may lag.
_MAX_LAG_ENTRIES: Final = 100
#: How many seconds a healthy voter has to reply.
_STATUS_TIMEOUT_S: Final = 2.0
#: The retry delay after a failed replacement, in seconds.
_RETRY_DELAY_S: Final = 30.0


class Replacement(NamedTuple):
    voter: int
    learner: int
    #: The voters that have to confirm that the lost one is gone.
    witnesses: tuple[int, ...]


class LostVoters:
    """Tracks how long the leader has heard nothing from each voter."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self.look_every = min(_MAX_POLL_INTERVAL_S, limit / _MIN_POLLS)
        self._last = 0.0
        self._silent: dict[int, float] = {}

    def look(self, status: Status, now: float) -> Replacement | None:
        """Processes the node's status at time `now`, and returns the replacement to make, if any."""
        # After the process was paused, every peer appears silent for that long. Count the pause as one poll.
        passed = min(now - self._last, 2 * self.look_every)
        self._last = now
        if status.role is not Role.LEADER:
            self._silent.clear()
            return None
        voters = {node: peer for node, peer in status.peers.items() if node in status.voters}
        self._silent = {
            node: 0.0 if self._heard(peer) else self._silent.get(node, 0.0) + passed for node, peer in voters.items()
        }
        lost = [node for node, silent in self._silent.items() if silent >= self._limit]
        healthy = tuple(node for node, silent in self._silent.items() if silent == 0.0)
        learners = [
            (peer.lag, node)
            for node, peer in status.peers.items()
            if node in status.learners and self._heard(peer) and peer.lag is not None and peer.lag <= _MAX_LAG_ENTRIES
        ]
        if not lost or not learners or len(lost) + len(healthy) < len(voters):
            return None
        return Replacement(max(lost, key=lambda node: self._silent[node]), min(learners)[1], healthy)

    def _heard(self, peer: PeerStatus) -> bool:
        return (
            peer.connected and peer.last_seen is not None and peer.last_seen < _HEALTHY_WITHIN_POLLS * self.look_every
        )


async def replace_lost_voters(
    node: RunningNode, members: MemberChanges, credentials: Credentials, limit: float
) -> None:
    """Replaces lost voters until the node stops."""
    lost = LostVoters(limit)
    ended = asyncio.ensure_future(node.ended.wait())
    try:
        while not ended.done():
            await asyncio.wait([ended], timeout=lost.look_every)
            found = None if ended.done() else lost.look(node.status(), time.monotonic())
            if found is None or await _replace(node, members, credentials, found, limit):
                node.tasks.succeeded("voter_replacement")
            else:
                await asyncio.wait([ended], timeout=min(_RETRY_DELAY_S, limit))
    finally:
        ended.cancel()


async def _replace(
    node: RunningNode, members: MemberChanges, credentials: Credentials, found: Replacement, limit: float
) -> bool:
    """Tries the replacement, and returns whether it succeeded. The reason is logged either way."""
    status = node.status()
    extra = {"node_id": node.node_id, "term": status.term}
    voter, learner = (f"node {one} ({status.peers[one].addr})" for one in (found.voter, found.learner))
    failure = None
    try:
        if witness := await _who_is_connected(credentials, status, found):
            failure = (
                f"{voter} will not be replaced: this leader has not heard from it for {limit:g} s, but node {witness} "
                "is connected to it; check the network between them"
            )
        else:
            await members.promote(found.learner).remove(found.voter)
    except Closed:
        return False
    except RaftError as error:
        failure = f"{voter} is lost, but could not be replaced by {learner} yet: {error}"

    if failure is not None:
        raft_log.warning("%s", failure, extra=extra)
        node.tasks.failed("voter_replacement", failure, as_leader=True)
        return False
    raft_log.warning(
        "%s is now a voter, and replaces %s, which was removed after being unreachable for %g s (replace_lost_voters)",
        learner, voter, limit, extra=extra,
    )  # fmt: skip
    return True


async def _who_is_connected(credentials: Credentials, status: Status, found: Replacement) -> int | None:
    """Returns a healthy voter that is connected to the lost one, or None. Raises if a healthy voter does not reply."""
    for witness in found.witnesses:
        async with RaftServiceClient.connect(status.peers[witness].addr, **credentials.arguments()) as client:
            peer = (await client.status(timeout=_STATUS_TIMEOUT_S)).peers.get(found.voter)
        if peer is not None and peer.connected:
            return witness
    return None
