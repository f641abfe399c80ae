"""`connect_blocking`: a synchronous client, for code without an event loop.

It runs a `RaftServiceClient` on an event loop in a background thread. Each process has its own thread, so a forked
child starts with a new connection and a new session.
"""

import os
from collections.abc import Awaitable, Callable, Iterable
from copy import copy
from functools import partial
from types import TracebackType
from typing import Any, Literal, Protocol, overload

from .._calls.caller import caller_of
from .._calls.calls import Path
from .._calls.query_calls import question_of
from .._classes.definition.methods import Method, Query
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, milliseconds
from .._model.credentials import Credential, Credentials, FilePath
from .._model.digests import CheckProgress, RepairStatus, ReplacedState, Verification
from .._model.erasure import ErasureResult, ErasureStatus
from .._model.members import MemberChanges
from .._model.native_config import checked
from .._model.status import SnapshotInfo, Status
from .._model.store import Buffer
from .._model.ticket import ClusterJoinTicket
from .._model.tls import TlsConfig
from .._raftify_py.messages import ConfChangeRequest, ConfChangeV2
from .blocking_watch import BlockingWatch
from .client import RaftServiceClient
from .client_threads import ClientThreads
from .endpoint import Endpoint


class Run(Protocol):
    """Runs one client call, and returns its result or raises its error. `what` names the call in messages."""

    def __call__[T](self, what: str, work: Callable[[Endpoint], Awaitable[T]]) -> T: ...


