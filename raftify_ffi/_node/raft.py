"""`Raft`: the public interface of one node.

Its methods check their arguments and delegate: calls to `NodeCaller`, and starting and stopping to `Lifecycle`.
"""

import asyncio
import json
import os
import sys
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Literal, cast, overload

from .._bridge.proposals import outcomes_of
from .._calls import erasure, integrity
from .._calls.calls import Path
from .._calls.query_calls import question_of
from .._calls.selections import NodeAt, Within
from .._classes.definition.methods import Method, Query
from .._errors import Closed, InvalidArgument, InvalidConfig, RaftError, RaftTimeout, plain_copy
from .._ffi.durations import Duration
from .._ffi.logs import raft_log
from .._ffi.node import NativeNode
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, seconds
from .._model.address import checked_address, checked_node_id
from .._model.config import Config, credentials_of
from .._model.credentials import Credential, Credentials, FilePath
from .._model.digests import CheckProgress, RepairStatus, ReplacedState, Verification
from .._model.erasure import ErasureResult, ErasureStatus
from .._model.events import EventStream
from .._model.members import Change, MemberChanges
from .._model.native_config import checked, invalid
from .._model.peers import checked_peers, learners_of
from .._model.prepare import quota_bytes
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.status import Role, SnapshotInfo, Status
from .._model.store import Buffer, command_bytes
from .._model.ticket import ClusterJoinTicket, ticket_for_node
from .._model.tls import TlsConfig
from .._model.watch import Watch
from .._raftify_py.aliases import also
from .._raftify_py.eraftpb import encode_message
from .._raftify_py.messages import Message
from .._telemetry.metrics import metrics_of
from .._telemetry.tracing import trace_proposals
from .._util.cancel_scope import despite_cancellation
from .conditions import wait_for_conditions
from .driver import driver_for
from .leadership import Leadership
from .lifecycle import Lifecycle, check_unused
from .probes import liveness, not_ready
from .read import Read, run_reader
from .requested_ids import completed_ticket, request_id, resolve_id, split_addresses
from .running import RunningNode
from .set_version import set_version
from .voter_replacement import replace_lost_voters
lazy from .._client.client import RaftServiceClient, client_for
lazy from .._raftify_py.node_handle import RaftNode
lazy from .blocking import BlockingRaft
lazy from .join import ClusterJoin


