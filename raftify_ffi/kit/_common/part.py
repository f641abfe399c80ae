"""`PartProxy`: the calls of the kit's handles to one part of the cluster's state."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from ..._calls.caller import Caller
from ..._calls.calls import Path
from ..._calls.query_calls import OfPart
from ..._classes.definition.methods import Method, Query
from ..._client.remote_caller import RemoteCaller
from ..._client.repeat import Repeater
from ..._errors import InvalidArgument, Refused
from ..._ffi.timeouts import DEFAULT, Timeout, remaining
from ..._model.watch import Question, Watch
from .breaker import CircuitBreaker
from .heartbeats import send_heartbeat
from .library_format import missing_format, wait_for_format


class PartProxy:
    """Calls one part of the state, with a deadline and with the percentage of the quota's headroom that it may use."""

    __slots__ = ("_breaker", "_headroom", "_limit", "_overtaken", "_path", "caller")

    def __init__(
        self,
        caller: Caller,
        path: Path,
        limit: Timeout = DEFAULT,
        breaker: CircuitBreaker | None = None,
        headroom: int = 0,
        overtaken: list[asyncio.Task[Any]] | None = None,
    ) -> None:
        self.caller = caller
        self._path = path
        self._limit = limit
        self._breaker = breaker
        self._headroom = headroom
        self._overtaken = overtaken

    def within(self, limit: Timeout) -> PartProxy:
        """Returns the same part with another deadline. `DEFAULT` keeps the current one."""
        return self if limit is DEFAULT else PartProxy(self.caller, self._path, limit, self._breaker, self._headroom)

    @contextmanager
    def tracking_heartbeat(self) -> Iterator[tuple[PartProxy, asyncio.Future[None]]]:
        """Yields this part for one heartbeat, and a future that is done once that is no longer in flight. It can outlast
        its call, if the answer came from its copy."""
        overtaken: list[asyncio.Task[Any]] = []
        ended = asyncio.get_running_loop().create_future()
        try:
            yield PartProxy(self.caller, self._path, self._limit, self._breaker, self._headroom, overtaken), ended
        finally:
            if overtaken:
                overtaken[0].add_done_callback(lambda _: ended.set_result(None))
            else:
                ended.set_result(None)

    async def call[**P, T](self, method: Method[Any, P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls a method. A command that the active library format lacks waits for a newer one until its deadline."""
        begun = time.monotonic()
        try:
            return await self.call_in_active_format(method, *args, **kwargs)
        except Refused as refusal:
            needed = missing_format(method, refusal)
            if needed is None:
                refusal._from_kit()
                raise

        limit = self.caller.limit(self._limit)
        await wait_for_format(self.caller, needed, remaining(limit, begun))
        try:
            return await self.within(remaining(limit, begun)).call_in_active_format(method, *args, **kwargs)
        except Refused as refusal:
            refusal._from_kit()
            raise

    def call_in_active_format[**P, T](
        self, method: Method[Any, P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Awaitable[T]:
        """Like `call`, but does not wait for a library format."""
        if self._breaker is None and not method.is_heartbeat:
            return self.caller.call(method, args, kwargs, self._limit, self._path, True, self._headroom)

        limit = self.caller.limit(self._limit)
        send = partial(self.caller.call, method, args, kwargs, self._limit, self._path, headroom=self._headroom)
        if method.is_heartbeat:
            send = partial(send_heartbeat, send, limit or self.caller.default_timeout, self._overtaken)
        if self._breaker is None:
            return send()
        return self._breaker.call(send, limit, is_query=isinstance(method, Query))

    async def repeater[T](self, method: Method[Any, Any, T], /, *args: Any) -> Repeater[T]:
        """Returns a way to repeat a command without the GIL. It calls the command once, with harmless `args`."""
        if not isinstance(self.caller, RemoteCaller):
            raise InvalidArgument(
                "max_stall needs a client, because a node applies no commands while its process is stalled; use "
                "kit.connect(…) in a process that runs no node"
            )
        return await self.caller.repeater(method, args, self._limit, self._path)

    def watch[**P, T](self, method: Query[Any, P, T], /, *args: P.args, **kwargs: P.kwargs) -> Watch[T]:
        return self.caller.watch(self.question(method, *args, **kwargs))

    def question[**P, T](self, method: Query[Any, P, T], /, *args: P.args, **kwargs: P.kwargs) -> Question[T]:
        return OfPart(method, args, kwargs, self._path)


class Values[T](AsyncIterator[T]):
    """Decodes the results of a `Watch` into user values. Iteration can continue after an exception."""

    def __init__(self, watch: AsyncIterator[Any], read: Callable[[Any], T]) -> None:
        self._watch = watch
        self._read = read

    async def __anext__(self) -> T:
        return self._read(await anext(self._watch))