class BlockingClient:
    """A synchronous client. Create one with `connect_blocking`.

    It has the same deadlines and errors as `RaftServiceClient`. It is thread-safe. Ctrl-C
    interrupts a call, which is then not retried.

    A forked child can keep using the same object, and gets its own connection and session.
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
        allow_in_event_loop: bool = False,
    ) -> None:
        checked("allow_in_event_loop", "flag", allow_in_event_loop)
        credentials = Credentials.of(tls, token, token_file, secret, secret_file, insecure)
        template = RaftServiceClient(*addrs, session=session, **credentials.arguments())
        self._threads = ClientThreads(partial(copy, template), allow_in_event_loop)
        self._run = self._threads.run
        self._remake = partial(
            BlockingClient, *addrs, session=session, allow_in_event_loop=allow_in_event_loop, **credentials.arguments()
        )
        self._shown = repr(template)

    def _run_on_client[T](self, what: str, work: Callable[[RaftServiceClient], Awaitable[T]]) -> T:
        """Like `_run`, for a call that `Raft` lacks. `BlockingRaft` overrides this."""

        def with_client(endpoint: Endpoint) -> Awaitable[T]:
            assert isinstance(endpoint, RaftServiceClient)
            return work(endpoint)

        return self._run(what, with_client)

    # ---- shutdown ------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Closes the client and its connections. Other threads' pending calls raise `Closed`. Closing is idempotent."""
        self._threads.close()

    def __enter__(self) -> BlockingClient:
        self._run_on_client("connect_blocking()", lambda client: client.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # ---- calls -------------------------------------------------------------------------------------------------------------------------

    def call[S, **P, R](self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls a command or query of the cluster's `Replicated` class, and returns its result.

        Commands always use a session, so they are applied at most once even if they are retried. The arguments and
        errors are the same as for `Raft.call`.
        """
        return self._run("call()", lambda client: client.call(method, *args, **kwargs))

    def within(self, timeout: Duration | None) -> BlockingWithin:
        """Sets the deadline for a call, in seconds or None for no limit: `client.within(2.0).call(…)`."""
        milliseconds(timeout)
        return BlockingWithin(self._run, timeout, None)

    def at(self, *path: object) -> BlockingAt:
        """Selects a part of the cluster's `Replicated` class:
        `client.at("queues", "mail").call(Queue.put, "a letter")`.
        """
        return BlockingAt(self._run, Path(path))

    def propose(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command, and returns the result of `apply` on the leader."""
        return self._run("propose()", lambda client: client.propose(data, timeout=timeout))

    @overload
    def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: Literal[False] = False
    ) -> list[bytes]: ...
    @overload
    def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: bool
    ) -> list[bytes | BaseException]: ...
    def propose_many(
        self, commands: Iterable[Buffer], *, timeout: Timeout = DEFAULT, return_exceptions: bool = False
    ) -> list[Any]:
        """Replicates several commands, and returns their results in the same order, like `Raft.propose_many`."""
        taken = list(commands)  # run the caller's iterator on the caller's thread

        def work(client: Endpoint) -> Awaitable[list[Any]]:
            return client.propose_many(taken, timeout=timeout, return_exceptions=return_exceptions)

        return self._run("propose_many()", work)

    @overload
    def watch[S, **P, R](self, what: Query[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> BlockingWatch[R]: ...
    @overload
    def watch(self, what: Buffer, /) -> BlockingWatch[bytes]: ...
    def watch(self, what: Any, /, *args: Any, **kwargs: Any) -> BlockingWatch[Any]:
        """Returns an iterator that yields a query's current result, and a new one whenever it changes.

        Example:
            ```python
            for total in client.watch(Accounts.total):
                print(total)
            ```
        """
        self._threads.make().watch(what, *args, **kwargs)  # validates the arguments
        return BlockingWatch(self._run, lambda client: client.watch(what, *args, **kwargs))

    def verify(
        self, *, on_progress: Callable[[CheckProgress], object] | None = None, timeout: Duration | None = None
    ) -> Verification:
        """Compares the members' states now, like `Raft.verify`. `on_progress` runs on the client's thread."""
        return self._run("verify()", lambda client: client.verify(on_progress=on_progress, timeout=timeout))

    def repair(
        self,
        source: int,
        *,
        on_progress: Callable[[RepairStatus], object] | None = None,
        timeout: Duration | None = None,
    ) -> RepairStatus:
        """Replaces the other members' states with that of `source`, like `Raft.repair`."""
        return self._run("repair()", lambda client: client.repair(source, on_progress=on_progress, timeout=timeout))

    def erase(
        self,
        *,
        delete_saved_states: bool = False,
        skip_archiver: bool = False,
        on_progress: Callable[[ErasureStatus], object] | None = None,
        timeout: Duration | None = None,
    ) -> ErasureResult:
        """Removes deleted data from every member's files, like `Raft.erase`."""
        return self._run(
            "erase()",
            lambda client: client.erase(
                delete_saved_states=delete_saved_states,
                skip_archiver=skip_archiver,
                on_progress=on_progress,
                timeout=timeout,
            ),
        )

    @property
    def members(self) -> BlockingMembers:
        """Changes the cluster's membership: `client.members.add(id, addr)`. Each call makes one change immediately."""
        return BlockingMembers(self._run)

    def change_config(self, change: ConfChangeV2 | ConfChangeRequest, *, timeout: Timeout = DEFAULT) -> None:
        """Changes the cluster's membership. Unlike `members`, it can make several changes in one step."""
        self._run_on_client("change_config()", lambda client: client.change_config(change, timeout=timeout))

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles only the constructor's arguments, so that another process gets a new client."""
        return self._remake, ()

    def __repr__(self) -> str:
        shown = self._shown.replace("RaftServiceClient", "BlockingClient", 1)
        return f"{shown[:-1]}, closed>" if self._threads.is_closed else shown

    # ---- generated from `RaftServiceClient` by tools/generate_blocking.py; do not edit -------------------------------

    def query(self, data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes:
        """Passes `data` to the store's `query` method on one of the nodes, and returns the result.

        See `RaftServiceClient.query` for details.
        """
        return self._run("query()", lambda client: client.query(data, timeout=timeout))

    def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Transfers leadership to `node_id`, or by default to the up-to-date voter with the highest priority.

        See `RaftServiceClient.transfer_leader` for details.
        """
        self._run("transfer_leader()", lambda client: client.transfer_leader(node_id, timeout=timeout))

    def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Takes a snapshot on the node that replies, and returns its details.

        See `RaftServiceClient.snapshot` for details.
        """
        return self._run("snapshot()", lambda client: client.snapshot(timeout=timeout))

    def backup(self, path: str | os.PathLike[str], *, timeout: Duration | None = None) -> SnapshotInfo:
        """Writes a backup of the cluster to a new file, and returns its details.

        See `RaftServiceClient.backup` for details.
        """
        return self._run("backup()", lambda client: client.backup(path, timeout=timeout))

    def reserve_id(self, raft_addr: str = "", *, timeout: Timeout = DEFAULT) -> ClusterJoinTicket:
        """Reserves an id for a new node at `raft_addr`, and returns its join ticket. See `Raft.request_id`."""
        return self._run_on_client("reserve_id()", lambda client: client.reserve_id(raft_addr, timeout=timeout))

    def status(self, *, timeout: Timeout = DEFAULT) -> Status:
        """Returns the status of the first node that replies.

        See `RaftServiceClient.status` for details.
        """
        return self._run_on_client("status()", lambda client: client.status(timeout=timeout))

    def set_state_quota(self, quota: int | None, *, timeout: Timeout = DEFAULT) -> None:
        """Sets the cluster's state quota in bytes, like `Raft.set_state_quota`."""
        self._run("set_state_quota()", lambda client: client.set_state_quota(quota, timeout=timeout))

    def acknowledge_replaced_states(self, *, timeout: Timeout = DEFAULT) -> tuple[ReplacedState, ...]:
        """Acknowledges the replaced states of the node that replies, like `Raft.acknowledge_replaced_states`.

        See `RaftServiceClient.acknowledge_replaced_states` for details.
        """
        return self._run(
            "acknowledge_replaced_states()", lambda client: client.acknowledge_replaced_states(timeout=timeout)
        )

    def set_version(self, version: int, *, force: bool = False, timeout: Timeout = DEFAULT) -> None:
        """Activates the next version of the cluster's store, like `Raft.set_version`."""
        self._run("set_version()", lambda client: client.set_version(version, force=force, timeout=timeout))

    def debug_node(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the status of the first node that answers, as JSON text."""
        return self._run_on_client("debug_node()", lambda client: client.debug_node(timeout=timeout))

    def get_peers(self, *, timeout: Timeout = DEFAULT) -> str:
        """Returns the addresses of all members, the term and the leader, as JSON text.

        See `RaftServiceClient.get_peers` for details.
        """
        return self._run_on_client("get_peers()", lambda client: client.get_peers(timeout=timeout))


class BlockingWithin:
    """Makes calls with a deadline: `client.within(2.0).call(…)`."""

    __slots__ = ("_path", "_run", "_session", "_timeout")

    def __init__(self, run: Run, timeout: Timeout, path: Path | None, session: bool = True) -> None:
        self._run = run
        self._timeout = timeout
        self._session = session
        self._path = path

    def call[S, **P, R](self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        timeout, path = self._timeout, self._path
        return self._run(
            "call()", lambda client: caller_of(client).call(method, args, kwargs, timeout, path, self._session)
        )


class BlockingAt:
    """A part of a cluster's state: `client.at("queues", "mail").call(Queue.put, …)`."""

    __slots__ = ("_path", "_run")

    def __init__(self, run: Run, path: Path) -> None:
        self._run = run
        self._path = path

    def call[**P, R](self, method: Method[Any, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls a command or query of the part, like `BlockingClient.call`."""
        return self._run("call()", lambda client: caller_of(client).call(method, args, kwargs, DEFAULT, self._path))

    def watch[**P, R](self, what: Query[Any, P, R], /, *args: P.args, **kwargs: P.kwargs) -> BlockingWatch[R]:
        """Watches a query of the part, like `BlockingClient.watch`."""
        question = question_of(what, args, kwargs, path=self._path)
        return BlockingWatch(self._run, lambda client: caller_of(client).watch(question))

    def within(self, timeout: Duration | None) -> BlockingWithin:
        """Sets the deadline for a call, like `BlockingClient.within`."""
        milliseconds(timeout)
        return BlockingWithin(self._run, timeout, self._path)


class BlockingMembers:
    """Changes a cluster's membership. Each call makes one change, and returns when it has been applied."""

    __slots__ = ("_run",)

    def __init__(self, run: Run) -> None:
        self._run = run

    def _change(self, change: Callable[[MemberChanges], MemberChanges]) -> None:
        self._run("members", lambda client: change(client.members))

    def add(self, node_id: int, addr: str, *, learner: bool = False, timeout: Timeout = DEFAULT) -> None:
        """Adds a voter, or with `learner=True` a learner, which receives the log but does not vote. The id must never
        have belonged to another member.
        """
        self._change(lambda members: members.add(node_id, addr, learner=learner, timeout=timeout))

    def promote(self, node_id: int, *, timeout: Timeout = DEFAULT) -> None:
        """Makes a learner a voter."""
        self._change(lambda members: members.promote(node_id, timeout=timeout))

    def demote(self, node_id: int, *, timeout: Timeout = DEFAULT) -> None:
        """Makes a voter a learner."""
        self._change(lambda members: members.demote(node_id, timeout=timeout))

    def remove(self, node_id: int, *, timeout: Timeout = DEFAULT) -> None:
        """Permanently removes a member. Its id cannot be reused."""
        self._change(lambda members: members.remove(node_id, timeout=timeout))

    def replace(self, old_id: int, node_id: int, addr: str, *, timeout: Timeout = DEFAULT) -> None:
        """Removes the member `old_id` and adds another one, in the same step."""
        self._change(lambda members: members.replace(old_id, node_id, addr, timeout=timeout))

    def update_address(self, node_id: int, addr: str, *, timeout: Timeout = DEFAULT) -> None:
        """Changes the address at which the others reach a member."""
        self._change(lambda members: members.update_address(node_id, addr, timeout=timeout))


def connect_blocking(
    *addrs: str,
    tls: TlsConfig | None = None,
    token: Credential | None = None,
    token_file: FilePath | None = None,
    secret: Credential | None = None,
    secret_file: FilePath | None = None,
    insecure: bool | None = None,
    session: bool = False,
    allow_in_event_loop: bool = False,
) -> BlockingClient:
    """Creates a synchronous client, for threads, web workers, scripts and notebooks.

    The client connects on demand, so you can create it at module level. It is closed at the end of a `with` block,
    by `close()`, or when the process exits. It takes the arguments of `RaftServiceClient`.

    Calls from a thread that runs an event loop are rejected, because they block that loop. `allow_in_event_loop=True`
    permits them, for frameworks that call synchronous code from async code.

    Example:
        ```python
        with connect_blocking("10.0.0.1:7001", "10.0.0.2:7001") as client:
            client.call(Accounts.withdraw, "ann", 10)
        ```
    """
    credentials = Credentials.of(tls, token, token_file, secret, secret_file, insecure)
    return BlockingClient(*addrs, session=session, allow_in_event_loop=allow_in_event_loop, **credentials.arguments())


def threads_of(client: BlockingClient) -> ClientThreads:
    """Returns the object that runs a client's calls, for the library's own blocking handles."""
    return client._threads
