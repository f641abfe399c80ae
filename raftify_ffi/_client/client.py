"""`RaftServiceClient`: calls a cluster without being a member of it.

The client finds the leader and follows leader changes. It retries a call only if the call certainly had no effect.
In a session it also retries proposals with an unknown outcome, because the cluster deduplicates them.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable, Mapping
from types import TracebackType
from typing import Any, Final, Literal, cast, overload

from .._bridge.proposals import Outbox, outcomes_of
from .._errors import Closed, ConnectionFailed, InvalidArgument, RaftError, RaftTimeout
from .._ffi.durations import Duration
from .._ffi.event_queue import Answer, query_arguments
from .._ffi.library import lib
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, seconds, span
from .._legacy.aliases import also
from .._legacy.eraftpb import checked_message, encode_message
from .._legacy.messages import ConfChangeRequest, ConfChangeV2, Message
from .._model.address import checked_address, checked_node_id
from .._model.digests import CheckProgress, RepairStatus, ReplacedState, Verification
from .._model.members import Change, MemberChanges, changes_of, native_changes
from .._model.native_config import checked
from .._model.paths import expand_path
from .._model.peers import checked_peers
from .._model.prepare import quota_bytes
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.status import SnapshotInfo, Status
from .._model.store import Buffer, command_bytes
from .._model.ticket import ClusterJoinTicket
from .._model.tls import TlsConfig
from .._model.url import cluster_of
from .._model.watch import Question, Watch, answer_to
from .._replicated.calls import ClientAt, ClientWithin, Path
from .._replicated.methods import Method, P, Query, R, S
from .._replicated.query_calls import late_query, question_of
from .._telemetry.tracing import is_tracing, trace_proposals
from . import integrity
from .abandoned_batches import AbandonedBatches
from .call import call_command
from .connection import Connection
from .routes import Routes

#: The library's default deadline for a client's calls, in seconds.
_DEFAULT_TIMEOUT_S: Final = 5.0


class RaftServiceClient:
    """An async client, for processes that are not nodes of the cluster.

    The client needs the address of only one member, and discovers the others. It connects on demand, and belongs to
    the event loop that first uses it. Its methods have the same deadlines and errors as those of `Raft`.

    In a session, the client retries a proposal with an unknown outcome, on any node, until the deadline. The
    proposal is applied at most once, and `propose` returns the result of that one `apply`. The first proposal opens
    the session, and `close()` ends it. Up to 1024 proposals can be in flight; further ones wait for the oldest.

    The cluster keeps the 4096 most recently used sessions. If it has dropped this client's session, a proposal that
    may already have been applied raises `SessionExpired`. One that certainly was not applied is retried in a new
    session.

    Args:
        *addrs: The `host:port` of one or more members, or one URL such as `raftify://a:7001?node=b:7001`.
        tls: The client's certificates, if the cluster uses TLS.
        session: Whether `propose` and `propose_many` use a session. `call` always uses one for commands.

    Example:
        ```python
        async with RaftServiceClient.connect("10.0.0.1:7001", "10.0.0.2:7001") as client:
            await client.call(Accounts.withdraw, "ann", 10)
        ```
    """

    def __init__(self, *addrs: str, tls: TlsConfig | None = None, session: bool = False) -> None:
        url = cluster_of(addrs, tls)
        self._addrs, self._tls, self._prefix = url.addrs, url.tls, url.prefix
        #: The default deadline of a call, in seconds.
        self._timeout = url.timeout or _DEFAULT_TIMEOUT_S
        self._session: bool = checked("session", "flag", session)
        self._connection: Connection | None = None
        self._close_was_called = False
        self._abandoned = AbandonedBatches()
        #: The last known active version of each `Replicated` class, by name.
        self._versions: dict[str, int] = {}
        self._routes = Routes(self._versions)
        self._is_traced = is_tracing()
        #: The arguments prepared for a later call, by task, so that a task never sends another task's arguments. None
        #: until something is prepared.
        self._prepared: weakref.WeakKeyDictionary[asyncio.Task[Any], dict[str, Any]] | None = None
        trace_proposals(self, ("propose", "propose_many", "_propose_once"), {"raftify.addrs": ",".join(self._addrs)})

    @classmethod
    async def build(cls, addr: str, *, tls: TlsConfig | None = None, session: bool = False) -> RaftServiceClient:
        """Creates a client from the address of one member. Call `close()` when you are done with it."""
        client = cls(addr, tls=tls, session=session)
        client._open()
        return client

    @classmethod
    def connect(cls, *addrs: str, tls: TlsConfig | None = None, session: bool = False) -> RaftServiceClient:
        """Creates a client from the addresses of one or more members, for use with `async with`."""
        return cls(*addrs, tls=tls, session=session)

    def _open(self) -> Connection:
        if self._closed:
            raise Closed("the client is closed")
        if self._connection is None:
            tls = {} if self._tls is None else self._tls.settings()
            self._connection = Connection(
                ",".join(self._addrs), {**tls, "session": self._session, "request_timeout": self._timeout}
            )
            weakref.finalize(self, self._connection.free).atexit = False
        return self._connection

    @property
    def _closed(self) -> bool:
        return self._close_was_called or (self._connection is not None and self._connection.closed)

    async def _checked_connection(self, what: str) -> Connection:
        """Returns the connection for a call, or raises if the call is not possible."""
        refuse_inside_store(what)
        if self._connection is not None:
            self._connection.bridge.check()
        if self._closed:
            await asyncio.sleep(0)  # let other tasks run before raising
        return self._open()

    async def _outbox(self, what: str, *, once: bool = False) -> Outbox:
        return (await self._checked_connection(what)).outbox(self._timeout, once=once)

    async def _request(self, what: str, function: Any, *arguments: Any) -> Any:
        """Sends one request to the engine and returns its reply. The last of `arguments` is the deadline in
        milliseconds.
        """
        connection = await self._checked_connection(what)
        pointer = connection.pointer
        assert pointer is not None

        def submit(token: int) -> None:
            pointer.call(function, token, *arguments)

        def withdraw(token: int) -> None:
            with contextlib.suppress(RaftError):  # the client was closed, which also ends the call
                pointer.call(lib.raftify_client_withdraw, token)

        return await connection.bridge.request(submit, span(arguments[-1], self._timeout), withdraw)

    # ---- shutdown
    # --------------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Closes the client and its connections. Pending calls raise `Closed`. Closing is idempotent."""
        self._close_was_called = True
        connection = self._connection
        if connection is None or connection.bridge.home_is_gone():
            return
        connection.bridge.check()
        await connection.close()

    async def __aenter__(self) -> RaftServiceClient:
        self._open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    # ---- calls -------------------------------------------------------------------------------------------------------------------------

    async def call(self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls a command or query of the cluster's `Replicated` class, and returns its result.

        Commands always use a session, so they are applied at most once even if they are retried. The arguments and
        errors are those of `Raft.call`.
        """
        return await self._call(method, args, kwargs, DEFAULT)  # type: ignore[no-any-return]

    def within(self, timeout: Duration | None) -> ClientWithin:
        """Sets the deadline for a call, in seconds or None for no limit: `await client.within(2.0).call(…)`."""
        milliseconds(timeout)
        return ClientWithin(lambda method, args, kwargs: self._call(method, args, kwargs, timeout))

    def at(self, *path: object) -> ClientAt:
        """Selects a part of the cluster's `Replicated` class, like `Raft.at`.

        Example:
            ```python
            await client.at("queues", "mail").call(Queue.put, "a letter")
            ```
        """
        where = Path(path)
        return ClientAt(
            lambda method, args, kwargs, timeout: self._call(method, args, kwargs, timeout, where),
            lambda what, args, kwargs: self._watch(question_of(what, args, kwargs, path=where)),
        )

    async def set_state_quota(self, quota: int | None, *, timeout: Timeout = DEFAULT) -> None:
        """Sets the cluster's state quota in bytes, like `Raft.set_state_quota`."""
        size = quota_bytes(quota)
        await self._request("set_state_quota()", lib.raftify_client_set_state_quota, size, milliseconds(timeout))

    async def verify(
        self, *, on_progress: Callable[[CheckProgress], object] | None = None, timeout: Duration | None = None
    ) -> Verification:
        """Compares the whole state of all available members now, like `Raft.verify`."""
        return await integrity.verify(
            lambda limit: self._request("verify()", lib.raftify_client_verify, milliseconds(limit)),
            lambda limit: self.status(timeout=limit),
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
        """Replaces the state of every other member with that of member `source`, like `Raft.repair`."""
        node_id = checked("source", "count", source)
        return await integrity.repair(
            lambda limit: self._request("repair()", lib.raftify_client_repair, node_id, milliseconds(limit)),
            lambda limit: self.status(timeout=limit),
            on_progress,
            timeout,
        )

    async def acknowledge_replaced_states(self, *, timeout: Timeout = DEFAULT) -> tuple[ReplacedState, ...]:
        """Acknowledges the replaced states of the node that replies, like `Raft.acknowledge_replaced_states`.

        To choose the node, create the client with only that node's address.
        """
        function = lib.raftify_client_acknowledge_replaced_states
        reply = await self._request("acknowledge_replaced_states()", function, milliseconds(timeout))
        return tuple(map(ReplacedState.from_json, json.loads(reply)))

    async def set_version(self, version: int, *, timeout: Timeout = DEFAULT) -> None:
        """Activates the next version of the cluster's store, like `Raft.set_version`."""
        number = checked("version", "count", version)
        await self._request("set_version()", lib.raftify_client_set_machine_version, number, milliseconds(timeout))

    def _call(
        self,
        method: Method[Any, Any, Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: Timeout,
        path: Path | None = None,
    ) -> Awaitable[Any]:
        if isinstance(method, Query):
            return self._call_query(method, args, kwargs, timeout, path)
        return call_command(self, method, args, kwargs, timeout, path)

    async def _call_query(
        self,
        method: Query[Any, Any, Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: Timeout,
        path: Path | None,
    ) -> Any:
        question = question_of(method, args, kwargs, self._versions, path)
        try:
            answer = await answer_to(self._ask, question, None, seconds(timeout, self._timeout))
        except RaftTimeout as error:
            raise late_query(error, method) from None
        return question.read(answer.data)

    def _call_outbox(self) -> Outbox | None:
        """Returns the outbox if `_propose_once` would only put a command there. Callers can then save its coroutine."""
        if self._connection is None or self._close_was_called or self._abandoned or self._is_traced or inside_store():
            return None
        return self._connection.once_outboxes.here()

    async def _propose_once(self, data: bytes, timeout: Timeout, *, after_abandoned: bool = True) -> bytes:
        """Proposes a command that is applied at most once, however often it is retried."""
        if self._abandoned and after_abandoned:
            timeout = await self._abandoned.wait(seconds(timeout, self._timeout))
        outbox = self._call_outbox() or await self._outbox("call()", once=True)
        future = outbox.put(data, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))
        try:
            return await future
        except asyncio.CancelledError:
            outbox.give_up(future)
            raise

    @also(proposal="data")
    async def propose(self, data: Buffer | None = None, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command, and returns the result of `apply` on the leader.

        Outside a session, the client retries only if the command certainly had no effect. It raises the errors of
        `Raft.propose`, and in a session also the two below. The error's `committed` says whether the command took
        effect.

        Raises:
            SessionExpired: The cluster has dropped the session, so the outcome is unknown.
            ResultLost: The command was applied, but the cluster no longer has its result.
        """
        if data is None or self._prepared is not None:
            data = self._take("propose", "prepare_propose", data)
        command = data if type(data) is bytes else command_bytes(data)
        outbox = None
        if not (self._close_was_called or self._connection is None or inside_store()):
            outbox = self._connection.outboxes.here()
        if outbox is None:
            outbox = await self._outbox("propose()")
        future = outbox.put(command, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))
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
        """Replicates several commands, and returns their results in the same order, like `Raft.propose_many`.

        The commands are sent in order, but one that is retried may be applied after later ones.
        """
        outbox = await self._outbox("propose_many()")
        taken, ms = [command_bytes(data) for data in commands], milliseconds(timeout)
        if not taken:
            return []
        batch = outbox.put_all(taken, ms)
        try:
            return await outcomes_of(batch, return_exceptions)
        except asyncio.CancelledError:
            outbox.give_up(batch)
            raise

    async def query(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Passes `data` to the store's `query` method on one of the nodes, and returns the result.

        The read is linearizable: it reflects every write acknowledged before this call.
        """
        return (await self._ask(command_bytes(data), None, timeout)).data

    async def _ask(self, query: bytes, known: Answer | None, timeout: Timeout) -> Answer:
        arguments = query_arguments(query, known)
        return cast(
            "Answer", await self._request("query()", lib.raftify_client_query, *arguments, milliseconds(timeout))
        )

    @overload
    def watch(self, what: Query[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Watch[R]: ...
    @overload
    def watch(self, what: Buffer, /) -> Watch[bytes]: ...
    def watch(self, what: Any, /, *args: Any, **kwargs: Any) -> Watch[Any]:
        """Watches a query, like `Raft.watch`: `async for total in client.watch(Accounts.total):`.

        The client fails over to another node automatically.
        """
        return self._watch(question_of(what, args, kwargs, self._versions))

    def _watch(self, question: Question[Any]) -> Watch[Any]:
        return Watch(self._ask, question, self._timeout)

    @property
    def members(self) -> MemberChanges:
        """Changes the cluster's membership, like `Raft.members`: `await client.members.add(id, addr)`."""
        return MemberChanges(self._change_members)

    async def _change_members(self, changes: list[Change], timeout: Timeout) -> None:
        table, count, _kept = native_changes(changes)
        await self._request("members", lib.raftify_client_change_members, table, count, milliseconds(timeout))

    @also(conf_change="change")
    async def change_config(
        self, change: ConfChangeV2 | ConfChangeRequest | None = None, *, timeout: Timeout = DEFAULT
    ) -> None:
        """Changes the cluster's membership from a raftify-py message. New code should use `members`.

        The call first fetches the current members, and `timeout` covers both steps.
        """
        request = self._take("change_config", "prepare_change_config", change)
        begun = time.monotonic()
        status = await self.status(timeout=timeout)
        changes = changes_of(request, set(status.voters), set(status.learners))
        limit = seconds(timeout, None)
        left = timeout if limit is None else max(0.0, begun + limit - time.monotonic())
        await self._change_members(changes, left)

    async def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Transfers leadership to `node_id`, or by default to the voter with the most up-to-date log.

        Returns when the transfer is complete.

        Raises:
            MembershipError: Leadership cannot be transferred.
        """
        to = 0 if node_id is None else checked_node_id(node_id)
        await self._request("transfer_leader()", lib.raftify_client_transfer_leader, to, milliseconds(timeout))

    async def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Takes a snapshot on the node that replies, and returns its details.

        The result's `path` is a file on that node's machine. The default deadline is 600 seconds.
        """
        limit = 600_000 if timeout is DEFAULT else milliseconds(timeout)
        return SnapshotInfo.from_json(await self._request("snapshot()", lib.raftify_client_snapshot, limit))

    async def backup(self, path: str | os.PathLike[str], *, timeout: Duration | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns its details.

        The backup comes from the first member that replies, and contains every write acknowledged before this call.

        Args:
            path: The file to create. Its name ends in `.part` until it is complete and verified.
            timeout: The deadline in seconds. By default, the call continues as long as data arrives.

        Raises:
            WrongDirectory: `path` already exists.
            DiskFull: There is no space for the file.
            StorageError: The file cannot be written for another reason.
        """
        limit = milliseconds(timeout)
        text = os.fsencode(expand_path("path", path))
        return SnapshotInfo.from_json(
            await self._request("backup()", lib.raftify_client_backup, text, len(text), limit)
        )

    async def reserve_id(self, raft_addr: str = "", *, timeout: Timeout = DEFAULT) -> ClusterJoinTicket:
        """Reserves an id for a new node at `raft_addr`, and returns its join ticket. See `Raft.request_id`."""
        addr = (checked_address(raft_addr, "raft_addr") if raft_addr else "").encode()
        return ClusterJoinTicket.from_json(
            await self._request("reserve_id()", lib.raftify_client_reserve_id, addr, len(addr), milliseconds(timeout))
        )

    async def debug_node(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the status of the first node that answers, as JSON text."""
        data: bytes = await self._request("debug_node()", lib.raftify_client_status, milliseconds(timeout))
        return data.decode()

    async def status(self, *, timeout: Timeout = DEFAULT) -> Status:
        """Returns the status of the first node that replies.

        Only the addresses that you gave the client are asked, so you can use this to monitor a single node.
        """
        try:
            return Status.from_json(await self.debug_node(timeout=timeout))
        except (RaftTimeout, ConnectionFailed) as error:
            if type(error) in (RaftTimeout, ConnectionFailed):  # not subclasses, such as for a bad certificate
                error.args = (
                    f"{error}; for a status request, the client only contacts the addresses that it was created with "
                    f"({', '.join(self._addrs)}), so add more addresses if any member will do",
                )
            raise

    async def get_peers(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the addresses of all members, the term and the leader, as JSON text."""
        status = await self.status(timeout=timeout)
        peers = {node_id: peer.addr for node_id, peer in status.peers.items()}
        peers.setdefault(status.node_id, status.addr)
        facts: Mapping[str, Any] = {
            "term": status.term,
            "leader_id": status.leader_id,
            "leader_addr": peers.get(status.leader_id or 0),
            "peers": dict(sorted(peers.items())),
        }
        return json.dumps(facts)

    # ---- names of earlier releases -----------------------------------------------------------------------------------------------------

    def _slot(self) -> dict[str, Any]:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError(
                "the prepare_… methods must be called inside an asyncio task, because they store their argument per "
                "task"
            )
        if self._prepared is None:
            self._prepared = weakref.WeakKeyDictionary()
        return self._prepared.setdefault(task, {})

    def _take(self, what: str, prepare: str, given: Any) -> Any:
        prepared = self._slot().pop(what, None)
        if given is not None:
            return given
        if prepared is None:
            raise InvalidArgument(
                f"{what}() needs an argument; pass one, or call {prepare}(…) earlier in the same task"
            )
        return prepared

    @also(proposal="data")
    def prepare_propose(self, data: Buffer) -> None:
        """Stores a command for this task's next `propose()` call that has no argument."""
        self._slot()["propose"] = data

    @also(data="message")
    def prepare_message(self, message: Message) -> None:
        """Stores a Raft message for this task's next `send_message()` call that has no argument."""
        self._slot()["send_message"] = message

    async def send_message(self, message: Message | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Delivers a Raft message to the first node that replies, like `RaftNode.send_message`.

        Kept for compatibility with raftify-py. Do not use it in new code.
        """
        message = checked_message(self._take("send_message", "prepare_message", message))
        encoded = encode_message(message)
        await self._request(
            "send_message()", lib.raftify_client_send_message, encoded, len(encoded), milliseconds(timeout)
        )

    @also(conf_change="change")
    def prepare_change_config(self, change: ConfChangeV2 | ConfChangeRequest) -> None:
        """Stores a membership change for this task's next `change_config()` call that has no argument."""
        self._slot()["change_config"] = change

    #: This and `prepare_send_message` are aliases: raftify-py's type stubs and its library used different names.
    prepare_conf_change = prepare_change_config
    prepare_send_message = prepare_message

    async def leave_joint(self) -> None:
        """Does nothing; see `RaftNode.leave_joint`."""

    async def set_peers(self, peers: Mapping[int, str]) -> None:
        """Only validates `peers`, because the client discovers the members. Kept for compatibility with raftify-py.

        Raises:
            InvalidConfig: `peers` is invalid.
        """
        checked_peers(peers)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Gives an older release's pickle the attributes that were added since."""
        RaftServiceClient.__init__(self, *state["_addrs"])
        vars(self).update(state)

    def __repr__(self) -> str:
        return f"<RaftServiceClient of {', '.join(self._addrs)}{', closed' if self._closed else ''}>"
