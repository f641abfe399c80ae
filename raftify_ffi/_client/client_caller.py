"""`ClientCaller`: the `Caller` of a `RaftServiceClient`. It owns the client's connection."""

import asyncio
import weakref
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from .._bridge.proposals import Outbox
from .._calls.call_marks import LATEST
from .._errors import Closed, ConnectionFailed, Forked, InvalidArgument, RaftTimeout, Refused
from .._ffi.client import ClientRequest, NativeClient
from .._ffi.event_queue import Answer
from .._ffi.timeouts import DEFAULT, Timeout, milliseconds, span
from .._model.credentials import Credentials
from .._model.reentrancy import inside_store, refuse_inside_store
from .._model.status import Status
from .._model.url import ClusterUrl
from .connection import Connection
from .other_members import OtherMembers, needs_other_release
from .remote_caller import RemoteCaller
from .repeat import Repeat, Schedule

#: The library's default deadline for a client's calls, in seconds.
_DEFAULT_TIMEOUT_S: Final = 5.0


class ClientCaller(RemoteCaller):
    """Calls a cluster through the engine's client. It connects on demand, and disconnects when it is dropped."""

    #: Whether its requests count as calls (`call_marks.py`).
    marks_calls = True
    #: The address to dial in place of the first one.
    connect_to: str | None = None

    def __init__(self, url: ClusterUrl, session: bool) -> None:
        super().__init__(url.credentials.pinned())
        self.addrs = url.addrs
        self.prefix = url.prefix
        self.is_stale = url.is_stale
        #: Whether plain proposals use the session too.
        self.session = session
        self._timeout = url.timeout or _DEFAULT_TIMEOUT_S
        self._connection: Connection | None = None
        self._close_was_called = False
        self._others = OtherMembers(partial(_caller_at, self.credentials, self.is_stale))

    @property
    def default_timeout(self) -> float:
        return self._timeout

    @property
    def is_closed(self) -> bool:
        return self._close_was_called or (self._connection is not None and self._connection.closed)

    def open(self) -> Connection:
        """Returns the connection. The first call creates it on the running event loop."""
        if self.is_closed:
            raise Closed("the client is closed")
        if self._connection is None:
            settings: dict[str, Any] = {"session": self.session, "request_timeout": self._timeout}
            settings |= self.credentials.settings()
            if self.leader_timeout is not None:
                settings["leader_timeout"] = self.leader_timeout
            if self.connect_to is not None:
                settings["connect_to"] = self.connect_to
            self._connection = Connection(self.addrs, settings)
            weakref.finalize(self, self._connection.free).atexit = False
        return self._connection

    async def close(self) -> None:
        self._close_was_called = True
        connection = self._connection
        if connection is None or connection.bridge.home_is_gone():
            return
        connection.bridge.check()
        await connection.close()
        await self._others.close()

    async def _checked_connection(self) -> Connection:
        """Returns the connection for a call, or raises if the call is not possible."""
        if self._connection is not None:
            self._connection.bridge.check()
        try:
            return self.open()
        except Closed:
            await asyncio.sleep(0)  # let other tasks run before raising
            raise

    def outbox(self, in_session: bool) -> Outbox | None:
        connection = self._connection
        if connection is None or self._close_was_called or self.is_stale:
            return None
        return (connection.session_outboxes if in_session else connection.outboxes).here()

    async def open_outbox(self, in_session: bool, timeout: Timeout) -> tuple[Outbox, Timeout]:
        if self.is_stale:
            raise InvalidArgument(
                "this connection makes stale reads, so it is read-only; to write, connect without level=stale or --stale",
                committed=False,
            )
        return (await self._checked_connection()).outbox(self._timeout, in_session=in_session), timeout

    async def request[**P](
        self, what: str, method: ClientRequest[P], timeout: Timeout, *args: P.args, **kwargs: P.kwargs
    ) -> Any:
        """Submits a request with a method of `NativeClient`, and returns its reply. `what` names the call in errors."""
        timeout_ms = milliseconds(timeout)
        refuse_inside_store(what)

        connection = self._connection
        if connection is None or connection.closed or self._close_was_called:
            connection = await self._checked_connection()
        native = connection.native
        assert native is not None

        def submit(token: int) -> None:
            method(native, token, timeout_ms, *args, **kwargs)

        try:
            return await connection.bridge.request(submit, span(timeout_ms, self._timeout), native.withdraw)
        finally:
            if self.marks_calls:
                LATEST.ended()

    def repeat(self, command: bytes, schedule: Schedule) -> Repeat:
        native = self.open().native
        assert native is not None
        return native.repeat(command, schedule.delay, schedule.interval, schedule.duration)

    def ask(self, query: bytes, known: Answer | None, timeout: Timeout) -> Awaitable[Answer]:
        if known is None:
            return self._ask_once(query, timeout, self.is_stale)
        return self.request("query()", NativeClient.query, timeout, query, known)

    async def _ask_others(
        self, refusal: Refused, query: bytes, known: Answer | None, limit: float | None
    ) -> Answer | None:
        return await self._others.ask(self, query, known, limit) if needs_other_release(refusal) else None

    async def ask_stale(self, query: bytes, timeout: Timeout) -> bytes:
        return (await self._ask_once(query, timeout, True)).data

    async def _ask_once(self, query: bytes, timeout: Timeout, is_stale: bool) -> Answer:
        """Sends a query together with the others of this iteration of the event loop."""
        timeout_ms = milliseconds(timeout)
        if inside_store():
            refuse_inside_store("query()")

        outbox, connection = None, self._connection
        if connection is not None and not self._close_was_called:
            outbox = (connection.stale_query_outboxes if is_stale else connection.query_outboxes).here()
        if outbox is None:
            outbox = (await self._checked_connection()).query_outbox(self._timeout, is_stale=is_stale)
        future = outbox.put(query, timeout_ms)

        try:
            return await future
        except asyncio.CancelledError:
            outbox.give_up(future)
            raise
        finally:
            del future  # it holds the error, whose traceback holds this frame
            if self.marks_calls:
                LATEST.ended()

    def known_addrs(self) -> tuple[str, ...]:
        if self._connection is not None and self._connection.native is not None:
            with suppress(Closed, Forked):
                return self._connection.native.known_addrs()
        return self.addrs

    async def cluster_status(self, timeout: Timeout = DEFAULT) -> Status:
        return Status.from_json(await self.request("status()", NativeClient.member_status, timeout))

    async def status(self, timeout: Timeout = DEFAULT) -> Status:
        try:
            return Status.from_json(await self.request("status()", NativeClient.status, timeout))
        except (RaftTimeout, ConnectionFailed) as error:
            if type(error) in (RaftTimeout, ConnectionFailed):  # not subclasses, such as for a bad certificate
                error.args = (
                    f"{error}; for a status request, the client only contacts the addresses that it was created with "
                    f"({', '.join(self.addrs)}), so add more addresses if any member will do",
                )
            raise


def _caller_at(credentials: Credentials, is_stale: bool, addr: str) -> ClientCaller:
    return ClientCaller(ClusterUrl((addr,), credentials, is_stale=is_stale), False)
