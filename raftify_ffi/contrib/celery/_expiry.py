"""Queues with `x-expires`, such as the reply queues of `inspect`. They are deleted once no client uses them."""

import asyncio
import logging
import math
import time
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from ... import RaftError, kit
from ..._ffi.logs import package_logger
from ._session import BINDINGS, is_outage

logger = package_logger("raftify.celery")

#: How often a queue that is in use is renewed, as a fraction of its `x-expires`.
_RENEWAL_FRACTION: Final = 1 / 3
_MIN_TTL_S: Final = 0.001
_MIN_EXPIRES_S: Final = 0.1


class Lifetime(NamedTuple):
    """The seconds for which an unused queue and an unread message are kept. None means forever."""

    expires: float | None = None
    message_ttl: float | None = None

    @classmethod
    def of(cls, arguments: dict[str, Any] | None) -> Lifetime:
        expires_ms, ttl_ms = ((arguments or {}).get(name) for name in ("x-expires", "x-message-ttl"))
        return cls(max(float(expires_ms) / 1000, _MIN_EXPIRES_S) if expires_ms else None, ttl_of(ttl_ms))


def ttl_of(milliseconds: float | str | None) -> float | None:
    return None if milliseconds is None else max(float(milliseconds) / 1000, _MIN_TTL_S)


@dataclass
class ExpiringQueue:
    """A queue with `x-expires` that a connection has declared."""

    name: str
    expires: float
    #: The queue's entries in the dict of bindings.
    bindings: dict[str, str | None] = field(default_factory=dict)
    renewed_at: float = -math.inf

    async def bind(self, shared: kit.Shared, key: str, pattern: str | None) -> None:
        await shared.with_headroom().dict(BINDINGS).set(key, pattern, ttl=self._ttl)
        self.bindings[key] = pattern

    async def renew(self, shared: kit.Shared) -> None:
        """Keeps the queue and its bindings for at least `expires` seconds from now."""
        if (now := time.monotonic()) < self.renewed_at + self.expires * _RENEWAL_FRACTION:
            return
        await shared.queue(self.name).expire(self._ttl)
        for key, pattern in self.bindings.copy().items():
            if not await shared.dict(BINDINGS).touch(key, self._ttl):
                await self.bind(shared, key, pattern)
        self.renewed_at = now

    async def renew_until_cancelled(self, shared: kit.Shared) -> None:
        while True:
            try:
                await self.renew(shared)
            except RaftError as error:
                level = logging.DEBUG if is_outage(error) else logging.WARNING
                logger.log(level, "cannot postpone the expiry of the queue %r, and will retry: %s", self.name, error)
            interval = self.expires * _RENEWAL_FRACTION
            await asyncio.sleep(max(self.renewed_at + interval - time.monotonic(), min(interval / 4, 1.0)))

    @property
    def _ttl(self) -> float:
        return self.expires * (1 + _RENEWAL_FRACTION)
