"""Blocking handles for shared dicts."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NoReturn, overload

from ..._client.blocking_watch import BlockingWatch
from ..._errors import InvalidArgument
from ..._ffi.durations import Duration
from ..._model.sizes import Size
from .._common.runner import BlockingHandle, plain, refuse_async
from .._common.tracker import StateTracker
from .caches import CacheInfo
from .handles import DEFAULT_SCAN_KEYS, Change, Contents, Dict, Entry, KeyEntry, Transaction
from .state import Dicts


class BlockingDict[V = Any](BlockingHandle[Dict[V]]):
    """The synchronous version of `Dict`."""

    @overload
    def get(self: BlockingDict[NoReturn], key: str, default: Any = None) -> Any: ...
    @overload
    def get(self, key: str) -> V | None: ...
    @overload
    def get[T](self, key: str, default: T) -> V | T: ...
    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`."""
        return self._run("get()", lambda one: one.get(key, default))

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Returns the values of those keys that exist."""
        if isinstance(keys, Iterable) and not isinstance(keys, (str, bytes)):
            keys = list(keys)  # a generator runs on the caller's thread
        return self._run("get_many()", lambda one: one.get_many(keys))

    def transaction[T](self, work: Callable[[BlockingTransaction[V]], T]) -> T:
        """Runs `work` as an atomic transaction over several keys, and returns its result.

        `work` is called again if another client changes a key that it has read.
        """

        async def begin(one: Dict[V]) -> Transaction[V]:
            return Transaction(one)

        refuse_async("transaction()", work)
        tries = 0
        while True:
            transaction = self._run("transaction()", begin)
            try:
                result = plain("transaction()", work(BlockingTransaction(self, transaction)))
            except Exception:
                if self._ends(transaction, tries, has_failed=True):
                    raise
            else:
                if self._ends(transaction, tries, has_failed=False):
                    return result
            tries += 1

    def _ends(self, transaction: Transaction[V], tries: int, *, has_failed: bool) -> bool:
        return self._run("transaction()", lambda _: transaction._ends(tries, has_failed=has_failed))

    @overload
    def watch(self, *, prefix: str = "") -> BlockingWatch[dict[str, V]]: ...
    @overload
    def watch(self: BlockingDict[NoReturn], key: str | None, default: Any = None) -> BlockingWatch[Any]: ...
    @overload
    def watch(self, key: str) -> BlockingWatch[V | None]: ...
    @overload
    def watch[T](self, key: str, default: T) -> BlockingWatch[V | T]: ...
    def watch(self, key: str | None = None, default: Any = None, *, prefix: str = "") -> BlockingWatch[Any]:
        """Returns an iterator that yields a key's current value, and a new one whenever it changes.

        Without a key, it yields the whole dict, or the keys that start with `prefix`.
        """
        if key is None:
            return BlockingWatch(self._run, lambda one: one.watch(prefix=prefix))
        if prefix:
            raise InvalidArgument("watch(): pass either a key or a prefix, not both")
        return BlockingWatch(self._run, lambda one: one.watch(key, default))

    def _signals(self, key: str) -> BlockingWatch[object]:
        """Watches a key that signals changes of other keys. It also yields when the state may have been replaced."""
        return BlockingWatch(self._run, lambda one: StateTracker(one._stored.part).watch(Dicts.data, one.name, key))

    def changes(self, *, since: int | None = None, prefix: str = "") -> BlockingWatch[Change[V]]:
        """Returns an iterator over every change, as `Dict.changes` does."""
        return BlockingWatch(self._run, lambda one: one.changes(since=since, prefix=prefix))

    # ---- generated from `Dict` by tools/generate_blocking.py; do not edit --------------------------------------------

    def entry(self, key: str) -> Entry[V] | None:
        """Returns the value of a key with its version, or None."""
        return self._run("entry()", lambda handle: handle.entry(key))

    def set(self, key: str, value: V, *, ttl: Duration | None = None, if_version: int | None = None) -> int:
        """Sets a key, and returns its new version.

        See `Dict.set` for details.
        """
        return self._run("set()", lambda handle: handle.set(key, value, ttl=ttl, if_version=if_version))

    def replace(self, key: str, value: V, *, ttl: Duration | None = None) -> bool:
        """Sets a key only if it exists, and returns whether it does. `ttl` works as in `set`."""
        return self._run("replace()", lambda handle: handle.replace(key, value, ttl=ttl))

    def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed. `if_version` works as in `set`."""
        return self._run("delete()", lambda handle: handle.delete(key, if_version=if_version))

    def update(self, values: Mapping[str, V], *, ttl: Duration | None = None) -> int:
        """Sets several keys atomically, and returns their new version."""
        return self._run("update()", lambda handle: handle.update(values, ttl=ttl))

    def increment(self, key: str, amount: int = 1, *, ttl: Duration | None = None, create: bool = True) -> int:
        """Adds to an integer atomically, and returns the sum.

        See `Dict.increment` for details.
        """
        return self._run("increment()", lambda handle: handle.increment(key, amount, ttl=ttl, create=create))

    def hit_sliding_window(
        self, key: str, amount: int = 1, *, limit: int, previous: str, weight: float, ttl: Duration
    ) -> bool:
        """Counts a hit in a sliding window, unless it would exceed the limit. Returns whether it was counted.

        See `Dict.hit_sliding_window` for details.
        """
        return self._run(
            "hit_sliding_window()",
            lambda handle: handle.hit_sliding_window(
                key, amount, limit=limit, previous=previous, weight=weight, ttl=ttl
            ),
        )

    def hit_moving_window(
        self, key: str, amount: int = 1, *, limit: int, window: Duration, now: float | None = None
    ) -> bool:
        """Records a hit in a moving window, unless it would exceed the limit. Returns whether it was recorded.

        See `Dict.hit_moving_window` for details.
        """
        return self._run(
            "hit_moving_window()",
            lambda handle: handle.hit_moving_window(key, amount, limit=limit, window=window, now=now),
        )

    def ttl(self, key: str) -> float | None:
        """Returns the seconds until a key expires: `math.inf` if it has no TTL, and None if it does not exist."""
        return self._run("ttl()", lambda handle: handle.ttl(key))

    def touch(self, key: str, ttl: Duration | None) -> bool:
        """Makes a key expire `ttl` from now, or never if that is None. Returns whether the key exists.

        See `Dict.touch` for details.
        """
        return self._run("touch()", lambda handle: handle.touch(key, ttl))

    def clear(self, prefix: str = "") -> int:
        """Deletes all keys, or the keys that start with `prefix`, and returns their number.

        See `Dict.clear` for details.
        """
        return self._run("clear()", lambda handle: handle.clear(prefix))

    def size(self) -> int:
        """Returns the number of keys."""
        return self._run("size()", lambda handle: handle.size())

    def set_max_size(self, max_size: Size | None) -> None:
        """Makes this dict a cache with a size limit, such as `"64MiB"`, or with None an ordinary dict again.

        See `Dict.set_max_size` for details.
        """
        self._run("set_max_size()", lambda handle: handle.set_max_size(max_size))

    def cache_info(self) -> CacheInfo | None:
        """Returns the `size` and `max_size` of this cache in bytes, or None if the dict is not a cache."""
        return self._run("cache_info()", lambda handle: handle.cache_info())

    def scan(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = DEFAULT_SCAN_KEYS
    ) -> list[KeyEntry[V]]:
        """Returns one page of keys with their values and versions, sorted by Unicode code point.

        See `Dict.scan` for details.
        """
        return self._run("scan()", lambda handle: handle.scan(prefix, after=after, limit=limit))

    def contents(self, prefix: str = "") -> Contents[V]:
        """Returns a consistent copy of the whole dict, or of the keys that start with `prefix`."""
        return self._run("contents()", lambda handle: handle.contents(prefix))


class BlockingTransaction[V = Any]:
    """The reads and pending writes of one attempt at a `BlockingDict.transaction`."""

    def __init__(self, of: BlockingDict[V], transaction: Transaction[V]) -> None:
        self._of = of
        self._transaction = transaction

    @overload
    def get(self: BlockingTransaction[NoReturn], key: str, default: Any = None) -> Any: ...
    @overload
    def get(self, key: str) -> V | None: ...
    @overload
    def get[T](self, key: str, default: T) -> V | T: ...
    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`."""
        return self._of._run("get()", lambda _: self._transaction.get(key, default))

    def set(self, key: str, value: V, *, ttl: Duration | None = None) -> None:
        """Sets a key when the transaction commits. `ttl` works as in `Dict.set`."""
        self._transaction.set(key, value, ttl=ttl)

    def delete(self, key: str) -> None:
        """Deletes a key when the transaction commits."""
        self._transaction.delete(key)
