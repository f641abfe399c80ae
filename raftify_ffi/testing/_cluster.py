"""A test cluster whose nodes run on the test's event loop, with fast elections."""

import asyncio
import contextlib
import math
import shutil
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Any, Final

from .. import Query, Replicated
from .._calls.caller import caller_of
from .._calls.calls import Path as PartPath
from .._calls.selections import At
from .._classes.definition.methods import Method
from .._errors import (
    Closed,
    ConnectionFailed,
    InvalidArgument,
    LeadershipLost,
    NoLeader,
    NotLeader,
    RaftError,
    RaftTimeout,
)
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._model.config import Config, credentials_of
from .._model.raft_config import RaftConfig
from .._model.status import Role, Status
from .._node.raft import Raft
from .._raftify_py.messages import Message, MessageType
from .._util.introspect import signature
from ._equality import Comparison
from ._links import Links
from ._ports import free_ports
from ._states import first_difference, state_of, stored_state
from ._variables import without_credential_variables

#: How many seconds to wait for something that is expected to happen.
WAIT_TIMEOUT_S: Final = 60.0
#: The polling interval while waiting for a leader, in seconds.
_POLL_INTERVAL_S: Final = 0.005
#: How many seconds nodes that start together get to connect to each other. After that, the election is left to their
#: own timeouts.
_CONNECT_WAIT_S: Final = 0.5
#: How many seconds a new cluster waits for all nodes to join. A test may have set one up so that it cannot.
_JOIN_WAIT_S: Final = 10.0


def quick_config(log_dir: Path | str, **settings: Any) -> Config:
    """Returns settings with short ticks, so that elections take tenths of a second."""
    settings.setdefault("tick_interval", 0.03)
    settings.setdefault("request_timeout", 20.0)
    # Short ticks do not make the disk faster: a stall of half a second is not a hung write.
    settings.setdefault("hung_write", 5.0)
    # Several nodes and the test share one event loop.
    settings.setdefault("hung_program", 10.0)
    settings.setdefault("raft_config", RaftConfig(election_tick=10, heartbeat_tick=2))
    return Config(log_dir=str(log_dir), **settings)


class Node[S]:
    """A node of a test cluster.

    It keeps its id, address and directory across restarts. Each start creates a new `raft` and `store`.
    """

    def __init__(self, cluster: Cluster[S], node_id: int) -> None:
        self._cluster = cluster
        self.id = node_id
        self._raft: Raft[S] | None = None

    @property
    def raft(self) -> Raft[S]:
        """The running node, or the one that ran last."""
        if self._raft is None:
            raise InvalidArgument(f"node {self.id} was never started")
        return self._raft

    @property
    def store(self) -> S:
        """This node's state machine, for inspection. Changes made to it directly are not replicated."""
        return self.raft.store

    @property
    def is_running(self) -> bool:
        return self._raft is not None and not self._raft.is_finished()

    @property
    def status(self) -> Status:
        return self.raft.status

    async def start(self) -> None:
        """Starts the node from its existing directory, with a new state machine."""
        if self.is_running:
            raise InvalidArgument(f"node {self.id} is already running; stop it first, or use restart()")
        raft = self._cluster._build(self.id)
        await raft.run(timeout=WAIT_TIMEOUT_S)
        self._raft = raft

    async def kill(self) -> None:
        """Stops the node without notifying the others, and keeps its directory.

        This simulates `kill -9`: everything the node wrote survives. It does not simulate a power loss, which may
        lose some writes.
        """
        self._must_run("kill()")
        links = self._cluster._links
        with links.cut([[self.id], [other for other in self._cluster._nodes if other != self.id]]):
            await self.raft.close(timeout=0)
            await links.drop(self.id)

    async def stop(self) -> None:
        """Shuts the node down gracefully. A leader transfers leadership first."""
        self._must_run("stop()")
        await self.raft.close()

    async def restart(self) -> None:
        """Kills the node, if it runs, and starts it again."""
        if self.is_running:
            await self.kill()
        await self.start()

    def _must_run(self, what: str) -> None:
        if not self.is_running:
            error = self._raft.status.error if self._raft is not None else None
            reason = f" ({error})" if error else ""
            raise InvalidArgument(
                f"{what}: node {self.id} is not running{reason}; start it with: await cluster[{self.id}].start()"
            )

    def __repr__(self) -> str:
        return f"<node {self.id}: {self._raft.status.role if self._raft is not None else 'not started'}>"


def _knows(node: Node[Any], others: Sequence[Node[Any]]) -> bool:
    peers = node.status.peers
    return all(other.id == node.id or (other.id in peers and peers[other.id].connected) for other in others)


