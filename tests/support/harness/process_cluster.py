"""The back end for nodes in processes. Its methods block, so an async test under load calls them in a thread."""

import signal
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from raftify_ffi import BlockingClient, RaftError, Status, TlsConfig
from support.polling import TIMEOUT
from support.running.processes import Process

from . import remote, reports
from .profile import free_addrs, url_of
from .programs import Program
from .settled import Settling


class ProcessNode:
    """A node that keeps its id, address and data across restarts.

    Each step returns a settled cluster, unless `settle` is false or no majority is left.
    """

    def __init__(self, cluster: ProcessCluster, node_id: int, addr: str, program: Program) -> None:
        self.cluster = cluster
        self.id = node_id
        self.addr = addr
        #: What the next start runs.
        self.program = program
        #: The process of each start so far.
        self.processes: list[Process] = []
        self._ready_line: str | None = None

    @property
    def process(self) -> Process:
        """The process of the latest start."""
        return self.processes[-1]

    @property
    def is_running(self) -> bool:
        """Whether its process is alive, and not paused."""
        return self._is_alive and not self.process.is_paused

    @property
    def _is_alive(self) -> bool:
        return bool(self.processes) and self.process.is_running()

    def connect(self) -> BlockingClient:
        """Returns a client that is given only this node's address. The caller closes it."""
        return remote.connect([self.addr], self.cluster.tls)

    def status(self, timeout: float = TIMEOUT) -> Status:
        with self.connect() as client:
            return client.status(timeout=timeout)

    def start(self, program: Program | None = None, *, settle: bool = True) -> None:
        """Starts the node. A new program also applies to later starts."""
        assert not self._is_alive, f"node {self.id} has a process already; stop it first, or use restart()"
        self.program = program or self.program
        launch = self.program(self)
        name = f"node {self.id} at {self.addr}, start {len(self.processes) + 1}"
        directory = launch.directory or self.cluster.directory
        self.processes.append(Process(launch.command, directory, launch.environment, name=name, is_server=True))
        self._ready_line = launch.ready
        self.cluster._after_step(settle)

    def stop(self, *, settle: bool = True) -> None:
        """Sends SIGTERM, and checks that the program exits with code 0."""
        assert self.is_running, f"node {self.id} is not running"
        self.process.interrupt(signal.SIGTERM)
        code = self.process.wait()
        assert code == 0, f"node {self.id} exited with code {code} after SIGTERM"
        self.cluster._after_step(settle)

    def kill(self, *, settle: bool = True) -> None:
        """Sends SIGKILL, if the node is running or paused."""
        if self._is_alive:
            self.process.kill()
        self.cluster._after_step(settle)

    def restart(self, program: Program | None = None, *, graceful: bool = False, settle: bool = True) -> None:
        """Kills or stops the node, and starts it again immediately."""
        if graceful:
            self.stop(settle=False)
        else:
            self.kill(settle=False)
        self.start(program, settle=settle)

    def pause(self, *, settle: bool = True) -> None:
        """Sends SIGSTOP. The node's connections stay open, as if its machine had lost power."""
        self.process.pause()
        self.cluster._after_step(settle)

    def resume(self, *, settle: bool = True) -> None:
        self.process.resume()
        self.cluster._after_step(settle)

    def describe(self) -> str:
        if not self.is_running:
            return f"node {self.id} at {self.addr}: {'paused' if self._is_alive else 'not running'}"
        try:
            return reports.describe_status(self.status(timeout=5))
        except RaftError as error:
            return f"node {self.id} at {self.addr}: no status: {error}"

    def __repr__(self) -> str:
        return f"<node {self.id} at {self.addr}>"


