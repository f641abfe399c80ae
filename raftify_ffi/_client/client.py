"""`RaftServiceClient`: calls a cluster without being a member of it.

The client finds the leader and follows leader changes. It retries a call only if the call certainly had no effect.
In a session it also retries proposals with an unknown outcome, because the cluster deduplicates them.
"""

import asyncio
import json
import os
import time
import weakref
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from types import TracebackType
from typing import Any, Final, Literal, overload

from .._bridge.proposals import outcomes_of
from .._calls import erasure, integrity
from .._calls.activation import advice_for_failed_upgrade, check_activation
from .._calls.caller import Caller
from .._calls.calls import Path
from .._calls.query_calls import question_of
from .._calls.selections import ClientAt, Within
from .._classes.definition.methods import Method, Query
from .._errors import InvalidArgument
from .._ffi.client import NativeClient
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, remaining, seconds
from .._model.address import checked_address, checked_node_id
from .._model.credentials import Credential, Credentials, FilePath
from .._model.digests import CheckProgress, RepairStatus, ReplacedState, Verification
from .._model.erasure import ErasureResult, ErasureStatus
from .._model.members import Change, MemberChanges, changes_of
from .._model.native_config import checked
from .._model.paths import expand_path
from .._model.peers import checked_peers
from .._model.prepare import quota_bytes
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.status import SnapshotInfo, Status
from .._model.store import Buffer, command_bytes
from .._model.ticket import ClusterJoinTicket
from .._model.tls import TlsConfig
from .._model.url import ClusterUrl, cluster_of
from .._model.watch import Watch
from .._raftify_py.aliases import also
from .._raftify_py.eraftpb import encode_message
from .._raftify_py.messages import ConfChangeRequest, ConfChangeV2, Message
from .._telemetry.tracing import trace_proposals
from .client_caller import ClientCaller

#: The engine's default deadline for a change of the cluster is at least this long.
_CHANGE_TIMEOUT_S: Final = 30.0
_SNAPSHOT_TIMEOUT_S: Final = 600.0


