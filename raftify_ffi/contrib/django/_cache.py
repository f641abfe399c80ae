"""The cache backend. It keeps all keys in one dict, except that an alias with `MAX_SIZE` has another for its values."""

import functools
import math
import pickle
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from ... import QuotaExceeded, Refused, kit
from ..._errors import suppress_refusal
from ..._ffi.logs import package_logger
from ..._util.escape import escape as escape_controls
from .._outages import ClusterUnavailable, check_cluster, connection_errors, reject_credentials
from ._eviction import SizeLimit, check_aliases, max_size_of
from ._lock import MAX_TTL_S, Lock
from ._patterns import Pattern, escape
from ._test_cluster import location_in_tests, test_worker

logger = package_logger("raftify.django")

#: The start of the keys of Django's engines `cache` and `cached_db`.
_SESSION_KEY_PREFIX: Final = "django.contrib.sessions."
#: The largest page in `delete_pattern`. Pages include the values.
_SCAN_KEYS: Final = 250
_INTEGERS: Final = range(-(1 << 63), 1 << 63)


@functools.cache
def _connect(url: str, fail_fast: bool) -> kit.BlockingShared:
    """Django creates a backend for each thread, or for each request under ASGI. They all share this connection."""
    check_cluster(url, "the LOCATION of a RaftifyCache", ImproperlyConfigured, logger)
    # Async views may call the synchronous methods, for example through `cache_page` or `request.session[…]`.
    return kit.connect_blocking(url, allow_in_event_loop=True, fail_fast=fail_fast)


@functools.cache
def _size_limit(shared: kit.BlockingShared, key_prefix: str, max_size: int) -> SizeLimit:
    return SizeLimit(shared.dict(f"django.evictable/{key_prefix}"), max_size)


def _dumps(value: object) -> int | bytes:
    """Integers are not pickled, so that the cluster can increment them."""
    return value if type(value) is int and value in _INTEGERS else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _loads(stored: int | bytes) -> Any:
    return stored if isinstance(stored, int) else pickle.loads(stored)


@dataclass
class _Keys:
    """Where an alias keeps its keys."""

    values: kit.BlockingDict[Any]
    #: The keys that are never evicted, which include all locks.
    kept: kit.BlockingDict[Any]
    limit: SizeLimit | None