class ProcessCluster:
    """A context manager that starts a settled cluster, and kills its nodes at the end.

    Args:
        directory: The nodes' working directory, which is created if necessary.
        program: What the nodes run, such as `serve("--sql")`.
        nodes: The number of initial members, or their addresses by id.
        start: If false, the test starts the nodes itself.
        tls: The certificates with which the harness connects.
    """

    def __init__(
        self,
        directory: Path,
        program: Program,
        nodes: int | Mapping[int, str] = 3,
        *,
        start: bool = True,
        tls: TlsConfig | None = None,
    ) -> None:
        self.directory = directory
        self.tls = tls
        #: The peers with which nodes start. They are the initial members, unless the test changes them.
        self.addrs = dict(enumerate(free_addrs(nodes), start=1)) if isinstance(nodes, int) else dict(nodes)
        self._nodes = {node_id: ProcessNode(self, node_id, addr, program) for node_id, addr in self.addrs.items()}
        self._removed: list[ProcessNode] = []
        self._starts_on_entry = start

    def __enter__(self) -> ProcessCluster:
        self.directory.mkdir(parents=True, exist_ok=True)
        reports.open_clusters.append(self)
        with ExitStack() as on_failure:
            on_failure.push(self)
            if self._starts_on_entry:
                self.start()
            on_failure.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        reports.open_clusters.remove(self)
        with ExitStack() as closing:
            for node in self._nodes.values():
                for process in node.processes:
                    closing.push(process)
            if kind not in (None, KeyboardInterrupt):
                reports.closed_clusters.append(self.describe())

    # ---- nodes and clients ----

    def __getitem__(self, node_id: int) -> ProcessNode:
        return self._nodes[node_id]

    @property
    def nodes(self) -> list[ProcessNode]:
        """All nodes that have not been removed."""
        return [node for node in self._nodes.values() if node not in self._removed]

    @property
    def running(self) -> list[ProcessNode]:
        return [node for node in self.nodes if node.is_running]

    def leader(self) -> ProcessNode:
        """Returns the leader, once the cluster is settled."""
        return self.wait_settled()

    def followers(self) -> list[ProcessNode]:
        """Returns the other running nodes, once the cluster is settled."""
        leader = self.leader()
        return [node for node in self.running if node is not leader]

    def url(self, prefix: str = "", timeout: float = TIMEOUT) -> str:
        return url_of((node.addr for node in self.nodes), prefix, timeout)

    def connect(self, *, session: bool = False) -> BlockingClient:
        """Returns a client of all nodes. The caller closes it."""
        return remote.connect((node.addr for node in self.nodes), self.tls, session=session)

    def describe(self) -> str:
        return "\n".join(node.describe() for node in self.nodes)

    # ---- steps ----

    def start(self, *, settle: bool = True) -> None:
        """Starts every node that has no process."""
        for node in self.nodes:
            if not node._is_alive:
                node.start(settle=False)
        self._after_step(settle)

    def kill(self) -> None:
        """Kills all nodes at the same time."""
        for node in self.running:
            node.process.interrupt(signal.SIGKILL)
        for node in self.nodes:
            node.kill(settle=False)

    def transfer(self, to: ProcessNode | None = None, *, settle: bool = True) -> None:
        """Makes a node the leader, by default the most up-to-date follower."""
        leader = self.leader()
        if leader is not to:
            with leader.connect() as client:
                client.transfer_leader(to.id if to else None, timeout=TIMEOUT)
        self._after_step(settle)

    def add_node(self, node_id: int, program: Program, addr: str | None = None) -> ProcessNode:
        """Returns a further node, which is neither started nor a member yet."""
        assert node_id not in self._nodes, f"there is a node {node_id} already"
        self._nodes[node_id] = ProcessNode(self, node_id, addr or free_addrs(1)[0], program)
        return self[node_id]

    def remove(self, node: ProcessNode, *, settle: bool = True) -> None:
        """Removes a member from the cluster, and then kills its process."""
        with self.connect() as client:
            client.members.remove(node.id, timeout=TIMEOUT)
        self.forget(node, settle=settle)

    def forget(self, node: ProcessNode, *, settle: bool = True) -> None:
        """Stops counting a node that is no longer a member, and kills its process."""
        self._removed.append(node)
        node.kill(settle=settle)

    # ---- waiting ----

    def wait_settled(self, timeout: float = TIMEOUT) -> ProcessNode:
        """Waits until the cluster is settled, and returns its leader. It fails as soon as a node exits unexpectedly."""
        return self[self._wait(Settling(timeout)).node_id]

    def _after_step(self, settle: bool) -> None:
        if settle:
            self._wait(Settling(needs_leader=False))

    def _wait(self, settling: Settling) -> Status | None:
        leader = remote.poll(settling, self._running_addrs, self.tls, elect=True)
        for node in self.running:
            if leader and node._ready_line:
                node.process.wait_for_output(node._ready_line)
        return leader

    def _running_addrs(self) -> list[str]:
        addrs = [node.addr for node in self.running]
        self.check_no_exits()
        return addrs

    def check_no_exits(self) -> None:
        """Fails if a node has exited unexpectedly. A long wait calls this to end early."""
        for node in self.nodes:
            if node.processes and (code := node.process.unexpected_exit) is not None:
                raise AssertionError(f"node {node.id} exited unexpectedly with code {code}:\n{node.process.text()}")
