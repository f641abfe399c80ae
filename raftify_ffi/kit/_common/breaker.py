"""`CircuitBreaker`: makes the calls of a connection fail immediately while its cluster is down.

A slow call starts a probe: one linearizable query, which is repeated until a leader answers it. While the probe has no
answer, the breaker opens in two cases, and neither occurs in an ordinary failover:

- Every member refuses connections. That also ends the calls in flight.
- A call times out. Calls with a longer deadline still go through, because they may outlast the outage.

The answer to the probe closes the breaker. The connections of a process share an outage if they have the same addresses.
"""

import asyncio
import math
import socket
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from ..._calls.caller import Caller
from ..._errors import ConnectionFailed, NoLeader, RaftError, RaftTimeout
from ..._ffi.logs import raft_log
from ..._model.background import spawn
from ..._util.cancel_scope import CancelScope
from ..._util.monkey_patching import original
from ..._util.threads import in_thread, tell
from .retry import is_transient

#: How long a call waits before the probe starts, and how long the probe waits before the ports are first checked.
_SLOW_CALL_S: Final = 0.015
_SLOW_PROBE_S: Final = 0.01
#: The pause between two probes, and between two checks of the ports.
_PAUSE_S: Final = 0.25
#: How long an outage lasts unless a probe confirms it. The probe's event loop may stop, and a forked child has no probe.
_OUTAGE_TTL_S: Final = 1.0


@dataclass
class _Outage:
    message: str = ""
    #: The longest deadline of the calls that fail immediately.
    max_limit: float = 0.0
    expires_at: float = -math.inf

    @property
    def is_active(self) -> bool:
        return time.monotonic() < self.expires_at

    def renew(self) -> None:
        self.expires_at = time.monotonic() + _OUTAGE_TTL_S


#: By the addresses of a cluster.
_outages: Final[dict[frozenset[str], _Outage]] = {}


class CircuitBreaker:
    def __init__(self, caller: Caller, probe: Callable[[], Awaitable[object]]) -> None:
        self._caller, self._probe = caller, probe
        self._shared_outage = _outages.setdefault(frozenset(caller.addrs), _Outage())
        #: Where this breaker records an outage. That is private until the cluster has answered once, because other
        #: connections may have discovered members that this one cannot reach.
        self._outage = _Outage()
        self._slow_calls: dict[CancelScope, asyncio.AbstractEventLoop] = {}
        self._monitor: asyncio.Task[None] | None = None
        #: When the unanswered probe began, or infinity.
        self._silent_since = math.inf
        self._tasks: set[asyncio.Task[Any]] = set()

    async def call[T](self, send: Callable[[], Awaitable[T]], limit: float | None, *, is_query: bool) -> T:
        """Returns the result of `send`, whose deadline is `limit` seconds. A call without one waits for any outage."""
        if limit is None:
            return await send()
        for outage in (self._outage, self._shared_outage):
            if outage.is_active and limit <= outage.max_limit:
                await asyncio.sleep(0)  # a caller that retries in a loop must not starve the probe
                raise NoLeader(outage.message, retryable=True)
        scope = CancelScope()
        timer = asyncio.get_running_loop().call_later(min(_SLOW_CALL_S, limit / 4), self._add_slow_call, scope)
        try:
            result = await send()
        except BaseException as error:
            if scope.ends(type(error)):
                raise RaftTimeout(self._outage.message, committed=False if is_query else None, retryable=True) from None
            if _is_outage(error) and time.monotonic() - self._silent_since >= limit / 2:
                self._open(f"a call has just failed ({error})", limit)
            raise
        finally:
            timer.cancel()
            self._slow_calls.pop(scope, None)
        scope.ends(None)
        self._outage = self._shared_outage
        return result

    async def close(self) -> None:
        if tasks := [task for task in self._tasks if task.get_loop() is asyncio.get_running_loop() and task.cancel()]:
            await asyncio.wait(tasks)

    def _add_slow_call(self, scope: CancelScope) -> None:
        self._slow_calls[scope] = asyncio.get_running_loop()
        if self._monitor is None or self._monitor.done() or not self._monitor.get_loop().is_running():
            self._monitor = spawn("the circuit breaker", self._probe_while_slow(), self._tasks)

    def _open(self, reason: str, max_limit: float) -> None:
        outage = self._outage
        was_active = outage.is_active
        if not was_active or max_limit > outage.max_limit:
            outage.max_limit = max_limit
            outage.message = (
                f"the cluster at {', '.join(self._caller.addrs)} is unavailable: {reason}; calls fail immediately "
                "until it answers again, so check it with `raftify_cli health`"
            )
        outage.renew()
        if not was_active:
            raft_log.warning("%s", outage.message)

    async def _probe_while_slow(self) -> None:
        while self._slow_calls:
            self._silent_since, pause = time.monotonic(), _SLOW_PROBE_S
            answer = spawn("the circuit breaker's probe", self._wait_for_answer(), self._tasks)
            while not (await asyncio.wait([answer], timeout=pause))[0]:
                pause = _PAUSE_S
                if self._outage.is_active:
                    self._outage.renew()
                if await _all_refuse(self._caller.known_addrs()) and not answer.done():
                    self._open("every node refuses connections", math.inf)
                    for scope, loop in self._slow_calls.copy().items():
                        tell(loop, scope.cancel, "the cluster is unavailable")
            await asyncio.sleep(_PAUSE_S)

    async def _wait_for_answer(self) -> None:
        """Closes the breaker after any answer. If that is an error, such as a rejected certificate, calls raise it too."""
        while True:
            try:
                await self._probe()
                if self._outage.is_active:
                    raft_log.info("the cluster at %s answers again", ", ".join(self._caller.addrs))
                break
            except RaftError as error:
                if not _is_outage(error):
                    break
            await asyncio.sleep(_SLOW_PROBE_S)
        self._silent_since, self._outage.expires_at = math.inf, -math.inf


def _is_outage(error: BaseException) -> bool:
    return is_transient(error) or type(error) is ConnectionFailed


async def _all_refuse(addrs: tuple[str, ...]) -> bool:
    """Returns whether nothing listens at any of the addresses. One that is slow or unknown may still have a node."""

    async def check() -> bool:
        loop = asyncio.get_running_loop()
        for addr in addrs:
            host, _, port = addr.rpartition(":")
            was_refused = False
            # Under gevent, the loop's own `getaddrinfo` would run in a greenlet that never gets a turn.
            resolve = partial(original(socket, "getaddrinfo"), host.strip("[]"), port, type=socket.SOCK_STREAM)
            for family, kind, _, _, target in await in_thread(resolve):
                try:
                    with original(socket, "socket")(family, kind) as connection:
                        connection.setblocking(False)
                        await loop.sock_connect(connection, target)
                    return False
                except OSError as error:  # a name may also have an IPv6 address that this host cannot use
                    was_refused |= isinstance(error, ConnectionRefusedError)
            if not was_refused:
                return False
        return bool(addrs)

    try:
        async with asyncio.timeout(_PAUSE_S):
            return await check()
    except TimeoutError, OSError, UnicodeError, RuntimeError:  # an exiting process cannot resolve names
        return False
