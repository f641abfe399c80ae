"""The cache backend. It keeps all keys in one dict."""

from __future__ import annotations

import functools
import logging
import pickle
from collections.abc import Iterable, Mapping
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from ... import Refused, kit
from .._outages import check_cluster, connection_errors

logger = logging.getLogger("raftify.django")

_MAX_TTL_S: Final = 1e9
_INTEGERS: Final = range(-(1 << 63), 1 << 63)


@functools.cache
def _dict_at(url: str) -> kit.BlockingDict[Any]:
    """Django creates a backend for each thread, or for each request under ASGI. They all share this connection."""
    check_cluster(url, "the LOCATION of a RaftifyCache", ImproperlyConfigured, logger)
    # Async views may call the synchronous methods, for example through `cache_page` or `request.session[…]`.
    return kit.connect_blocking(url, allow_in_event_loop=True).dict("django.cache")


def _dumps(value: object) -> int | bytes:
    """Integers are not pickled, so that the cluster can increment them."""
    return value if type(value) is int and value in _INTEGERS else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _loads(stored: int | bytes) -> Any:
    return stored if isinstance(stored, int) else pickle.loads(stored)


class RaftifyCache(BaseCache):  # type: ignore[misc]
    """A cache whose `LOCATION` is the URL of a cluster. It keeps working in a forked child."""

    def __init__(self, location: str, params: Mapping[str, Any]) -> None:
        super().__init__(params)
        if not isinstance(location, str) or not location:
            raise ImproperlyConfigured(
                "the LOCATION of a RaftifyCache must be one URL, such as raftify://HOST:PORT?node=HOST:PORT"
            )
        self._dict = _dict_at(location)

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """Returns the TTL in seconds: None for a key that never expires, and 0 for one that is not stored."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        return None if timeout is None else min(max(0.0, float(timeout)), _MAX_TTL_S)

    @connection_errors()
    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        stored = self._dict.get(self.make_and_validate_key(key, version))
        return default if stored is None else _loads(stored)

    @connection_errors()
    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        names = {self.make_and_validate_key(key, version): key for key in keys}
        return {names[key]: _loads(stored) for key, stored in self._dict.get_many(names).items()}

    @connection_errors()
    def has_key(self, key: str, version: int | None = None) -> bool:
        return self._dict.ttl(self.make_and_validate_key(key, version)) is not None

    @connection_errors()
    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        key, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        if ttl == 0:
            self._dict.delete(key)
        else:
            self._dict.set(key, _dumps(value), ttl=ttl)

    @connection_errors()
    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            self.delete_many(data, version)
        elif values := {self.make_and_validate_key(key, version): _dumps(value) for key, value in data.items()}:
            self._dict.update(values, ttl=ttl)
        return []

    @connection_errors()
    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return not self.has_key(key, version)
        try:
            self._dict.set(self.make_and_validate_key(key, version), _dumps(value), ttl=ttl, if_version=0)
        except Refused as error:
            if error.code == "changed":
                return False
            raise
        return True

    @connection_errors()
    def _replace(self, key: str, value: Any, timeout: float) -> bool:
        """Sets a key only if it exists, and returns whether it does."""
        key, ttl = self.make_and_validate_key(key), self.get_backend_timeout(timeout)
        if ttl == 0:
            return self._dict.delete(key)

        def replace(transaction: kit.BlockingTransaction[Any]) -> bool:
            if exists := transaction.get(key) is not None:
                transaction.set(key, _dumps(value), ttl=ttl)
            return exists

        return self._dict.transaction(replace)

    @connection_errors()
    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        key, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        return self._dict.delete(key) if ttl == 0 else self._dict.touch(key, ttl)

    @connection_errors()
    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        try:
            return self._dict.increment(self.make_and_validate_key(key, version), delta, create=False)
        except Refused as error:
            if error.code == "missing":
                raise ValueError(f"Key {key!r} not found") from None
            if error.code == "not_an_integer":
                raise TypeError(f"cannot increment the cache key {key!r}: its value is not a 64-bit integer") from None
            raise

    @connection_errors()
    def delete(self, key: str, version: int | None = None) -> bool:
        return self._dict.delete(self.make_and_validate_key(key, version))

    @connection_errors()
    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        names = [self.make_and_validate_key(key, version) for key in keys]

        def delete(transaction: kit.BlockingTransaction[Any]) -> None:
            for name in names:
                transaction.delete(name)

        self._dict.transaction(delete)

    @connection_errors()
    def clear(self) -> None:
        self._dict.clear()

    # The inherited versions of these make one call for each key, and `aincr` is not atomic and resets the TTL.

    async def aget_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)
