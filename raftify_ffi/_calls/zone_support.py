"""`ZoneSupport`: whether a cluster accepts the calls that keep time zones (`_classes/definition/zoned_calls.py`).

A member of an older release would refuse such a call, so the caller first asks for the library format.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from .._classes.definition.zoned_calls import plain_call
from .._errors import RaftTimeout
from .._ffi.timeouts import remaining
from .._formats import ZONED_CALL_FORMAT
from .._model.call_format import ZONES_ENTRY

#: Takes a deadline in seconds, and returns the cluster's library format.
type AskFormat = Callable[[float | None], Awaitable[int]]


@dataclass
class _Line:
    """The calls that wait for one answer. They continue in the order of their arrival."""

    answered: asyncio.Event = field(default_factory=asyncio.Event)
    length: int = 0


class ZoneSupport:
    def __init__(self, recheck_s: float) -> None:
        """An older format is assumed to stay active for `recheck_s` seconds."""
        self._recheck_s = recheck_s
        self._is_active = False
        self._is_inactive_until = 0.0
        self._lines: dict[asyncio.AbstractEventLoop, _Line] = {}

    def concerns(self, call: bytes) -> bool:
        """Whether a call must go through `adapt`. While some wait there, all others do, so that none overtakes them."""
        return bool(self._lines) or (not self._is_active and ZONES_ENTRY in call)

    async def adapt(self, call: bytes, ask: AskFormat, limit: float | None) -> bytes:
        """Returns the call in a form that the cluster accepts."""
        begun = time.monotonic()
        has_zones = ZONES_ENTRY in call
        await self._wait_in_line(limit)
        while has_zones and not self._is_active and begun > self._is_inactive_until:
            if (line := self._line()) is None or line.answered.is_set():
                await self._ask(ask, remaining(limit, begun))
            else:
                await self._wait_in_line(remaining(limit, begun))  # the call that asked first has failed
        return plain_call(call) if has_zones and not self._is_active else call

    def _line(self) -> _Line | None:
        return self._lines.get(asyncio.get_running_loop())

    async def _ask(self, ask: AskFormat, limit: float | None) -> None:
        line = self._lines[asyncio.get_running_loop()] = _Line(length=1)
        try:
            self._is_active |= await ask(limit) >= ZONED_CALL_FORMAT
            self._is_inactive_until = time.monotonic() + self._recheck_s
        finally:
            line.answered.set()
            self._leave(line)

    async def _wait_in_line(self, limit: float | None) -> None:
        if (line := self._line()) is None:
            return
        line.length += 1
        try:
            async with asyncio.timeout(limit):
                await (asyncio.sleep(0) if line.answered.is_set() else line.answered.wait())
        except TimeoutError:
            raise RaftTimeout(f"timed out after {limit:g} s: the cluster has not replied", retryable=True) from None
        finally:
            self._leave(line)

    def _leave(self, line: _Line) -> None:
        line.length -= 1
        if not line.length and self._line() is line:
            del self._lines[asyncio.get_running_loop()]