class Raft[S]:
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

    #: Whether `run()` returns only when the node stops, as on a node created by `bootstrap`. Otherwise it returns once
    #: the node is running.
    _run_to_the_end = False
    #: The current run of the node, once it has been started.
    _lifecycle: Lifecycle | None = None
    #: The tasks that call the cluster through this node. They end when it stops.
    _background: Sequence[asyncio.Task[None]] = ()

    def __init__(
        self,
        node_id: int,
        raft_addr: str,
        store: S,
        config: Config | None = None,
        peers: Mapping[int, str] | None = None,
    ) -> None:
        #: The id that the node was built with. If `request_id` returned it, the node may resume another one.
        self._given_id = checked_node_id(node_id)
        self._raft_addr = checked_address(raft_addr, "raft_addr")

        if config is not None and not isinstance(config, Config):
            raise invalid("cfg", config, "must be a Config")
        config = config or Config()
        config.validate()
        if (configured := config.raft_config.id) and configured != node_id:
            text = "node %d ignores the setting raft.id = %r, because it was given its own id; remove the setting"
            raft_log.warning(text, node_id, configured, extra={"node_id": node_id})

        self._driver = driver_for(store, partial(check_unused, addr=self._raft_addr))

        self._peers = checked_peers(peers if peers is not None else config.initial_peers)
        if self._peers and node_id in self._peers and len(learners_of(self._peers)) == len(self._peers):
            raise InvalidConfig(
                f"peers: {self._peers!r} has only learners, so no leader could be elected; at least one peer must be "
                "a voter",
                field="peers",
                value=peers,
            )

        self._node_id, config, self._peers = resolve_id(self._given_id, self._raft_addr, config, self._peers)
        self._caller = self._driver.new_caller(self._node_id, config)
        self._join_ticket: ClusterJoinTicket | None = None
        self._logger: object = None
        #: Whether the `async with` block has ended.
        self._block_has_ended = False
        self._starting: asyncio.Task[None] | None = None

    # ---- building a node ---------------------------------------------------------------------------------------------

    # The next methods use their own type variable, because some type checkers cannot infer the class's variable in
    # `Raft.build(…)`.

    @classmethod
    @also(addr="raft_addr", fsm="store", initial_peers="peers")
    def build[T](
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

        If the node's directory under `cfg.log_dir` holds data, the node resumes as the member it was. If it is the
        only voter, it adds the other voters in `peers`, and rejects writes until then. If the directory is empty,
        `peers` decides how the node starts:

        - This node and others: the node is an initial member of a new cluster, which starts once all its voters have.
        - Only this node: it bootstraps a single-node cluster.
        - Only other nodes, or an empty mapping: it waits to be added to a cluster, and uses the peers as contacts.
        - `None`: node 1 bootstraps a single-node cluster. Any other node waits to be added.

        Args:
            node_id: The node's id, unique in the cluster. If `request_id` returned it, and `log_dir` holds that
                cluster's member at `raft_addr`, the node resumes as that member, with that member's id.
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
            RaftTimeout: The id is from a provisional ticket, and there is no member to resume.
        """
        if cfg is not None and config is not None:
            raise TypeError("build() got the settings twice, as cfg and as config; pass only one of them")
        return cast("type[Raft[T]]", cls)(node_id, raft_addr, store, cfg if config is None else config, peers)

    @classmethod
    def build_blocking[T](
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
        return BlockingRaft(Raft.build(node_id, raft_addr, store, cfg, peers, config=config))

    # ---- starting and stopping ---------------------------------------------------------------------------------------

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
            self._start_in_background(timeout)
            if self._starting is not None:
                await self._starting
            await self.serve_forever()
        else:
            await self._start(timeout)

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
        except TimeoutError:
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

        With a class or an in-memory store of bytes, the node first takes a snapshot, so that the next start replays
        nothing. That takes at most `Config.shutdown_snapshot_timeout`, or `timeout` if you pass a shorter one.

        An SQL leader first waits for the open transaction, for at most `Config.drain_timeout`. The default `timeout` is
        `request_timeout` plus that time.

        Closing is idempotent. Inside a method of the store, this only requests the shutdown and returns immediately,
        because the node cannot stop until that method returns.

        Cancelling this call only stops the waiting. At the end of `async with`, and in a `finally` block after a
        cancellation, it waits regardless.
        """
        limit = seconds(timeout, self.config.request_timeout)
        self._caller.is_closed = True
        lifecycle = self._lifecycle
        if lifecycle is None or lifecycle.shutdown.is_complete or lifecycle.node.bridge.home_is_gone():
            return
        lifecycle.node.bridge.check()

        if timeout is DEFAULT and limit is not None:
            limit += lifecycle.shutdown.drain_timeout
        lifecycle.shutdown.close_gracefully(limit, limits_snapshot=timeout is not DEFAULT)
        if inside_store():
            return

        is_cleanup = self._block_has_ended or isinstance(sys.exc_info()[1], asyncio.CancelledError)
        if is_cleanup:
            await despite_cancellation(asyncio.get_running_loop().create_task(self._wait_closed(lifecycle, limit)))
        else:
            await self._wait_closed(lifecycle, limit)

    async def _wait_closed(self, lifecycle: Lifecycle, limit: float | None) -> None:
        await lifecycle.shutdown.wait(limit)
        for task in self._background:
            if task.get_loop() is asyncio.get_running_loop():
                await asyncio.wait([task])

    async def __aenter__(self) -> Raft[S]:
        await self._start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._block_has_ended = True
        await self.close()

    def is_finished(self) -> bool:
        """Returns whether the node has stopped, for any reason."""
        return self._running.ended.is_set() if self._running is not None else self._caller.is_closed

    def _start_in_background(self, timeout: Duration | None = None) -> None:
        """Starts a node whose `run()` lasts until it stops, unless it is already starting. Startup runs in its own
        task, because both `join()` and `run()` wait for it.
        """
        if self._running is None and (self._starting is None or self._starting.done()):
            self._starting = asyncio.get_running_loop().create_task(self._start(timeout))

    async def _start(self, timeout: Duration | None = None) -> None:
        refuse_inside_store("run()")
        if self._caller.is_closed:
            raise Closed(f"node {self._node_id} was closed; build a new one")
        if self._lifecycle is not None and not self._lifecycle.can_be_retried:
            what = "has stopped; build a new one" if self.is_finished() else "is already running"
            raise InvalidArgument(f"node {self._node_id} {what}")
        limit = seconds(timeout, None)

        self._caller.credentials = credentials_of(self.config).as_node().with_secret_of_variables().pinned()
        lifecycle = Lifecycle(
            self._node_id,
            self._raft_addr,
            self._driver,
            self.config,
            peers=self._peers,
            logger=self._logger,
            spans=trace_proposals(self, self._caller, {"raftify.node_id": self._node_id}, applies=True),
        )
        self._lifecycle = lifecycle
        self._caller.running = lifecycle.node

        try:
            await lifecycle.startup.wait(limit)
        except BaseException:
            # A node that is still closing is kept, so that `wait()` and `close()` can wait for it.
            if lifecycle.can_be_retried:
                self._lifecycle = None
                self._caller.running = None
            raise
        self._background = self._spawn_tasks(lifecycle)

    def _spawn_tasks(self, lifecycle: Lifecycle) -> list[asyncio.Task[None]]:
        node = lifecycle.node
        tasks = lifecycle.host.services.spawn_tasks(self, self._caller)
        if self.config.replace_lost_voters is not None:
            work = replace_lost_voters(node, self.members, self._caller.credentials, self.config.replace_lost_voters)
            tasks.append(node.spawn("voter_replacement", "the voter replacement", work))
        return tasks

    # ---- properties and settings -------------------------------------------------------------------------------------

    @property
    def store(self) -> S:
        """The store that the node was built with. While an older version of a `Replicated` class is active, this is an
        instance of the older class.
        """
        return cast("S", self._caller.state())

    @property
    def node_id(self) -> int:
        """The id of this node in its cluster."""
        return self._node_id

    @property
    def addr(self) -> str:
        """The address at which other nodes reach this one. If you passed port 0, it has the assigned port once the node
        is running.
        """
        return self._running.addr if self._running is not None else self._raft_addr

    @property
    def status(self) -> Status:
        """This node's current view of itself and the cluster.

        You can read it from any thread, inside the store's methods, and after the node has stopped.
        """
        if self._running is None:
            return Status(self._node_id, self._raft_addr, Role.STOPPED)
        return self._running.status()

    @property
    def config(self) -> Config:
        """The settings of the node."""
        return self._caller.config

    def reconfigure(self, config: Config) -> None:
        """Changes the settings of a running node: `raft.reconfigure(Config.from_toml(…))`.

        You can change `request_timeout`, `conf_change_request_timeout`, `snapshot_entries`, `snapshot_bytes`,
        `snapshot_interval`, `trailing_entries` and `verify_interval`.

        Raises:
            InvalidConfig: Another setting differs. Nothing was changed.
        """
        node = self._caller.node()
        changed = self.config.changes_to(config)
        for name, value in changed.items():
            node.native.change_setting(name, value)
        node.set_request_timeout(config.request_timeout)
        self._caller.config = config
        assert self._lifecycle is not None
        self._lifecycle.host.services.reconfigure(config)

    def __repr__(self) -> str:
        return f"<Raft node {self._node_id} at {self.addr}, {self.status.role}>"

    @property
    def _running(self) -> RunningNode | None:
        return self._caller.running

    @property
    def _change_timeout(self) -> float:
        return self.config.conf_change_request_timeout

    # ---- commands ----------------------------------------------------------------------------------------------------

    def call[**P, R](self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Calls a command or query of a `Replicated` store, and returns its result.

        You can call any node. Arguments and results are copied. If the leader is lost, the node retries a command
        until its deadline, and the command is still applied at most once. Set the deadline with `within`.

        Args:
            method: A `@command` or `@query` method, taken from the class.
            *args: Positional arguments for the method.
            **kwargs: Keyword arguments for the method.

        Raises:
            InvalidArgument: The arguments do not match the method. Nothing was proposed.
            Refused: The method raised `Refused`.
            ApplyError: The command raised another exception.
            RaftTimeout: The deadline passed. Check `committed`.
            SessionExpired: The cluster dropped the node's session during a retry, so the outcome is unknown.

        Example:
            ```python
            balance = await raft.call(Accounts.withdraw, "ann", 10)
            ```
        """
        # Not `async`, to save one coroutine on each call.
        return self._caller.call(method, args, kwargs)

    def within(self, timeout: Timeout = DEFAULT, *, session: bool = True) -> Within[S]:
        """Sets the deadline for a call: `await raft.within(2.0).call(…)`.

        Args:
            timeout: The deadline in seconds, or None for no limit.
            session: If False, a command is sent only once, as with `propose`. If the leader is lost, the call then
                fails with an unknown outcome.
        """
        return Within(self._caller.call, timeout, None, session)

    def at(self, *path: object) -> NodeAt:
        """Selects a part of a `Replicated` store, so that you can call its commands and queries.

        Args:
            *path: The field's name, followed by a key if the field is a dict of parts. Repeat for nested parts.

        Example:
            ```python
            await raft.at("queues", "mail").call(Queue.put, "a letter")
            ```
        """
        return NodeAt(self._caller.call, self._caller.watch, Path(path))

    async def propose(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command, and returns the result of the store's `apply`.

        You can call any node: a follower forwards the command to the leader. When this returns, the command is on
        the disks of a majority of the voters, and this node has applied it. If it raises, the error's `committed`
        says whether the command took effect: True, False, or None for unknown.

        Args:
            data: The command, which is passed to `apply`.
            timeout: The deadline in seconds, or None for no limit.

        Raises:
            ApplyError: `apply` raised. The command is committed.
            Overloaded: The node has too much pending work, and rejected the command.
            ProposalTooLarge: The command exceeds `max_proposal_size`.
            NoLeader: No leader was found before the deadline.
            RaftTimeout: The deadline passed.
            LeadershipLost: The leader was lost before it replied.
        """
        if inside_store():
            refuse_inside_store("propose()")
        command = data if type(data) is bytes else command_bytes(data)
        if (outbox := self._caller.outbox(in_session=False)) is None:
            outbox, timeout = await self._caller.open_outbox(in_session=False, timeout=timeout)
        return await outbox.put(command, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))

    @overload
    async def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: Literal[False] = False
    ) -> list[bytes]: ...
    @overload
    async def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: bool
    ) -> list[bytes | BaseException]: ...
    async def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: bool = False
    ) -> list[Any]:
        """Replicates several commands in order, and returns their results in the same order.

        The node accepts either all the commands or none, and an overloaded leader admits them together. The call waits
        for every outcome, and then raises the first failure, if there is one. Its `committed` is False only if that
        holds for all the commands. Other callers wait behind the whole batch, so keep it short. If the batch alone
        exceeds `max_pending_proposals` or `max_pending_bytes`, the node accepts only its first commands.

        Args:
            commands: The commands, each as for `propose`.
            timeout: The deadline in seconds, or None for no limit.
            return_exceptions: If True, each failure is returned in the list instead of being raised.

        Raises:
            Overloaded: The cluster has no room or no time for the batch.
        """
        refuse_inside_store("propose_many()")
        taken = list(commands)
        if not set(map(type, taken)) <= {bytes}:
            taken = [command_bytes(data) for data in taken]

        outbox, timeout = await self._caller.open_outbox(in_session=False, timeout=timeout)
        ms = milliseconds(timeout)
        if not taken:
            return []
        return await outcomes_of(outbox.put_all(cast("list[bytes]", taken), ms), return_exceptions)

    # ---- reads -------------------------------------------------------------------------------------------------------

    @overload
    def read(self, fn: None = None, *, timeout: Timeout = DEFAULT) -> Read[S, None]: ...
    @overload
    def read[T](self, fn: Callable[[S], T], *, timeout: Timeout = DEFAULT) -> Read[S, T]: ...
    def read(self, fn: Callable[[S], Any] | None = None, *, timeout: Timeout = DEFAULT) -> Read[S, Any]:
        """Performs a linearizable read, on any node.

        The store reflects every write that any node acknowledged before this call. There are three forms:

        - `await raft.read(fn)` returns `fn(store)`.
        - `await raft.read()` returns None once the store is up to date. You then read the store directly.
        - `async with raft.read() as store:` passes the store to the block.

        In the last two forms, the guarantee holds only until your code next awaits something.

        Raises:
            NoLeader: No leader was found before the deadline.
            RaftTimeout: The cluster did not confirm the read before the deadline.
        """
        return self._caller.read(fn, timeout)

    def stale_read[T](self, fn: Callable[[S], T]) -> T:
        """Returns `fn(store)` for this node's current state, without contacting the cluster.

        The state may be out of date. If your `apply` is async, `fn` may see a command that is only partly applied.
        The same goes for the activation of a class version, for which `read` waits.

        Raises:
            RuntimeError: The call was made outside the node's home loop.
            NotLeader: The node is held back because its state differs, waits for its move to be confirmed, or has yet
                to check a new release's replay.
            Closed: The node has stopped in the middle of an activation.
        """
        node = self._caller.node()
        if asyncio.get_running_loop() is not node.home:
            raise RuntimeError("stale_read() must be called on the node's own event loop; on other loops, use read(fn)")
        node.check_serving()
        if self._lifecycle is not None:
            self._lifecycle.host.services.check_stale_read()
        return run_reader(fn, self.store)

    async def query(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Passes `data` to the store's `query` method, and returns the result. This is a linearizable read.

        It matches `RaftServiceClient.query`. On a node you can also use `read`, which takes any function.
        """
        return (await self._caller.ask(command_bytes(data), None, timeout)).data

    @overload
    def watch[**P, R](self, what: Query[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Watch[R]: ...
    @overload
    def watch(self, what: Buffer, /) -> Watch[bytes]: ...
    def watch(self, what: Any, /, *args: Any, **kwargs: Any) -> Watch[Any]:
        """Returns an async iterator that yields a query's current result, and a new one whenever it changes.

        Results never go back in time. Intermediate results are skipped if they follow each other within 50 ms, or if
        you consume them too slowly. While there is no leader, the iterator waits.

        Args:
            what: A `@query` method of a `Replicated` class, or bytes for the store's `query` method.
            *args: Positional arguments for the query.
            **kwargs: Keyword arguments for the query.

        Example:
            ```python
            async for total in raft.watch(Accounts.total):
                print(total)
            ```
        """
        return self._caller.watch(question_of(what, args, kwargs))

    # ---- monitoring --------------------------------------------------------------------------------------------------

    def metrics(self) -> str:
        """Returns the node's metrics in the Prometheus text format, for a `/metrics` endpoint."""
        return metrics_of(self.status) if self._running is None else self._running.metrics()

    def healthz(self) -> tuple[int, str]:
        """Returns the HTTP status and body for a liveness probe such as `/healthz`.

        The status is 200 while the node is running, and 503 if it is stopped or removed. A node that is waiting for
        its peers counts as healthy, because restarting it would not help. The body is safe to publish: the cause of a
        failure is only in the log and in `status.error`.
        """
        return liveness(self.status)

    async def readyz(self, *, timeout: Duration = 1.0) -> tuple[int, str]:
        """Returns the HTTP status and body for a readiness probe such as `/readyz`.

        The status is 200 if the node knows a leader and has applied everything that was committed before it started.
        If that is not the case within `timeout` seconds, it is 503. The body then gives a short reason, which is safe
        to publish. `wait_for(ready=True, leader=True)` raises an error with the details.
        """
        try:
            status = self.status
            if status.role is not Role.REMOVED:
                status = await self.wait_for(ready=True, leader=True, timeout=timeout)
        except RaftError as error:
            return not_ready(self.status, is_closed=isinstance(error, Closed))

        if status.role is Role.REMOVED:  # it may still remember its last leader
            return not_ready(status, is_closed=False)
        return 200, "ok"

    def events(self, *, timeout: Duration | None = None) -> EventStream:
        """Returns an async iterator over this node's events. The first is a `PresentState` with the current status.

        `timeout` limits the wait for each event. You can keep using the iterator after a `RaftTimeout`.
        """
        refuse_inside_store("events()")
        return self._caller.node().event_stream(timeout=seconds(timeout, None))

    async def wait_for(
        self, *, leader: bool = False, applied: int | None = None, timeout: Timeout = DEFAULT, ready: bool = False
    ) -> Status:
        """Waits until all the given conditions hold at the same time, and returns the node's status.

        Args:
            leader: Wait until this node knows a leader that can serve requests. The node may still be replaying its
                own log.
            applied: Wait until the store has applied every command up to this index.
            timeout: The deadline in seconds, or None for no limit.
            ready: Wait until the store has applied everything that was committed when the node started, and a
                cluster of one has added the voters in its `peers`. Once true, this stays true, so it suits a load
                balancer's probe, even with `timeout=0`.

        Raises:
            NoLeader: No leader was found before the deadline.
            RaftTimeout: The deadline passed.
            Closed: The node stopped.
        """
        refuse_inside_store("wait_for()")
        if applied is not None and (isinstance(applied, bool) or not isinstance(applied, int)):
            raise InvalidArgument(
                f"wait_for(applied={applied!r}): applied must be an integer log index, such as raft.status.commit_index"
            )
        return await wait_for_conditions(
            self._caller, timeout, leader=leader, applied=applied, ready=ready, peers=self._peers
        )

    # ---- leadership --------------------------------------------------------------------------------------------------

    def leadership(self, *, timeout: Duration | None = None) -> Leadership:
        """Returns a context manager that waits up to `timeout` seconds for this node to become the leader.

        The block is cancelled if the node loses leadership; see `Leadership`.

        Example:
            ```python
            async with raft.leadership() as term:
                await send_reports(fencing_token=term)
            ```
        """
        return Leadership(self._caller.begun, seconds(timeout, None))

    async def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Transfers leadership to `node_id`, or by default to the up-to-date voter with the highest priority. Returns
        when the transfer is complete.
        """
        refuse_inside_store("transfer_leader()")
        to = None if node_id is None else checked_node_id(node_id)
        await self._caller.admin_request(NativeNode.transfer_leader, timeout, to)

    async def step_down(self, *, timeout: Timeout = DEFAULT) -> None:
        """Gives up leadership without naming a successor. The members then elect a leader."""
        refuse_inside_store("step_down()")
        await self._caller.admin_request(NativeNode.step_down, timeout)

    # ---- membership --------------------------------------------------------------------------------------------------

    @property
    def members(self) -> MemberChanges:
        """Changes the cluster's membership; see `MemberChanges`.

        `add`, `promote`, `demote`, `remove`, `replace` and `update_address` each make one change. Chain them to make
        several changes in one step.

        Example:
            ```python
            await raft.members.add(4, "10.0.0.4:7001").remove(2)
            ```
        """
        return MemberChanges(self._change_members)

    @classmethod
    async def join_cluster[T](
        cls,
        raft_addr: str,
        store: T,
        cfg: Config | None = None,
        *,
        seeds: Sequence[str],
        timeout: Timeout = DEFAULT,
        replace: int | None = None,
    ) -> Raft[T]:
        """Reserves an id, builds and starts a node, and adds it to an existing cluster. Returns the running node.

        The same call restarts the node: if `log_dir` holds the member at `raft_addr`, the node resumes as that
        member, even if no seed is running. It also finishes an interrupted join. Like `run`, a restart does not wait
        for a leader.

        Args:
            raft_addr: The new node's `host:port`.
            store: The state machine, as for `build`.
            cfg: The settings, as for `build`.
            seeds: Addresses of existing members, in any order.
            timeout: The deadline in seconds, as for `join`.
            replace: The id of a lost member to remove in the same step. The cluster rejects that member if it comes
                back. Without this, a lost member still counts as a voter, which is logged.

        Raises:
            MembershipError: No member has the id given as `replace`.
        """
        refuse_inside_store("join_cluster()")
        join = ClusterJoin(cast("type[Raft[T]]", cls), raft_addr, store, cfg, seeds, timeout, replace)
        async with RaftServiceClient.connect(*seeds, **join.credentials.arguments()) as client:
            ticket = await join.get_ticket(client)

        raft = join.build(ticket)
        await join.start(raft, ticket)
        return raft

    @staticmethod
    async def request_id(
        *addrs: str,
        raft_addr: str | None = None,
        peer_addr: str | None = None,
        timeout: Timeout = DEFAULT,
        tls: TlsConfig | None = None,
        secret: Credential | None = None,
        secret_file: FilePath | None = None,
        insecure: bool | None = None,
        log_dir: str | os.PathLike[str] | None = None,
    ) -> ClusterJoinTicket:
        """Reserves an id in a running cluster, and returns the ticket that a new node needs to `join`.

        Call `request_id(peer_addr)`, or `request_id(raft_addr, peer_addr)` to include the new node's address. If a
        member already has that address, the ticket is for that member's id. You can list several peers, as in
        `request_id(raft_addr, one, other)`, and any of them may reply. Peers that are not up yet are retried until
        the deadline, which is 5 seconds by default.

        Pass the `log_dir` of the node's `Config`. If the cluster is still unavailable at the deadline, a new node then
        gets the cluster's error, such as `RaftTimeout`. If that directory has a member to resume, the ticket
        `is_provisional` instead. With either kind of ticket, `build` resumes the member at the node's address, so the
        same program restarts a node. Take the node's id from `raft.node_id`.

        Without `log_dir`, a new node gets a provisional ticket too, and `build` raises the cluster's error. With
        `timeout=None`, this call waits for the cluster, even if the cluster is waiting for this node.

        If the node's `Config` has `secret`, `secret_file`, `insecure` or `tls`, pass the same here. The variables apply
        as they do to the node.
        """
        refuse_inside_store("request_id()")
        own_addr, peers = split_addresses(addrs, raft_addr, peer_addr)
        credentials = Credentials.of(tls, secret=secret, secret_file=secret_file, insecure=insecure).as_node()
        async with RaftServiceClient.connect(*peers, **credentials.arguments()) as client:
            return await request_id(client, own_addr, timeout, log_dir)

    async def join(
        self, ticket: ClusterJoinTicket | Sequence[ClusterJoinTicket] | None = None, *, timeout: Timeout = DEFAULT
    ) -> None:
        """Adds this node to the cluster that issued the ticket.

        The node must be running, except that one created by `bootstrap` is started automatically. It joins as a
        learner, and becomes a voter once it has caught up. If it is already a member, this returns immediately.

        Args:
            ticket: A ticket from `request_id` for this node's id. Defaults to the one given to `prepare_join`.
            timeout: The deadline in seconds. By default, the call waits `conf_change_request_timeout` for a leader,
                and then up to ten minutes while a leader transfers the state.

        Raises:
            InvalidArgument: There is no ticket, or it is for another id.
        """
        refuse_inside_store("join()")
        prepared = self._join_ticket
        self._join_ticket = None
        own_ticket = ticket_for_node(self._node_id, prepared if ticket is None else ticket, self._is_own_ticket)

        if self._run_to_the_end:
            # The application called `run()` earlier and awaits it later, so startup may still be in progress.
            self._start_in_background()
            if self._starting is not None and self._starting.get_loop() is asyncio.get_running_loop():
                finished, _ = await asyncio.wait([self._starting], timeout=seconds(timeout, self._change_timeout))
                for start in finished:
                    start.result()

        node, left = await self._caller.opened(timeout, self._change_timeout)
        # Leave the default to the engine, which keeps waiting while a leader serves this node.
        left = DEFAULT if timeout is DEFAULT else left
        own_ticket = completed_ticket(own_ticket, node.status())
        await node.request(NativeNode.join, left, self._change_timeout, own_ticket.to_json())

    def _is_own_ticket(self, ticket: ClusterJoinTicket) -> bool:
        if ticket.reserved_id in (self._node_id, self._given_id):
            return True
        return ticket.is_provisional and ticket.raft_addr in ("", self._raft_addr)

    async def leave(self, *, timeout: Timeout = DEFAULT) -> None:
        """Permanently removes this node from its cluster. Its id cannot be reused.

        The node keeps running with the role `removed` until you close it.
        """
        refuse_inside_store("leave()")
        await self._caller.admin_request(NativeNode.leave, timeout)

    async def _change_members(self, changes: list[Change], timeout: Timeout) -> None:
        await self._caller.admin_request(NativeNode.change_members, timeout, changes)

    # ---- maintenance -------------------------------------------------------------------------------------------------

    async def set_version(self, version: int, *, force: bool = False, timeout: Timeout = DEFAULT) -> None:
        """Activates the next version of the store on all members, at the same log entry.

        A store's versions come from its `Replicated` class, or its `applies_versions`. Returns once this node's
        store has switched to the new version. You cannot go back to an earlier one.

        No version is activated while the members' states differ. The members first rehearse a datastore's migration on
        copies of the state, which does not count towards the deadline. `force=True` skips both checks.

        Raises:
            MembershipError: A member is unavailable or does not support the version, or the states differ. The
                message says which. Nothing was changed.
            ApplyError: The class's `upgrade` or an `on_activation` method raised, and the class keeps running the
                previous version. If `committed` is False, a check failed beforehand, and you can still roll back.
        """
        refuse_inside_store("set_version()")
        number = checked("version", "count", version)
        await set_version(self._caller, self._driver.store, number, timeout, force=force)

    async def set_state_quota(self, quota: int | None, *, timeout: Timeout = DEFAULT) -> None:
        """Sets the cluster's state quota, and enforces it. The value survives restarts and leader changes.

        Args:
            quota: The maximum size of the state in bytes. None returns to the members' `state_quota` settings.

        Raises:
            InvalidArgument: The store reports no size.
        """
        refuse_inside_store("set_state_quota()")
        size = quota_bytes(quota)
        await self._caller.admin_request(NativeNode.set_state_quota, timeout, size)

    async def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Takes a snapshot of this node's store, and returns its details.

        If nothing was applied since the last snapshot, this returns that one. The default deadline is 600 seconds.

        Raises:
            SnapshotFailed: No snapshot could be taken.
        """
        refuse_inside_store("snapshot()")
        return await self._caller.snapshot(timeout)

    async def backup(self, path: str | os.PathLike[str], *, timeout: Duration | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns its details.

        The backup contains every write acknowledged before this call. It is a snapshot of this node, or of another
        member if this node cannot provide one. The file appears only once it is complete and verified. Without a
        `timeout`, the call continues as long as it makes progress. It raises the same errors as
        `RaftServiceClient.backup`.
        """
        refuse_inside_store("backup()")
        _, left = await self._caller.opened(timeout)
        others = [peer.addr for peer in self.status.peers.values() if peer.addr]
        async with client_for(self._caller, self.addr, *others) as client:
            return await client.backup(path, timeout=seconds(left, None))

    async def verify(
        self, *, on_progress: Callable[[CheckProgress], object] | None = None, timeout: Duration | None = None
    ) -> Verification:
        """Compares the whole state of all available members now, at full speed.

        In the result, `differences` is empty if the states are equal, and `last.skipped` lists the members that were
        not compared. `on_progress` is called while the comparison runs. Cancelling the call only stops the waiting.

        Raises:
            MembershipError: A member computes no state digests. The message names it.
            RaftTimeout: `timeout` has passed. Without one, no member has been able to start the comparison for 10 seconds.
        """
        refuse_inside_store("verify()")
        return await integrity.verify(
            lambda limit: self._caller.admin_request(NativeNode.verify, limit),
            self._running_status,
            on_progress,
            timeout,
        )

    async def repair(
        self,
        source: int,
        *,
        on_progress: Callable[[RepairStatus], object] | None = None,
        timeout: Duration | None = None,
    ) -> RepairStatus:
        """Replaces the state of every other member with that of member `source`.

        Each of them first saves its own state as a backup, in `backups/` in its directory. Commands wait until the
        state is replaced. This returns when all connected members have finished. The result's `waiting_for` lists the
        others, which are repaired when they return. Cancelling the call only stops the waiting.

        Raises:
            MembershipError: `source` is not a connected member, or a member does not support repairs.
            RaftTimeout: `timeout` has passed. Without one, the repair has waited for 10 seconds for members that lack
                the active version.
        """
        refuse_inside_store("repair()")
        node_id = checked("source", "count", source)
        return await integrity.repair(
            lambda limit: self._caller.admin_request(NativeNode.repair, limit, node_id),
            self._running_status,
            on_progress,
            timeout,
        )

    async def erase(
        self,
        *,
        delete_saved_states: bool = False,
        skip_archiver: bool = False,
        on_progress: Callable[[ErasureStatus], object] | None = None,
        timeout: Duration | None = None,
    ) -> ErasureResult:
        """Removes the data that has been deleted or overwritten from every member's files, while the cluster serves.

        It also clears the history of the kit's dicts and channels, and the results that are kept for retries. Such a
        retry raises `ResultLost`. This returns when all connected members have confirmed the erasure, and the result
        names what remains. Cancelling the call only stops the waiting.

        Args:
            delete_saved_states: Also delete the states that members have saved before a repair or a catch-up.
            skip_archiver: Do not wait for an archiver to read the log. That can leave a gap in its archive.
            on_progress: Called with each new status.
            timeout: How long to wait. By default, there is no limit while the erasure advances.

        Raises:
            MembershipError: A member runs a release that cannot erase. If it leads, this may be `InvalidArgument`.
            RaftTimeout: `timeout` has passed. Without one, a member has been unable to continue for 10 seconds. The
                erasure continues once it can.
        """
        refuse_inside_store("erase()")
        options = (
            checked("delete_saved_states", "flag", delete_saved_states),
            checked("skip_archiver", "flag", skip_archiver),
        )
        return await erasure.erase(
            self._caller,
            lambda limit: self._caller.admin_request(NativeNode.erase, limit, *options),
            self._running_status,
            on_progress,
            timeout,
        )

    async def acknowledge_replaced_states(self, *, timeout: Timeout = DEFAULT) -> tuple[ReplacedState, ...]:
        """Stops reporting this node's `Verification.replaced_states`, and returns them. Their backups stay."""
        refuse_inside_store("acknowledge_replaced_states()")
        reply = await self._caller.admin_request(NativeNode.acknowledge_replaced_states, timeout)
        return tuple(map(ReplacedState.from_json, json.loads(reply)))

    async def _running_status(self, timeout: Timeout) -> Status:
        """Returns the status, or raises the reason why this node has stopped."""
        await self._caller.opened(timeout)
        return self.status

    # ---- names from raftify-py ---------------------------------------------------------------------------------------

    @classmethod
    @also(addr="raft_addr")
    def bootstrap[T](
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

    def get_raft_node(self) -> RaftNode:
        """Returns a new `RaftNode`, the handle that raftify-py uses. Handles do not share prepared arguments."""
        return RaftNode(self)

    def prepare_join(self, ticket: ClusterJoinTicket) -> None:
        """Stores a ticket for the next `join()` call that has none."""
        self._join_ticket = ticket

    def prepare_member_bootstrap_ready(self, leader_addr: str, node_id: int) -> None:
        """Does nothing, because initial members find each other. Kept for compatibility with raftify-py."""

    async def member_bootstrap_ready(self) -> None:
        """Does nothing; see `prepare_member_bootstrap_ready`."""

    async def _send_message(self, message: Message, timeout: Timeout) -> None:
        refuse_inside_store("send_message()")
        encoded = encode_message(message)
        await self._caller.request(NativeNode.send_message, timeout, self.config.request_timeout, encoded)


async def wait_for_termination(raft: Raft[Any], *, timeout: Duration | None = None) -> None:
    """Waits until the node stops, like `Raft.wait`. Raises the error that stopped it, unless `close()` did."""
    await raft.wait(timeout=timeout)
