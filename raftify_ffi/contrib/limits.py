"""Storages for limits, and so for Flask-Limiter and slowapi (docs/integrations/limits.md).

Importing this module registers the schemes `raftify://` and `async+raftify://`. All keys are in one dict, and expire:

- A fixed window is a counter.
- A sliding window has a counter for each period.
- A moving window has a running total of its hits, and one key for each hit, named after the total before it. The hits
  in the window are the difference between the total and the oldest of these keys, so a hit costs the same for any limit.

A hit is one command.
"""

import asyncio
import hashlib
import os
import time
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from limits import storage
from limits.aio import storage as aio
from limits.errors import ConfigurationError
from limits.storage.base import TimestampedSlidingWindow

from .. import RaftError, kit
from .._ffi.logs import package_logger
from ._outages import check_cluster, reject_credentials

__all__ = ["AsyncRaftifyStorage", "RaftifyStorage"]

logger = package_logger("raftify.limits")

_MAX_KEY_CHARS: Final = 256
_FIRST_PAGE_KEYS: Final = 4
#: The longest TTL that a dict accepts, about 31 years.
_MAX_TTL_S: Final = 1e9
_MAX_LIMIT: Final = (1 << 63) - 1


def _check_settings(url: str, options: Iterable[str]) -> None:
    reject_credentials(options, "the options of the rate limit storage", ConfigurationError)
    check_cluster(url, "the URL of the rate limit storage", ConfigurationError, logger)


def _ttl(seconds: int) -> float:
    return min(seconds, _MAX_TTL_S)


def _stored(key: str) -> str:
    """Hashes long or unprintable keys. They often come from requests, and must not fail or match another's prefix."""
    if len(key) <= _MAX_KEY_CHARS and key.isprintable():
        return key
    return hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()


def _total_key(key: str) -> str:
    """Returns the key of a moving window's total, which is also the prefix of its hits."""
    return f"{_stored(key)}\t"


def _moving_window(page: Sequence[tuple[str, Any, int]], size: int, expiry: int) -> tuple[float, int] | None:
    """Returns the time of the oldest hit and the number of hits, or None if that takes more than the first `size` keys.

    Keys expire slightly late, so the first hits may have left the window.
    """
    now = time.time()
    for hit_key, hit_time, _ in page[1:]:
        if hit_time > now - expiry and page[0][0].endswith("\t"):
            return hit_time, page[0][1] - int(hit_key.rpartition("\t")[2])
    return None if len(page) == size else (now, 0)


def _moving_options(limit: int, expiry: int) -> dict[str, Any]:
    """Returns the keyword arguments of `hit_moving_window`."""
    return {"limit": min(limit, _MAX_LIMIT), "window": _ttl(expiry), "now": time.time()}


class _Periods:
    """The current and the previous period of a sliding window."""

    def __init__(self, key: str, expiry: int) -> None:
        now = time.time()
        self.previous, self.current = self.keys = TimestampedSlidingWindow.sliding_window_keys(
            _stored(key), expiry, now
        )
        self._expiry = expiry
        self._left = expiry - now % expiry

    def window(self, counts: Mapping[str, int]) -> tuple[int, float, int, float]:
        previous = counts.get(self.previous, 0)
        return previous, self._left if previous else 0.0, counts.get(self.current, 0), self._left + self._expiry

    def options(self, limit: int) -> dict[str, Any]:
        """Returns the keyword arguments of `hit_sliding_window`."""
        weight, ttl = self._left / self._expiry, _ttl(2 * self._expiry)
        return {"limit": min(limit, _MAX_LIMIT), "previous": self.previous, "weight": weight, "ttl": ttl}