class RaftifyCache(BaseCache):  # type: ignore[misc]
    """A cache whose `LOCATION` is the URL of a cluster. It keeps working in a forked child."""

    def __init__(self, location: str, params: Mapping[str, Any]) -> None:
        super().__init__(params)
        if not isinstance(location, str) or not location:
            raise ImproperlyConfigured(
                "the LOCATION of a RaftifyCache must be one URL, such as raftify://HOST:PORT?node=HOST:PORT"
            )
        options = params.get("OPTIONS", {})
        reject_credentials(options, "the OPTIONS of a RaftifyCache", ImproperlyConfigured)
        if (max_size := max_size_of(params)) is not None:
            check_aliases()
        self._location, self._test_location = location, params.get("TEST", {}).get("LOCATION")
        self._fail_fast, self._max_size = bool(options.get("FAIL_FAST", True)), max_size
        self.ignores_outages = bool(options.get("IGNORE_EXCEPTIONS"))
        self._opened = {test_worker(): self._open(test_worker())}

    def _open(self, worker: int | None) -> _Keys:
        url = self._location if worker is None else self._test_location or location_in_tests(self._location, worker)
        shared = _connect(url, self._fail_fast)
        limit = None if self._max_size is None else _size_limit(shared, self.key_prefix, self._max_size)
        kept = shared.dict("django.cache")
        return _Keys(kept if limit is None else limit.keys, kept, limit)

    @property
    def _keys(self) -> _Keys:
        """Django keeps a backend that it created before the tests began, or before it forked their workers."""
        worker = test_worker()
        return self._opened.get(worker) or self._opened.setdefault(worker, self._open(worker))

    @property
    def _dict(self) -> kit.BlockingDict[Any]:
        return self._keys.values

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """Returns the TTL in seconds: None for a key that never expires, and 0 for one that is not stored."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        return None if timeout is None else min(max(0.0, float(timeout)), MAX_TTL_S)

    @contextmanager
    def _outage_as_miss(self, key: object = "") -> Iterator[None]:
        """Raises an outage as a `ConnectionError`. With `IGNORE_EXCEPTIONS`, it continues after the block instead."""
        try:
            with connection_errors():
                yield
        except ClusterUnavailable as error:
            if not self.ignores_outages or str(key).startswith(_SESSION_KEY_PREFIX):
                raise
            logger.debug("treating an outage as a cache miss: %s", escape_controls(str(error)))

    def _store(self, values: dict[str, int | bytes], ttl: float | None, if_version: int | None = None) -> bool:
        """Returns False if this cache may evict, but other data leaves it no room. The old values are then deleted."""
        limit = self._keys.limit
        try:
            if limit is not None:
                limit.declare()
            if if_version is None:
                self._dict.update(values, ttl=ttl)
            else:
                self._dict.set(*next(iter(values.items())), ttl=ttl, if_version=if_version)
        except QuotaExceeded as error:
            if limit is None:
                raise
            limit.report_full(error)
            if if_version is None:
                self._delete_all(list(values))
            return False
        return True

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        stored = None
        with self._outage_as_miss(key):
            stored = self._dict.get(self.make_and_validate_key(key, version))
        return default if stored is None else _loads(stored)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        names, found = {self.make_and_validate_key(key, version): key for key in keys}, {}
        with self._outage_as_miss():
            found = self._dict.get_many(names)
        return {names[key]: _loads(stored) for key, stored in found.items()}

    def has_key(self, key: str, version: int | None = None) -> bool:
        with self._outage_as_miss(key):
            return self._dict.ttl(self.make_and_validate_key(key, version)) is not None
        return False

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        with self._outage_as_miss(key):
            if ttl == 0:
                self._dict.delete(name)
            else:
                self._store({name: _dumps(value)}, ttl)

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        with self._outage_as_miss():
            if (ttl := self.get_backend_timeout(timeout)) == 0:
                self._delete_all([self.make_and_validate_key(key, version) for key in data])
            elif values := {self.make_and_validate_key(key, version): _dumps(value) for key, value in data.items()}:
                return [] if self._store(values, ttl) else list(data)
            return []
        return list(data)

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        with self._outage_as_miss(key):
            if ttl == 0:
                return self._dict.ttl(name) is None
            with suppress_refusal("changed"):
                return self._store({name: _dumps(value)}, ttl, if_version=0)
        return False

    @connection_errors()
    def _replace(self, key: str, value: Any, timeout: float) -> bool:
        """Saves a session only if it exists, and returns whether it does."""
        name, ttl = self.make_and_validate_key(key), self.get_backend_timeout(timeout)
        if ttl == 0:
            return self._dict.delete(name)
        return self._dict.replace(name, _dumps(value), ttl=ttl)

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        with self._outage_as_miss(key):
            return self._dict.delete(name) if ttl == 0 else self._dict.touch(name, ttl)
        return False

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        try:
            with self._outage_as_miss(key):
                return self._dict.increment(self.make_and_validate_key(key, version), delta, create=False)
        except Refused as error:
            if error.code == "not_an_integer":
                raise TypeError(f"cannot increment the cache key {key!r}: its value is not a 64-bit integer") from None
            if error.code != "missing":
                raise
        raise ValueError(f"Key {key!r} not found")

    def delete(self, key: str, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        with self._outage_as_miss(key):
            keys = self._keys
            return keys.values.delete(name) or (keys.limit is not None and keys.kept.delete(name))  # it may be a lock
        return False

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        with self._outage_as_miss():
            self._delete_all([self.make_and_validate_key(key, version) for key in keys])

    def _delete_all(self, names: list[str]) -> None:
        def delete(transaction: kit.BlockingTransaction[Any]) -> None:
            for name in names:
                transaction.delete(name)

        self._dict.transaction(delete)

    def clear(self) -> None:
        with self._outage_as_miss():
            self._dict.clear()

    # These have the signatures of django-redis. `client` selects a Redis server there, and is ignored here.

    def ttl(self, key: str, version: int | None = None, client: object = None) -> int | None:
        """Returns the seconds until a key expires: None if it has no timeout, and 0 if it does not exist."""
        with self._outage_as_miss(key):
            left = self._dict.ttl(self.make_and_validate_key(key, version))
            return None if left == math.inf else round(left or 0)
        return 0

    def persist(self, key: str, version: int | None = None, client: object = None) -> bool:
        """Removes the timeout of a key, and returns whether it had one."""
        name = self.make_and_validate_key(key, version)
        with self._outage_as_miss(key):
            return self._dict.ttl(name) not in (None, math.inf) and self._dict.touch(name, None)
        return False

    def delete_pattern(
        self,
        pattern: str,
        version: int | None = None,
        prefix: str | None = None,
        client: object = None,
        itersize: int | None = None,
    ) -> int:
        """Deletes the keys that match a glob-style pattern, and returns their number.

        `prefix` replaces `KEY_PREFIX`, and `itersize` is the number of keys to examine at a time.
        """
        prefix, version = self.key_prefix if prefix is None else prefix, self.version if version is None else version
        keys = Pattern(self.key_func(pattern, escape(prefix), escape(str(version))))
        count, after = 0, None
        with self._outage_as_miss():
            if keys.is_prefix:
                return self._dict.clear(keys.prefix)
            while page := self._dict.scan(keys.prefix, after=after, limit=min(itersize or _SCAN_KEYS, _SCAN_KEYS)):
                self._delete_all(names := [entry.key for entry in page if keys.matches(entry.key)])
                count, after = count + len(names), page[-1].key
        return count

    def lock(
        self,
        key: str,
        version: int | None = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        client: object = None,
        thread_local: bool = True,
    ) -> Lock:
        """Returns a lock, for use in a `with` statement or with `acquire` and `release`.

        Args:
            key: The cache key that holds the lock.
            version: The version of that key.
            timeout: The seconds after which the lock expires. By default it never does, even if its holder dies.
            sleep: The seconds between two attempts to acquire it.
            blocking: Whether to wait for the lock.
            blocking_timeout: The longest wait in seconds.
            client: Ignored.
            thread_local: Whether only the thread that has acquired the lock can release it.
        """
        name = self.make_and_validate_key(key, version)
        return Lock(self._keys.kept, name, timeout, sleep, blocking, blocking_timeout, thread_local)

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
