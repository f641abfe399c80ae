"""Puts learners in the place of lost voters, if the setting `replace_lost_voters` says so.

Every node runs this task, and only the leader acts. A wrong replacement would cost a machine that
works, so it waits whenever something is not clear:

- A voter is lost only if this node has led for the whole time and heard nothing of it. A new leader
  begins to count anew, and so does a program that was paused.
- All other voters are healthy, or lost as well. A voter that has been away for a shorter time may be
  part of an outage that is still growing.
- Each healthy voter is asked, and none of them is connected to the lost one. Otherwise the leader alone
  does not reach it, and a replacement would not mend that.
- A learner that is up to date is there. It gets the vote in the step that removes the lost voter, so
  the number of voters stays the same, and a majority of the old ones has to agree.

One voter is replaced at a time. The next one has to wait until the new voter is healthy. If the lost
node returns at that moment, it is refused, as after any removal.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from .._errors import Closed, RaftError
from .._ffi.logs import raft_log
from .._model.status import PeerStatus, Role, Status

if TYPE_CHECKING:
    from .lifecycle import RunningNode
    from .raft import Raft

#: The seconds between two looks, and the part of the setting that they are at most.
_LOOK: Final = 1.0
_LOOKS: Final = 10
#: A member that was heard of within so many looks is healthy.
_HEALTHY: Final = 3
#: The most entries that a learner may be behind.
_UP_TO_DATE: Final = 100
#: The seconds that a healthy voter has to answer.
_PATIENCE: Final = 2.0
#: The seconds until the next try after one that came to nothing.
_AGAIN: Final = 30.0


class Replacement(NamedTuple):
    voter: int
    learner: int
    #: The voters that have to confirm that the lost one is gone.
    witnesses: tuple[int, ...]


class LostVoters:
    """The time for which a leader has heard nothing of each voter."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self.look_every = min(_LOOK, limit / _LOOKS)
        self._last = 0.0
        self._silent: dict[int, float] = {}

    def look(self, status: Status, now: float) -> Replacement | None:
        """Takes the status of the node at the time `now`, and returns what should be done."""
        # After a pause of the program, everybody has been silent for as long. That counts as one look.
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
            if node in status.learners and self._heard(peer) and peer.lag is not None and peer.lag <= _UP_TO_DATE
        ]
        if not lost or not learners or len(lost) + len(healthy) < len(voters):
            return None
        return Replacement(max(lost, key=lambda node: self._silent[node]), min(learners)[1], healthy)

    def _heard(self, peer: PeerStatus) -> bool:
        return peer.connected and peer.last_seen is not None and peer.last_seen < _HEALTHY * self.look_every


async def replace_lost_voters(raft: Raft[Any], node: RunningNode, limit: float) -> None:
    """Does this work until the node has ended."""
    lost = LostVoters(limit)
    ended = asyncio.ensure_future(node.ended.wait())
    try:
        while not ended.done():
            await asyncio.wait([ended], timeout=lost.look_every)
            found = None if ended.done() else lost.look(node.status(), time.monotonic())
            if found is not None and not await _replace(raft, node, found, limit):
                await asyncio.wait([ended], timeout=min(_AGAIN, limit))
    finally:
        ended.cancel()


async def _replace(raft: Raft[Any], node: RunningNode, found: Replacement, limit: float) -> bool:
    """Returns whether the voter was replaced. The log has the reason in either case."""
    status = node.status()
    extra = {"node_id": node.node_id, "term": status.term}
    voter, learner = (f"node {one} ({status.peers[one].addr})" for one in (found.voter, found.learner))
    try:
        if witness := await _who_is_connected(raft, status, found):
            raft_log.warning(
                "%s is not replaced: this leader has heard nothing of it for %g s, but node %d is connected to it; look at "
                "the network between them", voter, limit, witness, extra=extra,
            )  # fmt: skip
            return False
        await raft.members.promote(found.learner).remove(found.voter)
    except Closed:
        return False
    except RaftError as error:
        raft_log.warning("%s is lost, and is not replaced by %s yet: %s", voter, learner, error, extra=extra)
        return False
    raft_log.warning(
        "%s is a voter now in the place of %s, which was removed: nobody had heard of it for %g s (replace_lost_voters)",
        learner, voter, limit, extra=extra,
    )  # fmt: skip
    return True


async def _who_is_connected(raft: Raft[Any], status: Status, found: Replacement) -> int | None:
    """Returns a healthy voter that is connected to the lost one, or None. Raises an error if one of them
    does not answer."""
    from .._client.client import RaftServiceClient

    for witness in found.witnesses:
        async with RaftServiceClient.connect(status.peers[witness].addr, tls=raft.config.tls) as client:
            peer = (await client.status(timeout=_PATIENCE)).peers.get(found.voter)
        if peer is not None and peer.connected:
            return witness
    return None
