"""The objects that `at` and `within` return, for nodes and async clients."""

from collections.abc import Awaitable, Callable
from typing import Any

from .._classes.definition.methods import Method, Query
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, milliseconds
from .._model.native_config import checked
from .._model.watch import Question, Watch
from .calls import Path
from .query_calls import question_of

#: The types of `Caller.call` and `Caller.watch`.
CallFunction = Callable[
    [Method[Any, Any, Any], tuple[Any, ...], dict[str, Any], Timeout, Path | None, bool], Awaitable[Any]
]
WatchFunction = Callable[[Question[Any]], Watch[Any]]


class Within[S]:
    """Makes calls with a deadline: `raft.within(2.0).call(…)`."""

    __slots__ = ("_call", "_options")

    def __init__(self, call: CallFunction, timeout: Timeout, path: Path | None, session: bool = True) -> None:
        milliseconds(timeout)  # reject an invalid timeout immediately
        self._call = call
        self._options = timeout, path, checked("session", "flag", session)

    async def call[**P, R](self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls a command or query like `Raft.call`, with this deadline."""
        return await self._call(method, args, kwargs, *self._options)  # type: ignore[no-any-return]


class _Part:
    __slots__ = ("_call", "_path")

    def __init__(self, call: CallFunction, path: Path) -> None:
        self._call = call
        self._path = path

    async def call[**P, R](self, method: Method[Any, P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls a command or query of the part, like `Raft.call`."""
        return await self._call(method, args, kwargs, DEFAULT, self._path, True)  # type: ignore[no-any-return]


class _WatchedPart(_Part):
    __slots__ = ("_watch",)

    def __init__(self, call: CallFunction, watch: WatchFunction, path: Path) -> None:
        super().__init__(call, path)
        self._watch = watch

    def watch[**P, R](self, what: Query[Any, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Watch[R]:
        """Watches a query of the part, like `Raft.watch`."""
        return self._watch(question_of(what, args, kwargs, path=self._path))


class At(_Part):
    """A part of a member's state: `await raft.at("queues", "mail").call(Queue.put, …)`."""

    __slots__ = ()

    def within(self, timeout: Timeout = DEFAULT, *, session: bool = True) -> Within[Any]:
        """Sets the deadline for a call, like `Raft.within`."""
        return Within(self._call, timeout, self._path, session)


class NodeAt(_WatchedPart, At):
    """The part of a node's state that `Raft.at` selected."""

    __slots__ = ()


class ClientAt(_WatchedPart):
    """A part of a cluster's state: `await client.at("queues", "mail").call(Queue.put, …)`."""

    __slots__ = ()

    def within(self, timeout: Duration | None) -> Within[Any]:
        """Sets the deadline for a call in seconds, like `client.within`. None means no deadline."""
        return Within(self._call, timeout, self._path)