def _needs_an_argument(store: Callable[..., Any]) -> bool:
    try:
        parameters = list(signature(store).parameters.values())
    except TypeError, ValueError:
        return False  # a function written in C may have no signature
    needed = [
        one
        for one in parameters
        if one.default is one.empty and one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)
    ]
    return len(needed) == 1


class Cluster[S]:
    """A test cluster whose nodes all run in this process.

    Unless its settings have a secret or certificates, it runs without encryption on 127.0.0.1. The variables of secrets
    and tokens are then removed from the environment while it runs, so that clients can connect to it.

    Args:
        store: A class or function that creates a state machine each time a node starts. If it requires an argument,
            it receives the node's id. Use that to give a persistent store its own file:
            `lambda node_id: Table(f"{node_id}.sqlite")`.
        directory: The parent of the nodes' directories.
        nodes: The number of nodes, from 1 to 9.
        **settings: `Config` settings, except `log_dir`, `listen_addr` and `initial_peers`.
    """

    def __init__(self, store: Callable[..., S], directory: Path | str, nodes: int = 3, **settings: Any) -> None:
        if not callable(store):
            kind = type(store).__name__
            raise InvalidArgument(
                f"each node needs its own state machine, but an instance was passed; pass the class, {kind}, or a "
                "function that returns a new instance"
            )
        if isinstance(nodes, bool) or not isinstance(nodes, int) or not 1 <= nodes <= 9:
            raise InvalidArgument(f"nodes={nodes!r}: a test cluster must have 1 to 9 nodes")
        for name in ("log_dir", "listen_addr", "initial_peers"):
            if name in settings:
                raise InvalidArgument(f"{name} is set by the test cluster; remove this argument")
        self._store = store
        self._wants_id = _needs_an_argument(store)
        self._directory = directory
        self._settings = settings
        self._ports = dict(enumerate(free_ports(nodes), start=1))
        # This also validates the settings before anything is opened.
        self._is_encrypted = credentials_of(self._config(1)).is_given()
        self._environment = ExitStack()
        self._relays: Links | None = None
        self._nodes = {node_id: Node(self, node_id) for node_id in self._ports}

    def _config(self, node_id: int) -> Config:
        return quick_config(self._directory, listen_addr=f"127.0.0.1:{self._ports[node_id]}", **self._settings)

    def _build(self, node_id: int) -> Raft[S]:
        return Raft.build(node_id, self.addrs[node_id], self._make(node_id), self._config(node_id), self.addrs)

    def _make(self, node_id: int) -> S:
        """Creates a new state machine for this node."""
        return self._store(node_id) if self._wants_id else self._store()

    @property
    def _links(self) -> Links:
        if self._relays is None:
            raise InvalidArgument("the cluster was not started; use: async with Cluster(…) as cluster:")
        return self._relays

    # ---- startup and shutdown ----------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Starts every stopped node, and waits for a leader."""
        starting = [node.start() for node in self.nodes if not node.is_running]
        for outcome in await asyncio.gather(*starting, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
        await self._elect()
        await self.wait_for_leader()

    async def _elect(self) -> None:
        """Makes one node start an election as soon as the nodes are connected.

        They have all just started, so waiting for an election timeout would waste time. Elections that a test provokes
        later use the normal timeout.
        """
        # A single node elects itself immediately.
        deadline = time.monotonic() + (_CONNECT_WAIT_S if len(self._nodes) > 1 else 0)
        while self._leader() is None and time.monotonic() < deadline:
            running = [node for node in self._majority() if node.status.role is Role.FOLLOWER]
            if len(running) > len(self._nodes) // 2 and all(_knows(node, running) for node in running):
                # The node with the newest log can win.
                first = max(running, key=lambda node: (node.status.last_index, -node.id)).status
                sender = next(node.id for node in running if node.id != first.node_id)
                message = Message(MessageType.MsgTimeoutNow, to=first.node_id, from_=sender, term=first.term)
                with contextlib.suppress(RaftError):
                    await self[first.node_id].raft._send_message(message, WAIT_TIMEOUT_S)
                return
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _wait_for_members(self) -> None:
        """Waits until every node has joined. The first leader is elected before it commits the bootstrap entry, and
        until a node has that entry, it rejects stale reads and other calls that a member would serve.
        """
        index = (await self.wait_for_leader()).status.last_index
        deadline = time.monotonic() + _JOIN_WAIT_S
        while any(node.status.commit_index < index for node in self._majority()):
            if time.monotonic() > deadline:
                return
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def close(self) -> None:
        """Stops all nodes immediately, whatever their state."""
        try:
            await asyncio.gather(*(node.raft.close(timeout=0) for node in self.nodes if node.is_running))
        finally:
            self._environment.close()
            self._links.close()

    async def restart_all(self) -> None:
        """Kills all nodes at the same time, starts them again, and waits until they have a leader
        and have applied everything."""
        await asyncio.gather(*(node.kill() for node in self.nodes if node.is_running))
        await self.start()
        await self.settle()

    async def __aenter__(self) -> Cluster[S]:
        self._relays = Links(self._ports)
        if not self._is_encrypted:  # the relays must be able to read which node is calling
            self._environment.enter_context(without_credential_variables())
        try:
            await self.start()
            await self._wait_for_members()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    # ---- nodes and leader --------------------------------------------------------------------------------------------

    @property
    def nodes(self) -> list[Node[S]]:
        return list(self._nodes.values())

    @property
    def addrs(self) -> dict[int, str]:
        """The addresses by id, for clients."""
        return dict(self._links.addrs)

    def __getitem__(self, node_id: int) -> Node[S]:
        if node_id not in self._nodes:
            raise InvalidArgument(f"there is no node {node_id!r}; the node ids are {', '.join(map(str, self._nodes))}")
        return self._nodes[node_id]

    def _majority(self) -> list[Node[S]]:
        """Returns the running nodes that can reach a majority, counting themselves."""
        linked = self._links.are_linked
        running = [node for node in self.nodes if node.is_running]
        reached = {node.id: sum(linked(node.id, other.id) for other in running) for node in running}
        return [node for node in running if reached[node.id] > len(self._nodes) // 2]

    def _leader(self) -> Node[S] | None:
        """Returns the leader of the majority, if there currently is one."""
        able = self._majority()
        leading = [node for node in able if node.status.role is Role.LEADER]
        if not leading:
            return None
        leader = max(leading, key=lambda node: node.status.term)
        newest = max(node.status.term for node in able)
        return leader if leader.status.term == newest else None

    @property
    def leader(self) -> Node[S]:
        """The current leader. Raises `NoLeader` if there is none; use `wait_for_leader()` to wait for one."""
        leader = self._leader()
        if leader is None:
            raise NoLeader(
                f"the cluster currently has no leader: {self.nodes}; wait for one with: await cluster.wait_for_leader()"
            )
        return leader

    @property
    def followers(self) -> list[Node[S]]:
        """The running nodes other than the leader."""
        leader = self.leader
        return [node for node in self.nodes if node.is_running and node is not leader]

    async def wait_for_leader(self, *, timeout: Duration = WAIT_TIMEOUT_S) -> Node[S]:
        """Waits until a majority has a leader, and returns it."""
        limit = seconds(timeout, None)
        deadline = time.monotonic() + (math.inf if limit is None else limit)
        while (leader := self._leader()) is None:
            able = self._majority()
            if not able:
                raise NoLeader(
                    f"no leader can be elected: a majority of the {len(self._nodes)} nodes must be running and "
                    f"connected to each other, but the nodes are {self.nodes}"
                )
            if time.monotonic() > deadline:
                raise NoLeader(f"no leader within {limit:g} s: {[node.status for node in able]}")
            await asyncio.sleep(_POLL_INTERVAL_S)
        return leader

    # ---- calls -------------------------------------------------------------------------------------------------------

    async def call[**P, R](self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls a command or query of a `Replicated` class on the leader.

        Queries are retried, and so are commands that certainly had no effect. A command with an unknown outcome
        raises, as it would in your application.
        """
        looks = isinstance(method, Query)
        return await self._through(lambda raft, left: raft.within(left).call(method, *args, **kwargs), looks)

    def at(self, *path: object) -> At:
        """Selects a part for calls on the leader, like `Raft.at`."""

        async def call[R](
            method: Method[Any, Any, R], args: Any, kwargs: Any, timeout: Timeout, where: PartPath | None, session: bool
        ) -> R:
            def through(raft: Raft[S], left: float) -> Awaitable[R]:
                limit = left if timeout is DEFAULT else timeout
                return caller_of(raft).call(method, args, kwargs, limit, where, session)

            return await self._through(through, isinstance(method, Query))

        return At(call, PartPath(path))

    async def propose(self, command: bytes) -> bytes:
        """Proposes a command to a byte-level store, and returns the result of `apply`."""
        return await self._through(lambda raft, left: raft.propose(command, timeout=left), False)

    async def read[T](self, look: Callable[[S], T]) -> T:
        """Returns `look(store)` on the leader, as a linearizable read."""

        async def read(raft: Raft[S], left: float) -> T:
            return await raft.read(look, timeout=left)

        return await self._through(read, True)

    async def _through[T](self, call: Callable[[Raft[S], float], Awaitable[T]], looks: bool) -> T:
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            leader = await self.wait_for_leader(timeout=max(0.0, deadline - time.monotonic()))
            try:
                return await call(leader.raft, max(0.0, deadline - time.monotonic()))
            except (Closed, ConnectionFailed, LeadershipLost, NoLeader, NotLeader) as error:
                if not looks and error.committed is not False:
                    raise
                if time.monotonic() > deadline:
                    raise
            await asyncio.sleep(_POLL_INTERVAL_S)

    # ---- faults ------------------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def partition(self, *groups: Sequence[int | Node[S]]) -> Iterator[None]:
        """Simulates a network partition between groups of nodes: `with cluster.partition([1], [2, 3]):`.

        Any nodes that you do not list form one more group. Clients can still reach every node.
        """
        if self._is_encrypted:
            raise InvalidArgument(
                "partition() does not support TLS, because encrypted connections cannot be attributed to nodes; test "
                "partitions without tls or a secret"
            )
        named: list[list[int]] = []
        for group in groups:
            if isinstance(group, (int, Node)):
                raise InvalidArgument(
                    f"partition({group!r}): each argument must be a group of nodes, as in partition([1], [2, 3])"
                )
            named.append([self[one.id if isinstance(one, Node) else one].id for one in group])
        seen = [node_id for group in named for node_id in group]
        if twice := sorted({node_id for node_id in seen if seen.count(node_id) > 1}):
            raise InvalidArgument(f"partition(): node {twice[0]} is in two groups")
        rest = [node_id for node_id in self._nodes if node_id not in seen]
        parts = [group for group in [*named, rest] if group]
        if len(parts) < 2:
            raise InvalidArgument(
                "partition(): all nodes are in one group, so no link would be cut; pass at least two groups"
            )
        with self._links.cut(parts):
            yield

    # ---- states ------------------------------------------------------------------------------------------------------

    async def settle(self) -> None:
        """Waits until every running node has applied all committed commands, so that you can inspect each `store`.

        Nodes that are cut off from the leader are skipped.
        """
        await self._settled()

    async def _settled(self) -> list[Node[S]]:
        """Waits until the reachable nodes have applied the same entries, and returns those nodes."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            leader = await self.wait_for_leader()
            try:
                await leader.raft.read(timeout=WAIT_TIMEOUT_S)
                index = leader.status.applied_index
                nodes = [node for node in self.nodes if node.is_running and self._links.are_linked(node.id, leader.id)]
                for node in nodes:
                    await node.raft.wait_for(applied=index, timeout=WAIT_TIMEOUT_S)
                if all(node.status.applied_index == index for node in nodes):
                    return nodes
            except RaftError:
                if time.monotonic() > deadline:
                    raise
            if time.monotonic() > deadline:
                raise RaftTimeout(
                    "the nodes never reached the same index, because the test keeps sending commands; stop sending "
                    "them first"
                )

    def states_equal(self) -> Comparison:
        """Compares the states of all running nodes: `assert await cluster.states_equal()`.

        If you await the result, it first waits until each node has applied all committed commands. Without `await`
        it compares immediately, which is enough after `restart_all()`.
        """
        return Comparison(self._comparable, self._compared)

    def _comparable(self) -> list[Raft[S]]:
        running = [node for node in self.nodes if node.is_running]
        if not running:
            raise InvalidArgument("states_equal(): no node is running")
        if not isinstance(store := running[0].store, Replicated) and not hasattr(store, "snapshot"):
            raise InvalidArgument(
                f"states_equal() cannot read the state of a {type(store).__name__}; let the nodes compare their states "
                "with: await cluster.leader.raft.verify()"
            )
        if not all(self._links.are_linked(running[0].id, node.id) for node in running):
            raise InvalidArgument(
                "states_equal(): the nodes are partitioned; compare them after the partition has ended"
            )
        return [node.raft for node in running]

    async def _compared(self) -> str:
        """Returns the first difference, or an empty string."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            self._comparable()
            nodes = await self._settled()
            index = nodes[0].status.applied_index
            states = {node.id: stored_state(node.raft._driver.store) or await state_of(node.store) for node in nodes}
            # A command may have been applied while a snapshot was awaited.
            if all(node.status.applied_index == index for node in nodes) or time.monotonic() > deadline:
                return first_difference(states)


class RaftClusters:
    """The value of the `raft_cluster` pytest fixture. It starts clusters, which are closed when the test ends."""

    def __init__(self) -> None:
        self._stack = AsyncExitStack()

    async def __call__[S](self, store: Callable[..., S], nodes: int = 3, **settings: Any) -> Cluster[S]:
        """Starts a cluster: `cluster = await raft_cluster(Accounts, nodes=3)`. It takes the arguments of `Cluster`."""
        log_dir = tempfile.mkdtemp(prefix="raft-cluster-")
        self._stack.callback(shutil.rmtree, log_dir, ignore_errors=True)
        return await self._stack.enter_async_context(Cluster(store, log_dir, nodes, **settings))

    async def close(self) -> None:
        """Closes all the clusters."""
        await self._stack.aclose()