class RaftifyStorage(
    storage.Storage, storage.MovingWindowSupport, storage.SlidingWindowCounterSupport, TimestampedSlidingWindow
):
    """The storage for `raftify://` URLs. It is thread-safe, and keeps working in a forked child.

    Args:
        uri: The cluster's URL.
        wrap_exceptions: Whether to raise `limits.errors.StorageError` instead of the `RaftError` that caused it.
        key_prefix: The name of the dict that holds the counters.
        fail_fast: Whether calls fail immediately once an outage is known.
    """

    STORAGE_SCHEME = ["raftify"]  # noqa: RUF012

    def __init__(
        self,
        uri: str,
        wrap_exceptions: bool = True,
        key_prefix: str = "limits",
        fail_fast: bool = True,
        **options: object,
    ) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        _check_settings(uri, options)
        # slowapi calls the synchronous storage from its event loop.
        self._dict = kit.connect_blocking(uri, allow_in_event_loop=True, fail_fast=fail_fast).dict(key_prefix)

    @property
    def base_exceptions(self) -> type[Exception]:
        return RaftError

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return self._dict.increment(_stored(key), amount, ttl=_ttl(expiry))

    def get(self, key: str) -> int:
        return int(self._dict.get(_stored(key), 0))

    def get_expiry(self, key: str) -> float:
        return (self._dict.ttl(_stored(key)) or 0) + time.time()

    def check(self) -> bool:
        with suppress(RaftError):
            return self._dict.size() >= 0
        return False

    def reset(self) -> int:
        return self._dict.clear()

    def clear(self, key: str) -> None:
        self._dict.delete(_stored(key))
        self._dict.clear(_total_key(key))

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        size = _FIRST_PAGE_KEYS
        while not (window := _moving_window(self._dict.scan(_total_key(key), limit=size), size, expiry)):
            size *= _FIRST_PAGE_KEYS
        return window

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        if amount > limit:
            return False
        return self._dict.hit_moving_window(_stored(key), amount, **_moving_options(limit, expiry))

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        periods = _Periods(key, expiry)
        return periods.window(self._dict.get_many(periods.keys))

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        if amount > limit:
            return False
        periods = _Periods(key, expiry)
        return self._dict.hit_sliding_window(periods.current, amount, **periods.options(limit))

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        for period in _Periods(key, expiry).keys:
            self._dict.delete(period)


#: A process id, an event loop, a URL, and whether calls fail fast.
_Owner = tuple[int, asyncio.AbstractEventLoop, str, bool]
#: The connections of the async storages. A forked child keeps its parent's, so that no finalizer touches them.
_connections: dict[_Owner, tuple[kit.Shared, AsyncIterator[None]]] = {}


async def _own_connection(owner: _Owner) -> AsyncIterator[None]:
    """Closes a connection when its event loop shuts down and finalizes async generators. Storages have no `close`."""
    try:
        yield
    finally:
        if owner[0] == os.getpid():
            await _connections.pop(owner)[0].close()


class AsyncRaftifyStorage(
    aio.Storage, aio.MovingWindowSupport, aio.SlidingWindowCounterSupport, TimestampedSlidingWindow
):
    """The storage for `async+raftify://` URLs. It has the arguments of `RaftifyStorage`, and shares its counters."""

    STORAGE_SCHEME = ["async+raftify"]  # noqa: RUF012

    def __init__(
        self,
        uri: str,
        wrap_exceptions: bool = True,
        key_prefix: str = "limits",
        fail_fast: bool = True,
        **options: object,
    ) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        self._url, self._name, self._fail_fast = uri.removeprefix("async+"), key_prefix, fail_fast
        _check_settings(self._url, options)

    async def _dict(self) -> kit.Dict[Any]:
        owner = os.getpid(), asyncio.get_running_loop(), self._url, self._fail_fast
        if owner not in _connections:
            _connections[owner] = kit.connect(self._url, fail_fast=self._fail_fast), _own_connection(owner)
            await anext(_connections[owner][1])
        return _connections[owner][0].dict(self._name)

    @property
    def base_exceptions(self) -> type[Exception]:
        return RaftError

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        counters = await self._dict()
        return await counters.increment(_stored(key), amount, ttl=_ttl(expiry))

    async def get(self, key: str) -> int:
        counters = await self._dict()
        return int(await counters.get(_stored(key), 0))

    async def get_expiry(self, key: str) -> float:
        counters = await self._dict()
        return (await counters.ttl(_stored(key)) or 0) + time.time()

    async def check(self) -> bool:
        counters = await self._dict()
        with suppress(RaftError):
            return await counters.size() >= 0
        return False

    async def reset(self) -> int:
        counters = await self._dict()
        return await counters.clear()

    async def clear(self, key: str) -> None:
        counters = await self._dict()
        await counters.delete(_stored(key))
        await counters.clear(_total_key(key))

    async def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        counters = await self._dict()
        size = _FIRST_PAGE_KEYS
        while not (window := _moving_window(await counters.scan(_total_key(key), limit=size), size, expiry)):
            size *= _FIRST_PAGE_KEYS
        return window

    async def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        if amount > limit:
            return False
        counters = await self._dict()
        return await counters.hit_moving_window(_stored(key), amount, **_moving_options(limit, expiry))

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        counters = await self._dict()
        periods = _Periods(key, expiry)
        return periods.window(await counters.get_many(periods.keys))

    async def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        if amount > limit:
            return False
        counters = await self._dict()
        periods = _Periods(key, expiry)
        return await counters.hit_sliding_window(periods.current, amount, **periods.options(limit))

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        counters = await self._dict()
        for period in _Periods(key, expiry).keys:
            await counters.delete(period)
