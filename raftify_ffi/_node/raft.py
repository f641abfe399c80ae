"""`Raft`: the public interface of one node."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, cast, overload

from .._bridge.proposals import outcomes_of
from .._client.abandoned_batches import AbandonedBatches
from .._errors import (
    Closed,
    InvalidArgument,
    InvalidConfig,
    NoLeader,
    RaftError,
    RaftTimeout,
    plain_copy,
)
from .._ffi.event_queue import Answer, query_arguments
from .._ffi.library import lib
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, seconds
from .._legacy.aliases import also
from .._legacy.eraftpb import checked_message, encode_message
from .._legacy.messages import Message
from .._model.address import checked_address, checked_node_id
from .._model.config import Config
from .._model.events import EventStream
from .._model.members import Change, MemberChanges, native_changes
from .._model.native_config import checked
from .._model.peers import checked_peers, learners_of
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.status import Role, SnapshotInfo, Status
from .._model.store import Buffer, command_bytes, inspect_store
from .._model.ticket import ClusterJoinTicket, checked_tickets
from .._model.tls import TlsConfig
from .._model.watch import Question, Watch
from .._replicated.calls import NodeAt, Path, Within
from .._replicated.machine import machine_of
from .._replicated.methods import Method, P, Query, R
from .._replicated.query_calls import question_of
from .._telemetry.metrics import metrics_of
from .._telemetry.tracing import trace_proposals
from .._util.cancel_scope import within_seconds
from .call import call_member
from .initial_state import first_state
from .leadership import Leadership
from .lifecycle import RunningNode
from .read import Read, run_reader
from .rollout import tend
from .voter_replacement import replace_lost_voters
from .wait_reason import awaited

if TYPE_CHECKING:
    from .legacy_handle import RaftNode

S = TypeVar("S")
T = TypeVar("T")


class Raft(Generic[S]):
    """One node of a Raft cluster. It keeps your `store` identical to the stores of the other nodes.

    You can build a node before an event loop is running. Start it with `async with raft:` or `await raft.run()`. The
    event loop that starts it becomes its home loop, where your store's methods are called. Coroutines on other event
    loops can call the node too. A call from a thread with no running event loop raises `RuntimeError`.

    Most methods that wait take `timeout=` in seconds, where `None` means no limit. The default is usually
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

    def __init__(
        self,
        node_id: int,
        raft_addr: str,
        store: S,
        config: Config | None = None,
        peers: Mapping[int, str] | None = None,
    ) -> None:
        self._node_id = checked_node_id(node_id)
        self._raft_addr = checked_address(raft_addr, "raft_addr")
        if config is not None and not isinstance(config, Config):
            raise InvalidConfig(f"cfg: {config!r} is not a Config", field="cfg", value=config)
        self._config = config or Config()
        self._config.validate()
        self._store = store
        #: The machine that keeps the state if the store derives from `Replicated`.
        self._machine = machine_of(store)
        self._methods = inspect_store(store) if self._machine is None else self._machine.methods()
        self._peers = checked_peers(peers if peers is not None else self._config.initial_peers)
        if self._peers and node_id in self._peers and len(learners_of(self._peers)) == len(self._peers):
            raise InvalidConfig(
                f"peers: {self._peers!r} has only learners, and nobody could ever lead them; one at least must be a voter",
                field="peers",
                value=peers,
            )
        self._running: RunningNode | None = None
        self._closed = False
        self._join_ticket: ClusterJoinTicket | None = None
        self._logger: object = None
        self._starting: asyncio.Task[None] | None = None
        #: The background task for a store that derives from `Replicated` (`rollout.py`).
        self._tending: asyncio.Task[None] | None = None
        self._abandoned = AbandonedBatches()
        #: The task that replaces lost voters, if that is enabled.
        self._replacing: asyncio.Task[None] | None = None

    #: Whether `run()` returns only when the node stops, as on a node created by `bootstrap`. Otherwise it returns once
    #: the node is running.
    _run_to_the_end = False

    # The next methods use their own type variable, because some type checkers cannot infer the class's variable in
    # `Raft.build(…)`.

    @classmethod
    @also(addr="raft_addr", fsm="store", config="cfg", initial_peers="peers")
    def build(
        cls,
        node_id: int,
        raft_addr: str,
        store: T,
        cfg: Config | None = None,
        peers: Mapping[int, str] | None = None,
    ) -> Raft[T]:
        """Creates a node without starting it. Start it with `async with` or `run()`.

        If the node's directory under `cfg.log_dir` holds data, the node resumes as the member it was, regardless of
        `peers`. If the directory is empty, `peers` decides how the node starts:

        - This node and others: the node is an initial member of a new cluster.
        - Only this node: it bootstraps a single-node cluster.
        - Only other nodes: it waits to be added to a cluster, and uses the peers as contacts.
        - None: node 1 bootstraps a single-node cluster. Any other node waits to be added.

        Args:
            node_id: The node's id, unique in the cluster.
            raft_addr: The `host:port` at which other nodes and clients reach this node.
            store: The state machine: a `Replicated` object, or one that implements `StateMachine`.
            cfg: The settings. Defaults to `Config()`.
            peers: The initial members' addresses by id. Give every initial member the same mapping. Each is a voter,
                unless it is given as `Peer(addr, InitialRole.LEARNER)`. A learner receives the log, but does not
                vote until `members.promote` promotes it.

        Raises:
            InvalidConfig: A setting or argument is invalid.
            InvalidArgument: An argument is invalid.
        """
        return cast("type[Raft[T]]", cls)(node_id, raft_addr, store, cfg, peers)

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

    # ---- startup and shutdown
    # --------------------------------------------------------------------------------------------

    async def run(self, *, timeout: float | None = None) -> None:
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

    def _begin(self, timeout: float | None = None) -> None:
        """Starts a node whose `run()` lasts until it stops, unless it is already starting. Startup runs in its own
        task, because both `join()` and `run()` wait for it.
        """
        if self._running is None and (self._starting is None or self._starting.done()):
            self._starting = asyncio.get_running_loop().create_task(self._start(timeout))

    async def _start(self, timeout: float | None = None) -> None:
        refuse_inside_store("run()")
        if self._closed:
            raise Closed(f"node {self._node_id} was closed; build a new one")
        if self._running is not None and not (self._running.given_up and self._running.ended.is_set()):
            what = "has ended; build a new one" if self.is_finished() else "is running already"
            raise InvalidArgument(f"node {self._node_id} {what}")
        limit = seconds(timeout, None)
        node = RunningNode(self._node_id, self._raft_addr, self._methods, self._config, self._peers, self._logger)
        self._running = node
        proposing = ("propose", "propose_many", "_propose_once")
        node.spans = trace_proposals(self, proposing, {"raftify.node_id": self._node_id}, applies=True)
        try:
            await (node.start() if limit is None else within_seconds(limit, node.start()))
        except GeneratorExit:
            raise  # the event loop is gone, so nothing can be awaited
        except BaseException as error:
            await node.give_up()
            if node.ended.is_set():
                # A node that is still closing is kept, so that `wait()` and `close()` can wait for
                # it.
                self._running = None
            if not isinstance(error, asyncio.TimeoutError) or error is node.failure or isinstance(error, RaftError):
                raise
            raise RaftTimeout(f"node {self._node_id} did not start within {timeout} s; it was closed") from None
        if self._machine is not None:
            self._tending = asyncio.get_running_loop().create_task(tend(self, node, self._machine))
            node.bridge.keep(self._tending)
        if self._config.replace_lost_voters is not None:
            work = replace_lost_voters(self, node, self._config.replace_lost_voters)
            self._replacing = asyncio.get_running_loop().create_task(work)
            node.bridge.keep(self._replacing)

    async def wait(self, *, timeout: float | None = None) -> None:
        """Waits until the node stops. Returns normally if `close()` stopped it.

        Raises:
            RaftTimeout: The node is still running after `timeout` seconds.
            RaftError: The error that stopped the node.
        """
        refuse_inside_store("wait()")
        if self._running is None:
            if self._closed:
                return
            raise InvalidArgument(f"node {self._node_id} does not run; call run() first")
        self._running.bridge.refuse_in_child()
        self._running.bridge.watch(asyncio.get_running_loop())
        try:
            error = await self._running.ended.wait(seconds(timeout, None))
        except asyncio.TimeoutError:
            raise RaftTimeout(f"node {self._node_id} still runs after {timeout} s") from None
        if error is not None:
            raise plain_copy(error)

    async def serve_forever(self, *, timeout: float | None = None) -> None:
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

    def is_finished(self) -> bool:
        """Returns whether the node has stopped, for any reason."""
        return self._running.ended.is_set() if self._running is not None else self._closed

    async def close(self, *, timeout: Timeout = DEFAULT) -> None:
        """Stops the node and releases its directory. Pending calls raise `Closed`.

        Closing is idempotent. Inside a method of the store, this only requests the shutdown and returns immediately,
        because the node cannot stop until that method returns.
        """
        limit = seconds(timeout, self._config.request_timeout)
        self._closed = True
        node = self._running
        if node is None or node.is_over or node.bridge.home_is_gone():
            return
        node.bridge.check()
        node.begin_close(milliseconds(limit))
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

    # ---- properties
    # ------------------------------------------------------------------------------------------------------

    @property
    def store(self) -> S:
        """The store that the node was built with. While an older version of a `Replicated` class is active, this is an
        instance of the older class.
        """
        return self._state()

    def _state(self) -> S:
        return self._store if self._machine is None else cast("S", self._machine.state)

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
    def config(self) -> Config:
        """The settings of the node."""
        return self._config

    def reconfigure(self, config: Config) -> None:
        """Changes the settings of a running node: `raft.reconfigure(Config.from_toml(…))`.

        You can change `request_timeout`, `conf_change_request_timeout`, `snapshot_entries`, `snapshot_bytes`,
        `snapshot_interval` and `trailing_entries`.

        Raises:
            InvalidConfig: Another setting differs. Nothing was changed.
        """
        node = self._node()
        changed = self._config.changes_to(config)
        for name, value in changed.items():
            node.change_setting(name, value)
        node.take_timeout(config.request_timeout)
        self._config = config

    @property
    def status(self) -> Status:
        """This node's current view of itself and the cluster.

        You can read it from any thread, inside the store's methods, and after the node has stopped.
        """
        if self._running is None:
            return Status(self._node_id, self._raft_addr, Role.STOPPED)
        return self._running.status()

    def metrics(self) -> str:
        """Returns the node's metrics in the Prometheus text format, for a `/metrics` endpoint."""
        return metrics_of(self.status) if self._running is None else self._running.metrics()

    def healthz(self) -> tuple[int, str]:
        """Returns the HTTP status and body for a liveness probe such as `/healthz`.

        The status is 200 while the node is running, and 503 if it is stopped or removed. A node that is waiting for
        its peers counts as healthy, because restarting it would not help.
        """
        status = self.status
        if status.role in (Role.STOPPED, Role.REMOVED):
            return 503, f"{status.role}: {status.error}" if status.error else str(status.role)
        return 200, "ok"

    async def readyz(self, *, timeout: float = 1.0) -> tuple[int, str]:
        """Returns the HTTP status and body for a readiness probe such as `/readyz`.

        The status is 200 if the node knows a leader and has applied everything that was committed before it started.
        If that is not the case within `timeout` seconds, it is 503 and the body gives the reason.
        """
        try:
            await self.wait_for(ready=True, leader=True, timeout=timeout)
        except RaftError as error:
            return 503, str(error)
        return 200, "ok"

    def __repr__(self) -> str:
        return f"<Raft node {self._node_id} at {self.addr}, {self.status.role}>"

    def _node(self) -> RunningNode:
        if self._running is None:
            if self._closed:
                raise Closed(f"node {self._node_id} is closed")
            raise InvalidArgument(f"node {self._node_id} does not run; call run() first, or use async with")
        self._running.bridge.check()
        return self._running

    def _open_node(self) -> RunningNode | None:
        """Returns the node, or None until startup has finished."""
        if self._running is None or not self._running.is_open:
            return None
        return self._node()

    @property
    def _change_timeout(self) -> float:
        return self._config.conf_change_request_timeout

    async def _begun(self) -> RunningNode:
        """Returns the running node. A task for `run()` may have been created without having run yet, so this first
        yields to the event loop once to let it begin.
        """
        if self._running is None and not self._closed:
            await asyncio.sleep(0)
        return self._node()

    async def _opened(self, timeout: Timeout, default: float | None = None) -> tuple[RunningNode, Timeout]:
        """Waits until startup has finished. Returns the node and the remaining timeout."""
        node = await self._begun()
        if not node.is_open:
            timeout = await node.opened(timeout, self._config.request_timeout if default is None else default)
        return node, timeout

    async def _with_state(self, timeout: Timeout) -> tuple[RunningNode, Timeout]:
        """Like `_opened`, but also waits for the initial state. For a `Replicated` class, that state comes from the
        log, not from this node's `__init__`.
        """
        node, timeout = await self._opened(timeout)
        if self._machine is not None:
            timeout = await first_state(node, self._machine, timeout, lambda: self.status)
        return node, timeout

    def _caught_up(self) -> Read[S, None]:
        """Returns a read that does not wait for the initial state. Awaiting it returns once this node has applied all
        previously acknowledged writes.
        """
        return Read(self._open_node, self._opened, self._state, None, DEFAULT)

    async def _request(self, function: Any, *arguments: Any, timeout: Timeout, default: float | None = None) -> Any:
        """Sends one request to the engine and returns its reply. `default` is the default deadline in seconds for this
        kind of request, if it is not `request_timeout`.
        """
        default = self._config.request_timeout if default is None else default
        seconds(timeout, None)  # reject an invalid timeout before anything is awaited
        node, left = await self._opened(timeout, default)
        return await node.request(function, *arguments, timeout=left, default=default)

    # ---- calls of a state machine that is a class ---------------------------------------------------------------------------------------

    def call(self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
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
        return call_member(self, self._machine, method, args, kwargs, DEFAULT)

    def within(self, timeout: Timeout = DEFAULT, *, session: bool = True) -> Within[S]:
        """Sets the deadline for a call: `await raft.within(2.0).call(…)`.

        Args:
            timeout: The deadline in seconds, or None for no limit.
            session: If False, a command is sent only once, as with `propose`. If the leader is lost, the call then
                fails with an unknown outcome.
        """
        return self._within(timeout, session, None)

    def _within(self, timeout: Timeout, session: bool, path: Path | None) -> Within[Any]:
        milliseconds(timeout)  # reject an invalid timeout immediately
        checked("session", "flag", session)
        return Within(
            lambda method, args, kwargs: call_member(self, self._machine, method, args, kwargs, timeout, session, path)
        )

    def at(self, *path: object) -> NodeAt:
        """Selects a part of a `Replicated` store, so that you can call its commands and queries.

        Args:
            *path: The field's name, followed by a key if the field is a dict of parts. Repeat for nested parts.

        Example:
            ```python
            await raft.at("queues", "mail").call(Queue.put, "a letter")
            ```
        """
        where = Path(path)
        return NodeAt(
            lambda timeout, session: self._within(timeout, session, where),
            lambda what, args, kwargs: self._watch(question_of(what, args, kwargs, path=where)),
        )

    async def set_version(self, version: int, *, timeout: Timeout = DEFAULT) -> None:
        """Activates the next version of the store on all members, at the same log entry.

        A store's versions are those of its `Replicated` class, or its `applies_versions`. Returns once this node's
        store has switched to the new version. You cannot go back to an earlier one.

        Raises:
            MembershipError: A member is unavailable or does not support the version. The message names it. Nothing
                was changed.
            ApplyError: The class's `upgrade` raised. The class keeps running the previous version.
        """
        refuse_inside_store("set_version()")
        number = checked("version", "count", version)
        await self._request(lib.raftify_set_machine_version, number, timeout=timeout, default=self._change_timeout)

    # ---- commands and reads ------------------------------------------------------------------------------------------------------------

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
        node = self._running
        # A fast path for `_opened` and `node.outbox()` when the node is already open.
        outbox = None if node is None else node.outboxes.here()
        if outbox is None:
            node, timeout = await self._opened(timeout)
            outbox = node.outbox()
        return await outbox.put(command, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))

    async def _propose_once(self, data: bytes, timeout: Timeout) -> bytes:
        """Replicates a command like `propose`, but the engine retries it until its outcome is known, and it is applied
        at most once.
        """
        if inside_store():
            refuse_inside_store("call()")
        if self._abandoned:
            timeout = await self._abandoned.wait(seconds(timeout, self._config.request_timeout))
        node = self._running
        outbox = None if node is None else node.once_outboxes.here()
        if outbox is None:
            node, timeout = await self._opened(timeout)
            outbox = node.outbox(once=True)
        future = outbox.put(data, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))
        try:
            return await future
        except asyncio.CancelledError:
            outbox.give_up(future)
            raise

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

        The node accepts either all the commands or none. The call waits for every outcome, and then raises the first
        failure, if there is one.

        Args:
            commands: The commands, each as for `propose`.
            timeout: The deadline in seconds, or None for no limit.
            return_exceptions: If True, each failure is returned in the list instead of being raised.

        Raises:
            Overloaded: The node rejected the whole batch.
        """
        refuse_inside_store("propose_many()")
        taken = list(commands)
        if not set(map(type, taken)) <= {bytes}:
            taken = [command_bytes(data) for data in taken]
        node, timeout = await self._opened(timeout)
        outbox = node.outbox()
        ms = milliseconds(timeout)
        if not taken:
            return []
        return await outcomes_of(outbox.put_all(cast("list[bytes]", taken), ms), return_exceptions)

    @overload
    def read(self, fn: None = None, *, timeout: Timeout = DEFAULT) -> Read[S, None]: ...
    @overload
    def read(self, fn: Callable[[S], T], *, timeout: Timeout = DEFAULT) -> Read[S, T]: ...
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
        if self._machine is not None and not self._machine.has_begun:
            return Read(lambda: None, self._with_state, self._state, fn, timeout)
        return Read(self._open_node, self._opened, self._state, fn, timeout)

    def stale_read(self, fn: Callable[[S], T]) -> T:
        """Returns `fn(store)` for this node's current state, without contacting the cluster.

        The state may be out of date. If your `apply` is async, `fn` may see a command that is only partly applied.

        Raises:
            RuntimeError: The call was made outside the node's home loop.
        """
        node = self._node()
        if asyncio.get_running_loop() is not node.home:
            raise RuntimeError("stale_read() on another loop than the node's: the store lives there; use read(fn)")
        return run_reader(fn, self._state())

    async def query(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Passes `data` to the store's `query` method, and returns the result. This is a linearizable read.

        It matches `RaftServiceClient.query`. On a node you can also use `read`, which takes any function.
        """
        return (await self._ask(command_bytes(data), None, timeout)).data

    async def _ask(self, query: bytes, known: Answer | None, timeout: Timeout) -> Answer:
        refuse_inside_store("query()")
        arguments = query_arguments(query, known)
        return cast("Answer", await self._request(lib.raftify_query, *arguments, timeout=timeout))

    @overload
    def watch(self, what: Query[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Watch[R]: ...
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
        return self._watch(question_of(what, args, kwargs))

    def _watch(self, question: Question[Any]) -> Watch[Any]:
        return Watch(self._ask, question, self._config.request_timeout)

    # ---- events, waiting, leadership -----------------------------------------------------------------------------------------------------

    def events(self, *, timeout: float | None = None) -> EventStream:
        """Returns an async iterator over this node's events. The first is a `PresentState` with the current status.

        `timeout` limits the wait for each event. You can keep using the iterator after a `RaftTimeout`.
        """
        refuse_inside_store("events()")
        return self._node().event_stream(timeout=seconds(timeout, None))

    async def wait_for(
        self, *, leader: bool = False, applied: int | None = None, timeout: Timeout = DEFAULT, ready: bool = False
    ) -> Status:
        """Waits until all the given conditions hold at the same time, and returns the node's status.

        Args:
            leader: Wait until this node knows a leader that can serve requests. The node may still be replaying its
                own log.
            applied: Wait until the store has applied every command up to this index.
            timeout: The deadline in seconds, or None for no limit.
            ready: Wait until the store has applied everything that was committed when the node started. Once true,
                this stays true, so it suits a load balancer's probe.

        Raises:
            NoLeader: No leader was found before the deadline.
            RaftTimeout: The deadline passed.
            Closed: The node stopped.
        """
        refuse_inside_store("wait_for()")
        if applied is not None and (isinstance(applied, bool) or not isinstance(applied, int)):
            raise InvalidArgument(f"wait_for(applied={applied!r}): that is no index, a whole number, as in raft.status")
        limit = seconds(timeout, self._config.request_timeout)
        deadline = None if limit is None else time.monotonic() + limit
        node, timeout = await self._opened(timeout)
        if asyncio.get_running_loop() is not node.home:
            at_home = self.wait_for(leader=leader, applied=applied, timeout=timeout, ready=ready)
            return await node.bridge.at_home(at_home, seconds(timeout, limit))
        if ready and not node.caught_up:
            try:
                await self.read(timeout=None if deadline is None else max(0.0, deadline - time.monotonic()))
            except RaftTimeout as error:
                raise _not_ready(node, limit, error) from error
            node.caught_up = True
        while True:
            status = node.status()
            over = node.ended.is_set() or status.role is Role.STOPPED
            met = (not leader or status.leader_id is not None) and (applied is None or status.applied_index >= applied)
            # A stopped node serves no requests, but its store keeps what it has applied.
            if met and not (over and (leader or ready)):
                return status
            if over:
                await asyncio.sleep(0)  # let other tasks run before raising
                raise Closed(f"{node.name} has ended{': ' + status.error if status.error else ''}")
            left = None if deadline is None else deadline - time.monotonic()
            if left is not None and left <= 0:
                if leader and status.leader_id is None:
                    reason = awaited(status, self._peers or {})
                    raise NoLeader(f"no leader within {limit:g} s: {reason}", retryable=True)
                raise RaftTimeout(
                    f"index {applied} is not applied within {limit:g} s: {node.name} has applied {status.applied_index} of the "
                    f"{status.commit_index} entries that it knows to be committed",
                    retryable=True,
                )
            # The engine's internal entries are applied without an event, so poll the status once per tick.
            await node.progressed(min(self._config.tick_interval, left if left is not None else 1.0))

    def leadership(self, *, timeout: float | None = None) -> Leadership:
        """Returns a context manager that waits up to `timeout` seconds for this node to become the leader.

        The block is cancelled if the node loses leadership; see `Leadership`.

        Example:
            ```python
            async with raft.leadership() as term:
                await send_reports(fencing_token=term)
            ```
        """
        return Leadership(self._begun, seconds(timeout, None))

    async def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Transfers leadership to `node_id`, or by default to the voter with the most up-to-date log. Returns when the
        transfer is complete.
        """
        refuse_inside_store("transfer_leader()")
        to = 0 if node_id is None else checked_node_id(node_id)
        await self._request(lib.raftify_transfer_leader, to, timeout=timeout, default=self._change_timeout)

    async def step_down(self, *, timeout: Timeout = DEFAULT) -> None:
        """Gives up leadership without naming a successor. The members then elect a leader."""
        refuse_inside_store("step_down()")
        await self._request(lib.raftify_step_down, timeout=timeout, default=self._change_timeout)

    # ---- membership ------------------------------------------------------------------------------------------------------------------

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

    async def _change_members(self, changes: list[Change], timeout: Timeout) -> None:
        table, count, _kept = native_changes(changes)
        await self._request(lib.raftify_change_members, table, count, timeout=timeout, default=self._change_timeout)

    async def leave(self, *, timeout: Timeout = DEFAULT) -> None:
        """Permanently removes this node from its cluster. Its id cannot be reused.

        The node keeps running with the role `removed` until you close it.
        """
        refuse_inside_store("leave()")
        await self._request(lib.raftify_leave, timeout=timeout, default=self._change_timeout)

    @staticmethod
    async def request_id(
        *addrs: str,
        raft_addr: str | None = None,
        peer_addr: str | None = None,
        timeout: Timeout = DEFAULT,
        tls: TlsConfig | None = None,
    ) -> ClusterJoinTicket:
        """Reserves an id in a running cluster, and returns the ticket that a new node needs to `join`.

        Call `request_id(peer_addr)`, or `request_id(raft_addr, peer_addr)` to include the new node's address. If a
        member already has that address, the ticket is for that member's id. You can list several peers, as in
        `request_id(raft_addr, one, other)`, and any of them may reply. Peers that are not up yet are retried until
        the deadline.

        If the cluster uses TLS, pass the new node's certificates as `tls`.
        """
        from .join import request_id

        refuse_inside_store("request_id()")
        named = [addr for addr in (raft_addr, peer_addr) if addr is not None]
        return await request_id([*addrs, *named], timeout, tls)

    def prepare_join(self, ticket: ClusterJoinTicket) -> None:
        """Stores a ticket for the next `join()` call that has none."""
        self._join_ticket = ticket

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
        prepared, self._join_ticket = self._join_ticket, None
        chosen = self._own_ticket(ticket if ticket is not None else prepared)
        if chosen.reserved_id != self._node_id:
            raise InvalidArgument(
                f"the ticket is for id {chosen.reserved_id}, this is node {self._node_id}: build the node with the ticket's id"
            )
        if self._run_to_the_end:
            # The application called `run()` earlier and awaits it later, so startup may still be in progress.
            self._begin()
            if self._starting is not None and self._starting.get_loop() is asyncio.get_running_loop():
                limit = seconds(timeout, self._config.conf_change_request_timeout)
                begun, _ = await asyncio.wait([self._starting], timeout=limit)
                for start in begun:
                    start.result()
        text = chosen.to_json().encode()
        node, left = await self._opened(timeout, self._change_timeout)
        # Leave the default to the engine, which keeps waiting while a leader serves this node.
        left = DEFAULT if timeout is DEFAULT else left
        await node.request(lib.raftify_join, text, len(text), timeout=left, default=self._change_timeout)

    async def _send_message(self, message: Message, timeout: Timeout) -> None:
        refuse_inside_store("send_message()")
        encoded = encode_message(checked_message(message))
        await self._request(lib.raftify_send_message, encoded, len(encoded), timeout=timeout)

    def _own_ticket(self, ticket: ClusterJoinTicket | Sequence[ClusterJoinTicket] | None) -> ClusterJoinTicket:
        tickets = checked_tickets(ticket)
        if not tickets:
            raise InvalidArgument(
                "join() has no ticket: give it one, join(ticket), or call prepare_join(ticket) before"
            )
        return next((one for one in tickets if one.reserved_id == self._node_id), tickets[0])

    @classmethod
    async def join_cluster(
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

        If the process is killed and repeats the call, the node resumes as the same member.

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
        from .join import join_cluster

        refuse_inside_store("join_cluster()")
        return await join_cluster(cast("type[Raft[T]]", cls), raft_addr, store, cfg, seeds, timeout, replace)

    # ---- snapshots ---------------------------------------------------------------------------------------------------------------------

    async def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Takes a snapshot of this node's store, and returns its details.

        If nothing was applied since the last snapshot, this returns that one. The default deadline is 600 seconds.

        Raises:
            SnapshotFailed: No snapshot could be taken.
        """
        refuse_inside_store("snapshot()")
        return SnapshotInfo.from_json(await self._request(lib.raftify_snapshot, timeout=timeout, default=600.0))

    async def backup(self, path: str | os.PathLike[str], *, timeout: float | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns its details.

        The backup contains every write acknowledged before this call. It is a snapshot of this node, or of another
        member if this node cannot provide one. The file appears only once it is complete and verified. Without a
        `timeout`, the call continues as long as it makes progress. It raises the same errors as
        `RaftServiceClient.backup`.
        """
        from .._client.client import RaftServiceClient

        refuse_inside_store("backup()")
        _, left = await self._opened(timeout)
        others = [peer.addr for peer in self.status.peers.values() if peer.addr]
        async with RaftServiceClient.connect(self.addr, *others, tls=self._config.tls) as client:
            return await client.backup(path, timeout=seconds(left, None))

    # ---- names of earlier releases -------------------------------------------------------------------------------------------------------

    def get_raft_node(self) -> RaftNode:
        """Returns a new `RaftNode`, the handle that raftify-py uses. Handles do not share prepared arguments."""
        from .legacy_handle import RaftNode

        return RaftNode(self)

    def prepare_member_bootstrap_ready(self, leader_addr: str, node_id: int) -> None:
        """Does nothing, because initial members find each other. Kept for compatibility with raftify-py."""

    async def member_bootstrap_ready(self) -> None:
        """Does nothing; see `prepare_member_bootstrap_ready`."""


async def wait_for_termination(raft: Raft[Any], *, timeout: float | None = None) -> None:
    """Waits until the node stops, like `Raft.wait`. Raises the error that stopped it, unless `close()` did."""
    await raft.wait(timeout=timeout)


def _not_ready(node: RunningNode, limit: float | None, error: RaftTimeout) -> RaftTimeout:
    """Returns the error for a node that was not ready in time, including its progress."""
    status = node.status()
    if status.applied_index < status.commit_index:
        next_step = "it goes on; wait longer, or with timeout=None for as long as it takes"
    else:
        next_step = "no leader has confirmed that these are all; " + (
            status.error or "a majority of the voters must be running and reach each other"
        )
    return type(error)(
        f"{node.name} is not ready within {limit:g} s: its store has {status.applied_index} of the "
        f"{status.commit_index} entries that it knows to be committed; {next_step}",
        retryable=True,
        leader_id=status.leader_id,
    )
