"""Tells a node's `UnreportedTime` when it has a leader, and saves it when the node stops."""

import asyncio
from functools import partial
from pathlib import Path

from ..._machine.base import Machine
from ..._model.events import Event, EventStream, LeaderChanged, MemberReachable, MembersChanged
from ..._model.status import Status
from ..._util.threads import in_thread
from ..running import RunningNode
from .unreported_time import FILE_NAME, UnreportedTime, load_measurements, save_measurements


class LeaderContact:
    """Follows the leader changes of one run of a node. Used on the home loop."""

    def __init__(self, node: RunningNode, machine: Machine, directory: Path, file_name: str = FILE_NAME) -> None:
        self._node = node
        self._directory, self._file_name = directory, file_name
        self.unreported = UnreportedTime(machine, load_measurements(directory, file_name))
        self._leader_id: int | None = None
        #: The node holds its streams only weakly.
        self._events: EventStream = node.event_stream(self._on_event)
        self._follow(node.status().leader_id)

    def _on_event(self, event: Event | None) -> None:
        match event:
            case LeaderChanged(leader_id=leader_id):
                self._follow(leader_id)
            case MemberReachable() | MembersChanged():
                # A member measures no time while it is unreachable, and it may be the next leader.
                self.unreported.request_reports()

    def _follow(self, leader_id: int | None) -> None:
        if self._leader_id is not None:
            self.unreported.pause(silence_of(self._leader_id, self._node.status()))
        self._leader_id = leader_id
        if leader_id is not None:
            self.unreported.resume()

    async def save(self, timeout: float) -> None:
        """Saves the time that no leader has reported yet. Call it before the node releases its directory."""
        self._follow(None)
        measurements = self.unreported.measurements()
        if not measurements:
            return

        try:
            async with asyncio.timeout(timeout):
                await in_thread(partial(save_measurements, self._directory, measurements, self._file_name))
        except FileNotFoundError:
            return  # the directory has been removed, so no later start could use the file
        except (TimeoutError, OSError, RuntimeError) as error:  # RuntimeError if no thread can be started
            text = "cannot write %s, so alarms may be up to %.1f s late: %r. Check the disk"
            late = max(one.seconds for one in measurements)
            self._node.log.warning(text, self._directory / self._file_name, late, error)


def silence_of(leader_id: int, status: Status) -> float:
    """Returns the seconds since this node heard from that leader, or from a majority if it is that leader itself."""
    seen = {node_id: peer.last_seen for node_id, peer in status.peers.items() if peer.last_seen is not None}
    seen[status.node_id] = 0.0
    if leader_id != status.node_id:
        return seen.get(leader_id, 0.0)

    silences = sorted(seen.get(voter, float("inf")) for voter in status.voters)
    return silences[len(silences) // 2] if silences else 0.0
