"""`Caller`: the interface to a cluster for everything above the log, such as typed calls, the kit and SQL.

A node implements it in `_node/node_caller.py` and its subclasses, and a client in `_client/client_caller.py`.
Each provides a transport, and a way to find the class name and version under which a command is sent. The rest
is shared.
"""

import asyncio
import contextlib
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, Protocol

import msgspec

from .._bridge.proposals import Outbox
from .._classes.definition.methods import Method, Query
from .._classes.versions.copied_refusals import newest_refusal_class
from .._errors import ConnectionFailed, InvalidArgument, NoLeader, QuotaExceeded, RaftTimeout, Refused, plain_copy
from .._ffi.event_queue import Answer
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, remaining, seconds
from .._model.call_format import headroom_prefix
from .._model.credentials import Credentials
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.status import Role, Status, not_joined
from .._model.watch import Question, Watch, answer_to
from .._model.wrong_cluster import check_cluster_kind, unreadable_result
from .batcher import AbandonedBatches
from .call_marks import LATEST
from .calls import Path, owner_of
from .routes import Route, Routes
from .zone_support import ZoneSupport

#: How often to ask a node whether it has joined its cluster, in seconds.
_JOIN_POLL_S: Final = 0.1


class Caller(ABC):
    """Sends commands and queries to one cluster. Its methods may be called on any event loop."""

    #: The namespace of the kit's names, or "" for none.
    prefix = ""
    #: Whether plain proposals use the session too.
    session = False
    #: Whether every query is a stale read. Commands are then rejected, because they could be based on old data.
    is_stale = False
    #: For how many seconds a client's calls wait for a cluster without a leader, if their deadlines are later.
    leader_timeout: float | None = None
    #: The addresses that a client was created with.
    addrs: tuple[str, ...] = ()
    #: For how many seconds the cluster is assumed to stay in an older library format.
    _format_recheck_s = 0.0

    def __init__(self, routes: Routes, credentials: Credentials) -> None:
        self._routes = routes
        #: The credentials for further connections to the cluster.
        self.credentials = credentials
        self.abandoned = AbandonedBatches()
        self._zones = ZoneSupport(self._format_recheck_s)

    def local_addr(self, addr: str) -> str | None:
        """If `addr` is this caller's own node, and it listens elsewhere, returns where this process reaches it."""
        return None

    def known_addrs(self) -> tuple[str, ...]:
        """Returns every address that a client may use: `addrs`, and those of the members that it has discovered."""
        return self.addrs

    # ---- the transport -----------------------------------------------------------------------------------------------

    @property
    @abstractmethod
    def default_timeout(self) -> float:
        """The default deadline of a call, in seconds."""

    @abstractmethod
    def outbox(self, in_session: bool) -> Outbox | None:
        """Returns the running event loop's outbox if it is ready. With `in_session`, it is the one for the session."""

    @abstractmethod
    async def open_outbox(self, in_session: bool, timeout: Timeout) -> tuple[Outbox, Timeout]:
        """Prepares that outbox, and returns it with the remaining timeout. Raises if no command can be sent."""

    @abstractmethod
    def ask(self, query: bytes, known: Answer | None, timeout: Timeout) -> Awaitable[Answer]:
        """Runs a query, which is linearizable unless `is_stale` is set. With `known`, it waits for another answer."""

    @abstractmethod
    async def status(self, timeout: Timeout = DEFAULT) -> Status:
        """Returns the status of one node, which includes the leader and the active library format."""

    async def cluster_status(self, timeout: Timeout = DEFAULT) -> Status:
        """Like `status`, but a client also asks the members that it has discovered. Use it for questions about the
        cluster, because the nodes that a client was created with may have been replaced.
        """
        return await self.status(timeout)

    async def member_status(self, timeout: Timeout = DEFAULT) -> Status:
        """Like `cluster_status`, but waits for a member, because a node that has not joined only knows the peers that it
        was started with. Raises `NoLeader` if only such nodes answer in time.
        """
        return await self._poll_until_joined(self.cluster_status, timeout)

    async def joined_status(self, timeout: Timeout = DEFAULT) -> Status:
        """Like `member_status`, but asks only the nodes that `status` asks."""
        return await self._poll_until_joined(self.status, timeout)

    async def _poll_until_joined(self, ask: Callable[[Timeout], Awaitable[Status]], timeout: Timeout) -> Status:
        begun = time.monotonic()
        status = await ask(timeout)
        while status.role is Role.WAITING:
            await asyncio.sleep(_JOIN_POLL_S)
            if (left := self._left(timeout, begun)) == 0:
                raise NoLeader(not_joined(status.node_id, status.addr), committed=False)
            with contextlib.suppress(RaftTimeout, ConnectionFailed):
                status = await ask(left)
        return status

    # ---- commands and queries as bytes -------------------------------------------------------------------------------

    def limit(self, timeout: Timeout) -> float | None:
        """Returns the deadline of a call in seconds, or None for no limit."""
        return seconds(timeout, self.default_timeout)

    async def propose(
        self,
        data: bytes,
        timeout: Timeout,
        in_session: bool = True,
        *,
        after_abandoned: bool = True,
        is_heartbeat: bool = False,
    ) -> bytes:
        """Replicates a command, and returns its result.

        With `in_session`, the engine retries the command until its outcome is known, and it is applied at most once. It
        then also waits for the abandoned batches, unless `after_abandoned` is False. A heartbeat does not count as a
        call (`call_marks.py`).
        """
        if inside_store():
            refuse_inside_store("call()" if in_session else "propose()")
        if self.abandoned and in_session and after_abandoned:
            timeout = await self.abandoned.wait(self.limit(timeout))

        if (outbox := self.outbox(in_session)) is None:
            outbox, timeout = await self.open_outbox(in_session, timeout)
        future = outbox.put(data, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))

        try:
            return await future
        except asyncio.CancelledError:
            outbox.give_up(future)
            raise
        except Refused as refusal:
            check_cluster_kind(data, refusal)
            raise
        finally:
            del future  # it holds the error, whose traceback holds this frame
            if not is_heartbeat:
                LATEST.ended()

    async def ask_stale(self, query: bytes, timeout: Timeout) -> bytes:
        """Runs a query whose result may be out of date. Nodes and clients override this, so that it needs no leader."""
        return (await self.ask(query, None, timeout)).data

    async def answer[T](self, question: Question[T], timeout: Timeout) -> T:
        """Runs a query, and returns its decoded result."""
        return question.read((await answer_to(self.ask, question, None, self.limit(timeout))).data)

    def watch[T](self, question: Question[T]) -> Watch[T]:
        return Watch(self.ask, question, self.default_timeout)

    # ---- typed calls -------------------------------------------------------------------------------------------------

    def call[T](
        self,
        method: Method[Any, Any, T],
        arguments: tuple[Any, ...],
        named: dict[str, Any],
        timeout: Timeout = DEFAULT,
        path: Path | None = None,
        in_session: bool = True,
        headroom: int = 0,
    ) -> Coroutine[Any, Any, T]:
        """Calls a command or query of the cluster's `Replicated` class, or of the part that `path` selects."""
        if isinstance(method, Query):
            return self._query(method, arguments, named, timeout, path)
        return self._command(method, arguments, named, timeout, path, in_session, headroom)

    async def _command[T](
        self,
        method: Method[Any, Any, T],
        arguments: tuple[Any, ...],
        named: dict[str, Any],
        timeout: Timeout,
        path: Path | None,
        in_session: bool,
        headroom: int,
    ) -> T:
        """Calls a command.

        A command takes the route of its previous call. It is retried only after a refusal that proves that it did
        not run. If a quota rejects it, it is retried with permission to use `headroom` percent of the headroom.
        The first attempt omits that, because library formats before 3 reject it.
        """
        try:
            route: Route | None = self._routes.get(method if path is None else (method, path.data))
        except TypeError:
            route = None  # unhashable, such as the result of calling the method by mistake
        if route is None:
            route, timeout = await self._first_route(method, path, timeout)

        begun = time.monotonic()
        left = timeout
        learned: set[str] = set()
        quota_error: QuotaExceeded | None = None
        while True:
            try:
                data = route.prefix + route.write(arguments, named) + route.suffix
            except InvalidArgument as error:
                route = self._route_after_invalid_arguments(route, error, learned)
                continue
            if self._zones.concerns(data):
                data = await self._zones.adapt(data, self._library_format, self._left(timeout, begun))
                left = self._left(timeout, begun)
            if quota_error is not None:
                data = headroom_prefix(headroom) + data

            try:
                reply = await self.propose(data, left, in_session, is_heartbeat=method.is_heartbeat)
                return route.result(reply)  # type: ignore[no-any-return]
            except msgspec.DecodeError as error:
                raise unreadable_result(error) from None
            except QuotaExceeded as error:
                if not headroom or quota_error is not None:
                    raise
                quota_error = plain_copy(error)  # without the traceback, which holds this frame
            except Refused as refusal:
                if quota_error is not None and refusal.code == "raftify.wrong_call":
                    raise plain_copy(quota_error) from None
                route = await self._route_after_refusal(route, refusal, self._left(timeout, begun), learned)
                if route is None:
                    # The text of a deterministic class's refusal is its logged outcome, so only the caller can do this.
                    if (kind := newest_refusal_class(refusal, owner_of(method))) is not None:
                        raise refusal._as_class(kind) from None
                    raise
            left = self._left(timeout, begun)

    def _left(self, timeout: Timeout, begun: float) -> float | None:
        return remaining(self.limit(timeout), begun)

    @abstractmethod
    async def _query[T](
        self,
        method: Query[Any, Any, T],
        arguments: tuple[Any, ...],
        named: dict[str, Any],
        timeout: Timeout,
        path: Path | None,
    ) -> T:
        """Calls a query."""

    async def _library_format(self, limit: float | None) -> int:
        """Returns the library format of the cluster's class, or 0 if it has none."""
        return 0

    @abstractmethod
    async def _first_route(
        self, method: Method[Any, Any, Any], path: Path | None, timeout: Timeout
    ) -> tuple[Route, Timeout]:
        """Chooses and keeps a command's route. Returns it with the remaining timeout."""

    @abstractmethod
    def _route_after_invalid_arguments(self, route: Route, error: InvalidArgument, learned: set[str]) -> Route:
        """Returns a route that may accept the arguments, or raises the error for the application."""

    @abstractmethod
    async def _route_after_refusal(
        self, route: Route, refusal: Refused, limit: float | None, learned: set[str]
    ) -> Route | None:
        """Returns the route for another attempt, or None if the refusal is final. `learned` records what the cluster
        has reported during this call."""

    def _keep(self, route: Route) -> Route:
        """Makes this the route of later calls."""
        self._routes.keep(
            route.method if route.path is None else (route.method, route.suffix), route, len(route.suffix)
        )
        return route


class Cluster(Protocol):
    """A node or an async client."""

    @property
    def _caller(self) -> Caller: ...


def caller_of(cluster: Cluster | Caller) -> Caller:
    """Returns the `Caller` of a node or client. It is not a public attribute, because applications must not use it."""
    return cluster if isinstance(cluster, Caller) else cluster._caller
