"""`RaftServiceClient`: a client that talks to a cluster without being a member of it.

The client finds the leader and follows it when it changes. It sends a call again by itself only if
the call was certainly not done. Within a session it also repeats proposals that may have been done,
because the cluster applies them only once.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import time
import weakref
from collections.abc import Iterable, Mapping
from types import TracebackType
from typing import Any, Final, Literal, cast, overload

from .._bridge.proposals import Outbox, outcomes_of
from .._errors import Closed, ConnectionFailed, InvalidArgument, InvalidConfig, RaftError, RaftTimeout
from .._ffi.event_queue import Answer, query_arguments
from .._ffi.library import lib
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, seconds, span
from .._legacy.aliases import also
from .._legacy.eraftpb import checked_message, encode_message
from .._legacy.messages import ConfChangeRequest, ConfChangeV2, Message
from .._model.address import checked_address, checked_node_id
from .._model.members import Change, MemberChanges, changes_of, native_changes
from .._model.native_config import checked
from .._model.paths import expand_path
from .._model.peers import checked_peers
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.status import SnapshotInfo, Status
from .._model.store import Buffer, command_bytes
from .._model.ticket import ClusterJoinTicket
from .._model.tls import TlsConfig, checked_tls
from .._model.watch import Question, Watch, answer_to
from .._replicated.calls import ClientAt, ClientWithin, Path
from .._replicated.methods import Method, P, Query, R, S
from .._replicated.part_paths import Recent
from .._replicated.query_calls import late_query, question_of
from .._telemetry.tracing import trace_proposals
from .abandoned_batches import AbandonedBatches
from .connection import Connection
from .inherited_calls import call_command

#: The library's default deadline for a client's calls, in seconds.
_DEFAULT_TIMEOUT: Final = 5.0


class RaftServiceClient:
    """A client of a cluster, for programs that are not a node of it.

    Use it as `async with RaftServiceClient.connect("a:1", "b:2") as client:`, or as `client = await
    RaftServiceClient.build("a:1")` with a `close()` at the end. One address of a member is enough;
    the client learns the others. It belongs to the event loop on which it is first used, and
    connects when a call needs it. Its calls are those of `Raft`, with the same deadlines and
    errors. `tls` has the client's certificates, for a cluster whose nodes use certificates.

    With `session=True` each proposal is applied at most once. If its outcome is not known, the
    client sends it again, to any node, until the deadline. However often the proposal is sent, it
    is applied once, and `propose` returns what that one `apply` returned.

    The first proposal opens the session, and `close()` ends it. The cluster remembers the 4096
    sessions that were used last. When it has forgotten the client's session, a proposal that may
    have been done before ends with `SessionExpired`. A proposal that was certainly not done is sent
    in a new session by itself. Up to 1024 proposals are under way at a time; more wait for the
    oldest.
    """

    def __init__(self, *addrs: str, tls: TlsConfig | None = None, session: bool = False) -> None:
        if not addrs:
            raise InvalidArgument("no address: give at least one node's host:port")
        for addr in addrs:
            if not isinstance(addr, str):  # all of them at once, or their ids
                text = f'addr: {addr!r} is not text; give each "host:port" by itself, as in connect(*NODES.values())'
                raise InvalidConfig(text, field="addr", value=addr)
        self._addrs = [checked_address(addr, "addr") for addr in addrs]
        self._tls = checked_tls(tls)
        self._session: bool = checked("session", "flag", session)
        self._connection: Connection | None = None
        self._close_was_called = False
        self._abandoned = AbandonedBatches()
        #: The versions of `Replicated` classes that the cluster was seen to have in force, by name.
        self._versions: dict[str, int] = {}
        #: The start of each command that is called through a base class, by method and path.
        self._inherited = Recent()
        #: The arguments that were prepared for a later call, by task: one task never sends what
        #: another has prepared. None if nothing ever was.
        self._prepared: weakref.WeakKeyDictionary[asyncio.Task[Any], dict[str, Any]] | None = None
        trace_proposals(self, ("propose", "propose_many", "_propose_once"), {"raftify.addrs": ",".join(self._addrs)})

    @classmethod
    async def build(cls, addr: str, *, tls: TlsConfig | None = None, session: bool = False) -> RaftServiceClient:
        """Returns a client that begins with the address of one member and learns the others from
        it. Close it with `close()`."""
        client = cls(addr, tls=tls, session=session)
        client._open()
        return client

    @classmethod
    def connect(cls, *addrs: str, tls: TlsConfig | None = None, session: bool = False) -> RaftServiceClient:
        """Returns a client of the cluster to which these addresses belong, for use with `async
        with`."""
        return cls(*addrs, tls=tls, session=session)

    def _open(self) -> Connection:
        if self._closed:
            raise Closed("the client is closed")
        if self._connection is None:
            tls = {} if self._tls is None else self._tls.settings()
            self._connection = Connection(",".join(self._addrs), {**tls, "session": self._session})
            weakref.finalize(self, self._connection.free).atexit = False
        return self._connection

    @property
    def _closed(self) -> bool:
        return self._close_was_called or (self._connection is not None and self._connection.closed)

    async def _checked_connection(self, what: str) -> Connection:
        """Returns the connection for a call, or raises the reason why there can be none."""
        refuse_inside_store(what)
        if self._connection is not None:
            self._connection.bridge.check()
        if self._closed:
            await asyncio.sleep(0)  # lets other tasks run first, as in `_outbox`
        return self._open()

    async def _outbox(self, what: str, *, once: bool = False) -> Outbox:
        return (await self._checked_connection(what)).outbox(_DEFAULT_TIMEOUT, once=once)

    async def _request(self, what: str, function: Any, *arguments: Any) -> Any:
        """Sends one request to the library and returns its answer. The last of `arguments` is the
        deadline in milliseconds."""
        connection = await self._checked_connection(what)
        pointer = connection.pointer
        assert pointer is not None

        def submit(token: int) -> None:
            pointer.call(function, token, *arguments)

        def withdraw(token: int) -> None:
            with contextlib.suppress(RaftError):  # the client was closed meanwhile, which has ended the call
                pointer.call(lib.raftify_client_withdraw, token)

        return await connection.bridge.request(submit, span(arguments[-1], _DEFAULT_TIMEOUT), withdraw)

    # ---- end ---------------------------------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Closes the client and its connections. Calls that are still waiting end with `Closed`. It
        may be called any number of times."""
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
        """Calls a command or a query of the cluster's `Replicated` class and returns its result:
        `await client.call(Accounts.withdraw, "ann", 10)`.

        A command is always called within a session, so it is applied once however often it was sent.
        """
        return await self._call(method, args, kwargs, DEFAULT)  # type: ignore[no-any-return]

    def within(self, timeout: float | None) -> ClientWithin:
        """Gives calls a deadline in seconds, or none: `await client.within(2.0).call(…)`."""
        milliseconds(timeout)
        return ClientWithin(lambda method, args, kwargs: self._call(method, args, kwargs, timeout))

    def at(self, *path: object) -> ClientAt:
        """Names a part of the cluster's `Replicated` class whose commands are to be called:
        `await client.at("queues", "mail").call(Queue.put, "a letter")`, as `Raft.at` does."""
        where = Path(path)
        return ClientAt(
            lambda method, args, kwargs, timeout: self._call(method, args, kwargs, timeout, where),
            lambda what, args, kwargs: self._watch(question_of(what, args, kwargs, path=where)),
        )

    async def set_version(self, version: int, *, timeout: Timeout = DEFAULT) -> None:
        """Brings the next version of the cluster's store into force, as `Raft.set_version` does."""
        number = checked("version", "count", version)
        await self._request("set_version()", lib.raftify_client_set_machine_version, number, milliseconds(timeout))

    async def _call(
        self,
        method: Method[Any, Any, Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: Timeout,
        path: Path | None = None,
    ) -> Any:
        if isinstance(method, Query):
            question = question_of(method, args, kwargs, self._versions, path)
            try:
                answer = await answer_to(self._ask, question, None, seconds(timeout, _DEFAULT_TIMEOUT))
            except RaftTimeout as error:
                raise late_query(error, method) from None
            return question.read(answer.data)
        return await call_command(self, path, method, args, kwargs, seconds(timeout, _DEFAULT_TIMEOUT))

    async def _propose_once(self, data: bytes, timeout: Timeout) -> bytes:
        """Proposes a command that is applied once, however often it is sent."""
        if self._abandoned:
            timeout = await self._abandoned.wait(seconds(timeout, _DEFAULT_TIMEOUT))
        outbox = None
        if not (self._close_was_called or self._connection is None or inside_store()):
            outbox = self._connection.once_outboxes.here()
        if outbox is None:
            outbox = await self._outbox("call()", once=True)
        future = outbox.put(data, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))
        try:
            return await future
        except asyncio.CancelledError:
            outbox.give_up(future)
            raise

    @also(proposal="data")
    async def propose(self, data: Buffer | None = None, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command to the cluster and returns what `apply` returned for it on the
        leader.

        The client sends the command again by itself only if it was certainly not done, or within a
        session. Raises the same errors as `Raft.propose`. Within a session it may also raise
        `SessionExpired` (the cluster has forgotten the session) or `ResultLost` (the command was
        done, but its result is gone). `committed` of the error says whether the command was done.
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
        """Replicates several commands and returns their results in the same order, as
        `Raft.propose_many` does. They are sent in the given order, but one that has to be sent again
        may be applied after later ones."""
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
        """Asks the cluster's store and returns what its method `query` returned on one of the nodes. The
        answer has everything that was acknowledged before the call."""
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
        """Returns an async iterator over the answers to a query, as `Raft.watch` does:
        `async for total in client.watch(Accounts.total):`. The client goes to another node by itself."""
        return self._watch(question_of(what, args, kwargs, self._versions))

    def _watch(self, question: Question[Any]) -> Watch[Any]:
        return Watch(self._ask, question, _DEFAULT_TIMEOUT)

    @property
    def members(self) -> MemberChanges:
        """The changes that can be made to the members of the cluster, as in `Raft.members`: `await
        client.members.add(id, addr)`."""
        return MemberChanges(self._change_members)

    async def _change_members(self, changes: list[Change], timeout: Timeout) -> None:
        table, count, _kept = native_changes(changes)
        await self._request("members", lib.raftify_client_change_members, table, count, milliseconds(timeout))

    @also(conf_change="change")
    async def change_config(
        self, change: ConfChangeV2 | ConfChangeRequest | None = None, *, timeout: Timeout = DEFAULT
    ) -> None:
        """Changes the members of the cluster, given as a message of earlier releases.
        `client.members` does the same with plain arguments. `timeout` covers the whole call, which
        first asks who the members are."""
        request = self._take("change_config", "prepare_change_config", change)
        begun = time.monotonic()
        status = await self.status(timeout=timeout)
        changes = changes_of(request, set(status.voters), set(status.learners))
        limit = seconds(timeout, None)
        left = timeout if limit is None else max(0.0, begun + limit - time.monotonic())
        await self._change_members(changes, left)

    async def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Hands the leadership to the member with this id, or without an id to the voter whose log
        is most up to date. Returns once that is done. Raises `MembershipError` if the leadership
        cannot be handed over."""
        to = 0 if node_id is None else checked_node_id(node_id)
        await self._request("transfer_leader()", lib.raftify_client_transfer_leader, to, milliseconds(timeout))

    async def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Makes the node that answers take a snapshot, and returns what is known of it. Its `path`
        is a file on that node's machine. The default deadline is 600 s."""
        limit = 600_000 if timeout is DEFAULT else milliseconds(timeout)
        return SnapshotInfo.from_json(await self._request("snapshot()", lib.raftify_client_snapshot, limit))

    async def backup(self, path: str | os.PathLike[str], *, timeout: float | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns what is known of it. Everything that
        was acknowledged before this call is in it. The first member that answers gives it.

        The file is there whole and checked, or not at all; until then `.part` is at the end of its name.
        It must not exist yet. Without a `timeout` the call goes on as long as something arrives. Raises
        `WrongDirectory` if there is something of that name, `DiskFull`, or another `StorageError`.
        """
        limit = milliseconds(timeout)
        text = os.fsencode(expand_path("path", path))
        return SnapshotInfo.from_json(
            await self._request("backup()", lib.raftify_client_backup, text, len(text), limit)
        )

    async def reserve_id(self, raft_addr: str = "", *, timeout: Timeout = DEFAULT) -> ClusterJoinTicket:
        """Reserves an id for a new node at `raft_addr` and returns the ticket with which the node
        joins; see `Raft.request_id`."""
        addr = (checked_address(raft_addr, "raft_addr") if raft_addr else "").encode()
        return ClusterJoinTicket.from_json(
            await self._request("reserve_id()", lib.raftify_client_reserve_id, addr, len(addr), milliseconds(timeout))
        )

    async def debug_node(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the status of the first node that answers, as JSON text."""
        data: bytes = await self._request("debug_node()", lib.raftify_client_status, milliseconds(timeout))
        return data.decode()

    async def status(self, *, timeout: Timeout = DEFAULT) -> Status:
        """Returns the status of the first node that answers. It never leads the client to a member that it
        was not given, so that a program can watch a single node."""
        try:
            return Status.from_json(await self.debug_node(timeout=timeout))
        except (RaftTimeout, ConnectionFailed) as error:
            if type(error) in (RaftTimeout, ConnectionFailed):  # a wrong certificate, for one, is another matter
                error.args = (
                    f"{error}; for a status the client asks only the members that it was given ({', '.join(self._addrs)}): give it "
                    "more of them if any will do",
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
            raise RuntimeError("prepare_… keeps its argument for the running task, and there is none")
        if self._prepared is None:
            self._prepared = weakref.WeakKeyDictionary()
        return self._prepared.setdefault(task, {})

    def _take(self, what: str, prepare: str, given: Any) -> Any:
        prepared = self._slot().pop(what, None)
        if given is not None:
            return given
        if prepared is None:
            raise InvalidArgument(
                f"{what}() has no argument: give it one, {what}(…), or call {prepare}(…) in the same task before"
            )
        return prepared

    @also(proposal="data")
    def prepare_propose(self, data: Buffer) -> None:
        """Keeps a command for the next `propose()` without an argument in the same task."""
        self._slot()["propose"] = data

    @also(data="message")
    def prepare_message(self, message: Message) -> None:
        """Keeps a raft message for the next `send_message()` without an argument in the same
        task."""
        self._slot()["send_message"] = message

    async def send_message(self, message: Message | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Hands a raft message to the first node that answers, as `RaftNode.send_message` does. It
        is kept for programs of earlier releases; new programs should not use it."""
        message = checked_message(self._take("send_message", "prepare_message", message))
        encoded = encode_message(message)
        await self._request(
            "send_message()", lib.raftify_client_send_message, encoded, len(encoded), milliseconds(timeout)
        )

    @also(conf_change="change")
    def prepare_change_config(self, change: ConfChangeV2 | ConfChangeRequest) -> None:
        """Keeps a change of the members for the next `change_config()` without an argument in the
        same task."""
        self._slot()["change_config"] = change

    #: Two more names for the same methods: the type stubs of the first releases had the names
    #: above, the library itself had these.
    prepare_conf_change = prepare_change_config
    prepare_send_message = prepare_message

    async def leave_joint(self) -> None:
        """Does nothing; see `RaftNode.leave_joint`."""

    async def set_peers(self, peers: Mapping[int, str]) -> None:
        """Does nothing, because members know each other and the client learns of them. It is kept
        so that programs that call it still run. Raises `InvalidConfig` if `peers` are not valid."""
        checked_peers(peers)

    def __repr__(self) -> str:
        return f"<RaftServiceClient of {', '.join(self._addrs)}{', closed' if self._closed else ''}>"
