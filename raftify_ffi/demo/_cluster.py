"""Tracks the demo's nodes and implements the page's buttons."""

import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from raftify_ffi import RaftTimeout, connect_blocking
from raftify_ffi.testing import free_ports
from raftify_ffi.testing._links import Links

from ._process import NodeProcess

INITIAL_NODES: Final = (1, 2, 3)
MAX_NODES: Final = 7
#: The timeout for a membership change or a leadership transfer, in seconds.
CHANGE_TIMEOUT_S: Final = 30.0


class CannotDo(Exception):
    """The requested action is not possible right now. The message gives the reason."""


class Notice(NamedTuple):
    """An entry in the event list, with its time of day."""

    clock: str
    text: str


class Reign(NamedTuple):
    """A leader change. `leader` is 0 if a period without a leader starts at `time`."""

    time: float
    leader: int
    term: int
    #: The index of the first entry of that term.
    first_index: int


class Cluster:
    """The node processes, in display order.

    The list follows the Raft membership. If you add a member with the CLI, the demo starts a process for
    it. If you remove a member, the demo kills its process and deletes its data.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        # The nodes connect through proxies, so that the demo can simulate a network partition.
        ports = dict(zip(INITIAL_NODES, free_ports(len(INITIAL_NODES))))
        self._links = Links(ports, refuses=True)
        #: Set whenever a node's process exits.
        self.exited = threading.Event()
        addrs = dict(self._links.addrs)
        founders = [f"{node_id}={addr}" for node_id, addr in addrs.items()]
        #: Several threads read this list. Replace it instead of mutating it.
        self.nodes = [
            NodeProcess(node_id, addrs[node_id], port, directory, founders, self.exited)
            for node_id, port in ports.items()
        ]
        #: The next node to add. It is created early so that the page can show its address in commands.
        self.spare = self._new(len(addrs) + 1)
        self.client = connect_blocking(*addrs.values())
        self.news: list[Notice] = []
        self.reigns: deque[Reign] = deque([Reign(time.monotonic(), 0, 0, 0)], maxlen=50)
        #: The nodes whose exit is already in the event list.
        self._ended: set[int] = set()
        #: The isolated nodes. Closing a node's stack reconnects it.
        self._cuts: dict[int, ExitStack] = {}
        #: The commit index at which each node was first seen as a member.
        self._member_since = dict.fromkeys(INITIAL_NODES, 0)

    def _new(self, node_id: int) -> NodeProcess:
        (port,) = free_ports(1)
        return NodeProcess(node_id, self._links.add(node_id, port), port, self._directory, [], self.exited)

    def start(self) -> None:
        self.tell("starting three nodes")
        for node in self.nodes:
            node.start()

    def close(self) -> None:
        """Kills all node processes, and closes the client and the proxies."""
        for node in [*self.nodes, self.spare]:
            node.kill()
        self.client.close()
        self._links.close()

    def tell(self, text: str) -> None:
        self.news.append(Notice(time.strftime("%H:%M:%S"), text))

    # ---- monitoring --------------------------------------------------------------------------------------------------------------------

    def __getitem__(self, node_id: str) -> NodeProcess:
        for node in self.nodes:
            if str(node.id) == node_id:
                return node
        raise CannotDo(f"there is no node {node_id}")

    def is_cut(self, node: NodeProcess) -> bool:
        return node.id in self._cuts

    def is_whole(self, node: NodeProcess) -> bool:
        return node.state == "running" and not self.is_cut(node)

    @property
    def leader(self) -> NodeProcess | None:
        """The leader with the highest term. An isolated node can briefly still report itself as the leader."""
        return max((node for node in self.nodes if node.leads), key=lambda node: int(node.status["term"]), default=None)

    def look(self) -> None:
        """Polls for exits, leader changes and membership changes, including those caused outside the demo."""
        self._note_ends()
        self._note_leader()
        self._follow_members()

    def _note_ends(self) -> None:
        ended = {node.id: node for node in self.nodes if node.state == "ended"}
        for node_id in ended.keys() - self._ended:
            reason = ended[node_id].reason()
            self.tell(f"node {node_id} {'was killed' if reason == 'SIGKILL' else f'exited: {reason}'}")
        self._ended = set(ended)

    def _note_leader(self) -> None:
        leader, last = self.leader, self.reigns[-1]
        if leader is None:
            if last.leader:
                self.reigns.append(Reign(time.monotonic(), 0, last.term, last.first_index))
            return
        term = int(leader.status["term"])
        if (leader.id, term) != (last.leader, last.term):
            self.reigns.append(Reign(time.monotonic(), leader.id, term, leader.first_of_term))
            # A leader that was only paused returns in the same term.
            event = "is still" if term == last.term else "became"
            self.tell(f"node {leader.id} {event} the leader in term {term}")

    def _follow_members(self) -> None:
        newest = max(
            (node.status for node in self.nodes if node.status), key=lambda one: int(one["applied_index"]), default=None
        )
        if newest is None or not newest["voters"]:
            return
        members = {*newest["voters"], *newest["learners"]}
        # A report can be stale and predate a new member. That must not count as a removal.
        applied = newest["applied_index"]
        gone = [node for node in self.nodes if node.id not in members and applied > self._member_since[node.id]]
        nodes = list(self.nodes)
        if self.spare.id in members:
            joins, self.spare = self.spare, self._new(self.spare.id + 1)
            self._member_since[joins.id] = newest["commit_index"]
            joins.start()
            self.tell(f"node {joins.id} is joining")
            # Show a replacement in the position of the node that it replaces.
            nodes.insert(nodes.index(gone[0]) if gone else len(nodes), joins)
        for node in gone:
            nodes.remove(node)
            self.tell(f"node {node.id} was removed")
        self.nodes = nodes
        for node in gone:
            node.wipe()
            self.mend(node)

    # ---- actions -----------------------------------------------------------------------------------------------------------------------

    def kill(self, node: NodeProcess) -> None:
        node.kill()

    def start_again(self, node: NodeProcess) -> None:
        self.tell(f"node {node.id} is restarting")
        node.start()

    def pause(self, node: NodeProcess) -> None:
        self.tell(f"node {node.id} was paused")
        node.pause()

    def resume(self, node: NodeProcess) -> None:
        self.tell(f"node {node.id} was resumed")
        node.resume()

    def cut(self, node: NodeProcess) -> None:
        """Partitions this node from all other nodes. Clients can still reach it."""
        if node.id not in self._cuts:
            self.tell(f"node {node.id} was isolated from the other nodes")
            self._cuts[node.id] = ExitStack()
            self._cuts[node.id].enter_context(self._links.cut([[node.id]]))

    def mend(self, node: NodeProcess) -> None:
        if cut := self._cuts.pop(node.id, None):
            self.tell(f"node {node.id} was reconnected")
            cut.close()

    def lead(self, node: NodeProcess) -> None:
        """Transfers leadership to this node, or to another node if this one is the leader."""
        self.client.transfer_leader(None if node.leads else node.id, timeout=CHANGE_TIMEOUT_S)

    def add(self) -> None:
        """Adds a node. Its process starts once it appears in the membership."""
        if len(self.nodes) >= MAX_NODES:
            raise CannotDo(f"cannot add a node: the demo is limited to {MAX_NODES} nodes")
        with self._catching_up():
            self.client.members.add(self.spare.id, self.spare.addr, timeout=CHANGE_TIMEOUT_S)

    def replace(self, node: NodeProcess) -> None:
        """Deletes a node's data and replaces the node with a new member."""
        others = [one for one in self.nodes if one is not node and self.is_whole(one)]
        if len(others) <= len(self.nodes) // 2:
            raise CannotDo(f"cannot wipe node {node.id}: a majority must be available without it")
        self.tell(f"wiping the data of node {node.id}")
        node.wipe()
        with self._catching_up():
            self.client.members.replace(node.id, self.spare.id, self.spare.addr, timeout=CHANGE_TIMEOUT_S)

    @contextmanager
    def _catching_up(self) -> Iterator[None]:
        """Ignores a timeout if the membership change was committed. The new member catches up later."""
        try:
            yield
        except RaftTimeout as error:
            if not error.committed:
                raise