class RaftServiceClient:
    """An async client, for processes that are not nodes of the cluster.

    The client needs the address of only one member, and discovers the others. It connects on demand, and belongs to
    the event loop that first uses it. It has the same deadlines and errors as `Raft`.

    In a session, the client retries a proposal with an unknown outcome, on any node, until the deadline. The
    proposal is applied at most once, and `propose` returns the result of that one `apply`. The first proposal opens
    the session, and `close()` ends it. Up to 1024 proposals can be in flight; further ones wait for the oldest.

    The cluster keeps the 4096 most recently used sessions. If it has dropped this client's session, a proposal that
    may already have been applied raises `SessionExpired`. One that certainly was not applied is retried in a new
    session.

    Args:
        *addrs: The `host:port` of one or more members, or one URL such as `raftify://a:7001?node=b:7001`.
        tls: The client's certificates, if the cluster uses certificates in place of a secret.
        token: A token from `raftify_cli secret token`, or a list of tokens during a rotation. A client that is given no
            credential uses the variable `RAFTIFY_ACCESS_TOKEN` or `RAFTIFY_ACCESS_TOKEN_FILE`, and otherwise
            `RAFTIFY_SECRET` or `RAFTIFY_SECRET_FILE`. One that is given `token` or `secret` cannot be pickled.
        token_file: The path of a file that holds the tokens. The client reads it again when it changes.
        secret: The cluster's secret, which grants all rights. A token takes precedence.
        secret_file: The path of a file that holds the secret.
        insecure: Whether a client with a credential may also connect to nodes that have no secret yet, without
            encryption. The default is the variable `RAFTIFY_INSECURE`.
        session: Whether `propose` and `propose_many` use a session. `call` always uses one for commands.

    Example:
        ```python
        async with RaftServiceClient.connect("10.0.0.1:7001", "10.0.0.2:7001") as client:
            await client.call(Accounts.withdraw, "ann", 10)
        ```
    """

    def __init__(
        self,
        *addrs: str,
        tls: TlsConfig | None = None,
        token: Credential | None = None,
        token_file: FilePath | None = None,
        secret: Credential | None = None,
        secret_file: FilePath | None = None,
        insecure: bool | None = None,
        session: bool = False,
    ) -> None:
        credentials = Credentials.of(tls, token, token_file, secret, secret_file, insecure)
        self._set_up(cluster_of(addrs, credentials), checked("session", "flag", session))

    def _set_up(self, url: ClusterUrl, session: bool) -> None:
        self._caller = ClientCaller(url, session)
        #: The arguments prepared for a later call, by task, so that a task never sends another task's arguments. None
        #: until something is prepared.
        self._prepared: weakref.WeakKeyDictionary[asyncio.Task[Any], dict[str, Any]] | None = None
        trace_proposals(self, self._caller, {"raftify.addrs": ",".join(url.addrs)})

    @classmethod
    def connect(
        cls,
        *addrs: str,
        tls: TlsConfig | None = None,
        token: Credential | None = None,
        token_file: FilePath | None = None,
        secret: Credential | None = None,
        secret_file: FilePath | None = None,
        insecure: bool | None = None,
        session: bool = False,
    ) -> RaftServiceClient:
        """Creates a client from the addresses of one or more members, for use with `async with`."""
        credentials = Credentials.of(tls, token, token_file, secret, secret_file, insecure)
        return cls(*addrs, session=session, **credentials.arguments())

    # ---- shutdown ----------------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Closes the client and its connections. Pending calls raise `Closed`. Closing is idempotent."""
        await self._caller.close()

    async def __aenter__(self) -> RaftServiceClient:
        self._caller.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    # ---- calls -------------------------------------------------------------------------------------------------------

    async def call[S, **P, R](self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls a command or query of the cluster's `Replicated` class, and returns its result.

        Commands always use a session, so they are applied at most once even if they are retried. The arguments and
        errors are the same as for `Raft.call`.
        """
        return await self._caller.call(method, args, kwargs)

    def within(self, timeout: Duration | None) -> Within[Any]:
        """Sets the deadline for a call, in seconds or None for no limit: `await client.within(2.0).call(…)`."""
        return Within(self._caller.call, timeout, None)

    def at(self, *path: object) -> ClientAt:
        """Selects a part of the cluster's `Replicated` class, like `Raft.at`.

        Example:
            ```python
            await client.at("queues", "mail").call(Queue.put, "a letter")
            ```
        """
        return ClientAt(self._caller.call, self._caller.watch, Path(path))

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
        if inside_store():
            refuse_inside_store("propose()")
        if (outbox := self._caller.outbox(in_session=False)) is None:
            outbox, timeout = await self._caller.open_outbox(in_session=False, timeout=timeout)
        future = outbox.put(command, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))
        try:
            return await future
        except asyncio.CancelledError:
            outbox.give_up(future)
            raise
        finally:
            del future  # it holds the error, whose traceback holds this frame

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

        The commands are sent in order, and a session resends them in order if its connection is reset. Otherwise one
        that is retried may be applied after later ones, such as after a leader change. A client has at most 4,096
        calls in flight, and 1,024 in its session. An overloaded cluster admits or rejects a batch whole, but one
        that exceeds that limit can time out partway. The error's `committed` is then None.
        """
        refuse_inside_store("propose_many()")
        outbox, timeout = await self._caller.open_outbox(in_session=False, timeout=timeout)
        taken = [command_bytes(data) for data in commands]
        timeout_ms = milliseconds(timeout)
        if not taken:
            return []

        batch = outbox.put_all(taken, timeout_ms)
        try:
            return await outcomes_of(batch, return_exceptions)
        except asyncio.CancelledError:
            outbox.give_up(batch)
            raise
        finally:
            del batch  # it holds the error, whose traceback holds this frame

    async def query(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Passes `data` to the store's `query` method on one of the nodes, and returns the result.

        The read is linearizable: it reflects every write acknowledged before this call. It is a stale read if the
        client's URL has `level=stale`.
        """
        return (await self._caller.ask(command_bytes(data), None, timeout)).data

    @overload
    def watch[S, **P, R](self, what: Query[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Watch[R]: ...
    @overload
    def watch(self, what: Buffer, /) -> Watch[bytes]: ...
    def watch(self, what: Any, /, *args: Any, **kwargs: Any) -> Watch[Any]:
        """Watches a query, like `Raft.watch`: `async for total in client.watch(Accounts.total):`.

        The client fails over to another node automatically.
        """
        return self._caller.watch(question_of(what, args, kwargs, self._caller.versions))

    @property
    def members(self) -> MemberChanges:
        """Changes the cluster's membership, like `Raft.members`: `await client.members.add(id, addr)`."""
        return MemberChanges(self._change_members)

    async def _change_members(self, changes: list[Change], timeout: Timeout) -> None:
        await self._caller.request("members", NativeClient.change_members, timeout, changes)

    async def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Transfers leadership to `node_id`, or by default to the up-to-date voter with the highest priority.

        Returns when the transfer is complete.

        Raises:
            MembershipError: Leadership cannot be transferred.
        """
        to = None if node_id is None else checked_node_id(node_id)
        await self._caller.request("transfer_leader()", NativeClient.transfer_leader, timeout, to)

    async def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Takes a snapshot on the node that replies, and returns its details.

        The result's `path` is a file on that node's machine. The default deadline is 600 seconds.
        """
        limit = _SNAPSHOT_TIMEOUT_S if timeout is DEFAULT else timeout
        return SnapshotInfo.from_json(await self._caller.request("snapshot()", NativeClient.snapshot, limit))

    async def backup(self, path: str | os.PathLike[str], *, timeout: Duration | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns its details.

        The backup comes from the first member that replies, and contains every write acknowledged before this call.
        A node that the majority has outvoted provides one only if its address is the client's only one.

        Args:
            path: The file to create. Its name ends in `.part` until it is complete and verified.
            timeout: The deadline in seconds. By default, the call continues as long as data arrives.

        Raises:
            WrongDirectory: `path` already exists.
            DiskFull: There is no space for the file.
            StorageError: The file cannot be written for another reason.
        """
        file = expand_path("path", path)
        return SnapshotInfo.from_json(await self._caller.request("backup()", NativeClient.backup, timeout, file))

    async def reserve_id(self, raft_addr: str = "", *, timeout: Timeout = DEFAULT) -> ClusterJoinTicket:
        """Reserves an id for a new node at `raft_addr`, and returns its join ticket. See `Raft.request_id`."""
        addr = checked_address(raft_addr, "raft_addr") if raft_addr else ""
        return ClusterJoinTicket.from_json(
            await self._caller.request("reserve_id()", NativeClient.reserve_id, timeout, addr)
        )

    async def status(self, *, timeout: Timeout = DEFAULT) -> Status:
        """Returns the status of the first node that replies.

        Only the addresses that you gave the client are asked, unless another call has moved it to a different member.
        So to monitor a single node, use a client that makes no other calls. A node that has not joined a cluster
        replies only if no member does. Its role is `Role.WAITING`, and its status does not describe the cluster.
        """
        return await self._caller.status(timeout)

    async def set_state_quota(self, quota: int | None, *, timeout: Timeout = DEFAULT) -> None:
        """Sets the cluster's state quota in bytes, like `Raft.set_state_quota`."""
        size = quota_bytes(quota)
        await self._caller.request("set_state_quota()", NativeClient.set_state_quota, timeout, size)

    async def verify(
        self, *, on_progress: Callable[[CheckProgress], object] | None = None, timeout: Duration | None = None
    ) -> Verification:
        """Compares the whole state of all available members now, like `Raft.verify`."""
        return await integrity.verify(
            lambda limit: self._caller.request("verify()", NativeClient.verify, limit),
            self._caller.cluster_status,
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
            lambda limit: self._caller.request("repair()", NativeClient.repair, limit, node_id),
            self._caller.cluster_status,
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
        """Removes deleted data from every member's files, like `Raft.erase`."""
        options = (
            checked("delete_saved_states", "flag", delete_saved_states),
            checked("skip_archiver", "flag", skip_archiver),
        )
        return await erasure.erase(
            self._caller,
            lambda limit: self._caller.request("erase()", NativeClient.erase, limit, *options),
            self._caller.cluster_status,
            on_progress,
            timeout,
        )

    async def acknowledge_replaced_states(self, *, timeout: Timeout = DEFAULT) -> tuple[ReplacedState, ...]:
        """Acknowledges the replaced states of the node that replies, like `Raft.acknowledge_replaced_states`.

        To choose the node, create the client with only that node's address.
        """
        reply = await self._caller.request(
            "acknowledge_replaced_states()", NativeClient.acknowledge_replaced_states, timeout
        )
        return tuple(map(ReplacedState.from_json, json.loads(reply)))

    async def set_version(self, version: int, *, force: bool = False, timeout: Timeout = DEFAULT) -> None:
        """Activates the next version of the cluster's store, like `Raft.set_version`."""
        refuse_inside_store("set_version()")
        number = checked("version", "count", version)
        timeout = await check_activation(
            self._caller, number, timeout, max(self._caller.default_timeout, _CHANGE_TIMEOUT_S), force=force
        )
        request = NativeClient.force_machine_version if force else NativeClient.set_machine_version
        with advice_for_failed_upgrade(number):
            await self._caller.request("set_version()", request, timeout, number)

    # ---- names of raftify-py -----------------------------------------------------------------------------------------

    @classmethod
    async def build(
        cls,
        addr: str,
        *,
        tls: TlsConfig | None = None,
        token: Credential | None = None,
        token_file: FilePath | None = None,
        secret: Credential | None = None,
        secret_file: FilePath | None = None,
        insecure: bool | None = None,
        session: bool = False,
    ) -> RaftServiceClient:
        """Creates a client from the address of one member. Call `close()` when you are done with it."""
        credentials = Credentials.of(tls, token, token_file, secret, secret_file, insecure)
        client = cls(addr, session=session, **credentials.arguments())
        return await client.__aenter__()

    @also(conf_change="change")
    async def change_config(
        self, change: ConfChangeV2 | ConfChangeRequest | None = None, *, timeout: Timeout = DEFAULT
    ) -> None:
        """Changes the cluster's membership from a raftify-py message. New code should use `members`.

        The call first fetches the current members, and `timeout` covers both steps.
        """
        request = self._take("change_config", "prepare_change_config", change)
        begun = time.monotonic()
        status = await self._caller.member_status(timeout)
        changes = changes_of(request, set(status.voters), set(status.learners))
        await self._change_members(changes, timeout if timeout is DEFAULT else remaining(seconds(timeout, None), begun))

    async def debug_node(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the status of the first node that answers, as JSON text."""
        data: bytes = await self._caller.request("debug_node()", NativeClient.status, timeout)
        return data.decode()

    async def get_peers(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the addresses of all members, the term and the leader, as JSON text.

        Raises:
            NoLeader: Only nodes that have not joined a cluster replied.
        """
        status = await self._caller.joined_status(timeout)
        peers = {node_id: peer.addr for node_id, peer in status.peers.items()}
        peers.setdefault(status.node_id, status.addr)
        facts: Mapping[str, Any] = {
            "term": status.term,
            "leader_id": status.leader_id,
            "leader_addr": peers.get(status.leader_id or 0),
            "peers": dict(sorted(peers.items())),
        }
        return json.dumps(facts)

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
        encoded = encode_message(self._take("send_message", "prepare_message", message))
        await self._caller.request("send_message()", NativeClient.send_message, timeout, encoded)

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

    def __getstate__(self) -> dict[str, Any]:
        """Pickles only the settings, under the names that every release has used."""
        caller = self._caller
        return {
            "_addrs": caller.addrs,
            "_tls": caller.credentials.tls,
            "_credentials": replace(caller.credentials, tls=None).arguments(),
            "_prefix": caller.prefix,
            "_timeout": caller.default_timeout,
            "_session": caller.session,
            "_is_stale": caller.is_stale,
        }

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Restores the settings. An older release's pickle lacks the newer ones."""
        credentials = Credentials(state.get("_tls"), **state.get("_credentials", {}))
        url = ClusterUrl(tuple(state["_addrs"]), credentials, state.get("_prefix", ""), state.get("_timeout"))
        self._set_up(replace(url, is_stale=state.get("_is_stale", False)), state.get("_session", False))

    def __repr__(self) -> str:
        return f"<RaftServiceClient of {', '.join(self._caller.addrs)}{', closed' if self._caller.is_closed else ''}>"


def client_for(caller: Caller, addr: str, *others: str) -> RaftServiceClient:
    """Returns a new client for a caller's cluster. If `addr` is the caller's own node, the client connects to where
    it listens, because a node behind NAT may not reach its public address.
    """
    client = RaftServiceClient(addr, *others, **caller.credentials.arguments())
    client._caller.connect_to = caller.local_addr(addr)
    return client
