"""`Raft`: the public interface of one node.

This module builds, starts and stops a node. The other methods are grouped by job in the base classes, in `raft_*.py`.
The API reference lists them as methods of `Raft`, beginning with the last base.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, cast

from .._errors import Closed, InvalidArgument, RaftError, RaftTimeout, plain_copy
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._legacy.aliases import also
from .._model.config import Config
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.tls import pinned
from .._telemetry.tracing import trace_proposals
from .._util.cancel_scope import within_seconds
from .lifecycle import RunningNode
from .raft_base import RaftBase
from .raft_commands import RaftCommands
from .raft_maintenance import RaftMaintenance
from .raft_membership import RaftMembership
from .raft_monitoring import RaftMonitoring
from .rollout import tend
from .voter_replacement import replace_lost_voters

if TYPE_CHECKING:
    from .blocking import BlockingRaft

S = TypeVar("S")
T = TypeVar("T")

if TYPE_CHECKING:
    from .legacy_handle import RaftNode


class RaftLegacy(RaftBase[S]):
    """Names from raftify-py."""

    def get_raft_node(self) -> RaftNode:
        """Returns a new `RaftNode`, the handle that raftify-py uses. Handles do not share prepared arguments."""
        from .legacy_handle import RaftNode

        return RaftNode(cast("Raft[S]", self))

    def prepare_member_bootstrap_ready(self, leader_addr: str, node_id: int) -> None:
        """Does nothing, because initial members find each other. Kept for compatibility with raftify-py."""

    async def member_bootstrap_ready(self) -> None:
        """Does nothing; see `prepare_member_bootstrap_ready`."""


class Raft(RaftLegacy[S], RaftMaintenance[S], RaftMembership[S], RaftMonitoring[S], RaftCommands[S]):
    """One node of a Raft cluster. It keeps your `store` identical to the stores of the other nodes.

    You can build a node before an event loop is running. Start it with `async with raft:` or `await raft.run()`. The
    event loop that starts it becomes its home loop, where your store's methods are called. Coroutines on other event
    loops can call the node too. A call from a thread with no running event loop raises `RuntimeError`.

    Most methods that wait take `timeout=` as a duration, where `None` means no limit. The default is usually
    `Config.request_timeout`. `call` passes all its arguments to your method, so set its deadline with `within`.
    Cancelling a call is always safe for the node, but leaves the outcome of the command unknown.

    Failures raise a `RaftError`. Its `committed` attribute says whether the command took effect, and `retryable`
    says whether a retry is safe and may succeed.

    Example:
        ```python
        peers = {1: "10.0.0.1:7001", 2: "10.0.0.2:7001", 3: "10.0.0.3:7001"}
        async with Raft.build(1, peers[1], Accounts(), peers=peers) as raft:
            await raft.call(Accounts.withdraw, "ann", 10)
        ```
    """

    # The next methods use their own type variable, because some type checkers cannot infer the class's variable in
    # `Raft.build(…)`.

    @classmethod
    @also(addr="raft_addr", fsm="store", initial_peers="peers")
    def build(
        cls,
        node_id: int,
        raft_addr: str,
        store: T,
        cfg: Config | None = None,
        peers: Mapping[int, str] | None = None,
        *,
        config: Config | None = None,
    ) -> Raft[T]:
        """Creates a node without starting it. Start it with `async with` or `run()`.

        If the node's directory under `cfg.log_dir` holds data, the node resumes as the member it was, regardless of
        `peers`. If the directory is empty, `peers` decides how the node starts:

        - This node and others: the node is an initial member of a new cluster.
        - Only this node: it bootstraps a single-node cluster.
        - Only other nodes, or an empty mapping: it waits to be added to a cluster, and uses the peers as contacts.
        - `None`: node 1 bootstraps a single-node cluster. Any other node waits to be added.

        Args:
            node_id: The node's id, unique in the cluster.
            raft_addr: The `host:port` at which other nodes and clients reach this node.
            store: The state machine: a `Replicated` object, or one that implements `StateMachine`.
            cfg: The settings. Defaults to `Config()`.
            peers: The initial members' addresses by id. Give every initial member the same mapping. Each is a voter,
                unless it is given as `Peer(addr, InitialRole.LEARNER)`. A learner receives the log, but does not
                vote until `members.promote` promotes it.
            config: Another name for `cfg`, as in `run`.

        Raises:
            InvalidConfig: A setting or argument is invalid.
            InvalidArgument: An argument is invalid.
        """
        if cfg is not None and config is not None:
            raise TypeError("build() got the settings twice, as cfg and as config; pass only one of them")
        return cast("type[Raft[T]]", cls)(node_id, raft_addr, store, cfg if config is None else config, peers)

    @classmethod
    @also(addr="raft_addr", fsm="store", initial_peers="peers")
    def build_blocking(
        cls,
        node_id: int,
        raft_addr: str,
        store: T,
        cfg: Config | None = None,
        peers: Mapping[int, str] | None = None,
        *,
        config: Config | None = None,
    ) -> BlockingRaft[T]:
        """Starts a node on its own thread, for a program without an event loop.

        It takes the arguments of `build`, and returns or raises like `run()`.

        Example:
            ```python
            with Raft.build_blocking(1, "127.0.0.1:7001", Accounts()) as raft:
                raft.call(Accounts.deposit, "ann", 10)
            ```
        """
        from .blocking import BlockingRaft

        return BlockingRaft(Raft.build(node_id, raft_addr, store, cfg, peers, config=config))

    @classmethod
    @also(addr="raft_addr")
    def bootstrap(
        cls, node_id: int, raft_addr: str, fsm: T, config: Config | None = None, logger: object = None
    ) -> Raft[T]:
        """Creates a node like `build`, with the arguments of later raftify-py releases.

        The initial members come from `Config.initial_peers`, and `run()` does not return until the node stops. Log
        records go to `logger`, an `AbstractLogger` or a `logging.Logger`. If it is None, they go to `logging` as
        usual.
        """
        raft = cast("type[Raft[T]]", cls)(node_id, raft_addr, fsm, config)
        raft._run_to_the_end = True
        raft._logger = logger
        return raft

    async def run(self, *, timeout: Duration | None = None) -> None:
        """Starts the node on the running event loop.

        Returns once the node has restored its snapshot and accepts connections. At that point it may not know a
        leader or have replayed its log; use `wait_for` to wait for either. On a node created by `bootstrap`, this
        returns only when the node stops, like `serve_forever()`.

        Args:
            timeout: The limit in seconds for startup only.

        Raises:
            StorageError: The node's directory cannot be used.
            MachineFailed: The store's `restore` raised.
            RaftTimeout: Startup took longer than `timeout`. The node has been closed.
            RaftError: Startup failed for another reason.
        """
        if self._run_to_the_end:
            self._begin(timeout)
            if self._starting is not None:
                await self._starting
            await self.serve_forever()
        else:
            await self._start(timeout)

    def _begin(self, timeout: Duration | None = None) -> None:
        """Starts a node whose `run()` lasts until it stops, unless it is already starting. Startup runs in its own
        task, because both `join()` and `run()` wait for it.
        """
        if self._running is None and (self._starting is None or self._starting.done()):
            self._starting = asyncio.get_running_loop().create_task(self._start(timeout))

    async def _start(self, timeout: Duration | None = None) -> None:
        refuse_inside_store("run()")
        if self._caller.is_closed:
            raise Closed(f"node {self._node_id} was closed; build a new one")
        if self._running is not None and not (self._running.given_up and self._running.ended.is_set()):
            what = "has stopped; build a new one" if self.is_finished() else "is already running"
            raise InvalidArgument(f"node {self._node_id} {what}")
        limit = seconds(timeout, None)
        node = RunningNode(
            self._node_id, self._raft_addr, self._node_store, self.config, self._peers, self._logger, self._machine
        )
        self._caller.running, self._caller.tls = node, pinned(self.config.tls)
        node.spans = trace_proposals(self, self._caller, {"raftify.node_id": self._node_id}, applies=True)
        try:
            await (node.start() if limit is None else within_seconds(limit, node.start()))
        except GeneratorExit:
            raise  # the event loop is gone, so nothing can be awaited
        except BaseException as error:
            await node.give_up()
            if node.ended.is_set():
                # A node that is still closing is kept, so that `wait()` and `close()` can wait for
                # it.
                self._caller.running = None
            if not isinstance(error, asyncio.TimeoutError) or error is node.failure or isinstance(error, RaftError):
                raise
            raise RaftTimeout(f"node {self._node_id} did not start within {limit:g} s; it was closed") from None
        if self._machine is not None:
            work = tend(self, self._caller, node, self._machine)
            self._tending = node.tasks.spawn("maintenance", f"the maintenance of {node.name}", work)
            node.bridge.keep(self._tending)
        if self.config.replace_lost_voters is not None:
            work = replace_lost_voters(node, self.members, self._caller.tls, self.config.replace_lost_voters)
            self._replacing = node.tasks.spawn("voter_replacement", f"the voter replacement of {node.name}", work)
            node.bridge.keep(self._replacing)

    async def wait(self, *, timeout: Duration | None = None) -> None:
        """Waits until the node stops. Returns normally if `close()` stopped it.

        Raises:
            RaftTimeout: The node is still running after `timeout` seconds.
            RaftError: The error that stopped the node.
        """
        refuse_inside_store("wait()")
        if self._running is None:
            if self._caller.is_closed:
                return
            raise InvalidArgument(f"node {self._node_id} is not running; call run() first")
        self._running.bridge.refuse_in_child()
        self._running.bridge.watch(asyncio.get_running_loop())
        try:
            error = await self._running.ended.wait(seconds(timeout, None))
        except asyncio.TimeoutError:
            raise RaftTimeout(f"node {self._node_id} is still running after {seconds(timeout, None):g} s") from None
        if error is not None:
            raise plain_copy(error)

    async def serve_forever(self, *, timeout: Duration | None = None) -> None:
        """Starts the node if necessary, and waits until it stops.

        Returns normally if `close()` stopped the node. Cancelling this call closes the node.

        Raises:
            RaftTimeout: `timeout` seconds have passed. The node keeps running.
            RaftError: The error that stopped the node.
        """
        refuse_inside_store("serve_forever()")
        if self._running is None:
            await self._start()
        try:
            await self.wait(timeout=timeout)
        except asyncio.CancelledError:
            await self.close()
            raise

    async def close(self, *, timeout: Timeout = DEFAULT) -> None:
        """Stops the node and releases its directory. Pending calls raise `Closed`.

        With a `Replicated` store, the node first takes a snapshot, so that the next start replays nothing. That takes
        at most `Config.shutdown_snapshot_timeout`, or `timeout` if you pass a shorter one.

        An SQL leader first waits for the open transaction, for at most `Config.drain_timeout`. The default `timeout` is
        `request_timeout` plus that time.

        Closing is idempotent. Inside a method of the store, this only requests the shutdown and returns immediately,
        because the node cannot stop until that method returns.
        """
        limit = seconds(timeout, self.config.request_timeout)
        self._caller.is_closed = True
        node = self._running
        if node is None or node.is_over or node.bridge.home_is_gone():
            return
        node.bridge.check()
        if timeout is DEFAULT and limit is not None:
            limit += node.drain_timeout
        snapshot_limit = self.config.shutdown_snapshot_timeout
        if timeout is not DEFAULT and limit is not None:
            snapshot_limit = min(snapshot_limit, limit)
        node.close_gracefully(snapshot_limit, limit)
        if not inside_store():
            await node.closed(limit)
            for task in (self._tending, self._replacing):
                if task is not None and task.get_loop() is asyncio.get_running_loop():
                    await asyncio.wait([task])  # it ends with the node

    async def __aenter__(self) -> Raft[S]:
        await self._start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


async def wait_for_termination(raft: Raft[Any], *, timeout: Duration | None = None) -> None:
    """Waits until the node stops, like `Raft.wait`. Raises the error that stopped it, unless `close()` did."""
    await raft.wait(timeout=timeout)
