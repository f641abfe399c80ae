"""Async handles for shared dicts."""

import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple, NoReturn, overload

from ..._errors import InvalidArgument, Refused
from ..._ffi.durations import Duration
from ..._ffi.timeouts import Timeout
from ..._model.sizes import Size
from .._common.paging import wanted
from .._common.part import Values
from .._common.typed import ValueCodec
from .._common.values import result_of, size_of, text_of, time_of
from . import history
from .caches import CacheInfo
from .calls import DictCalls, StoredDict, back_off
from .feed import PAGE_KEYS, Copies, Copy
from .feed import BeginAgain as BeginAgain
from .items import Item
from .state import Dicts

DEFAULT_SCAN_KEYS: Final = 1000


class Entry[V = Any](NamedTuple):
    """A key's value, and the version in which it was set."""

    value: V
    version: int


class KeyEntry[V = Any](NamedTuple):
    """A key that a scan has found, with its value and version."""

    key: str
    value: V
    version: int


class Change[V = Any](NamedTuple):
    """A change of a key. If the key was deleted or has expired, `deleted` is true and the value is None.

    Every change has its own `version`, which you can pass to `changes(since=…)` and as `if_version`.
    """

    key: str
    value: V
    version: int
    deleted: bool


class Contents[V = Any](dict[str, V]):
    """A consistent copy of a dict. Follow later changes with `changes(since=contents.version)`."""

    version: int


class Dict[V = Any]:
    """A replicated key-value map. Keys are strings. Values must have the dict's type, or without one be
    JSON-serializable or bytes.
    """

    def __init__(self, calls: DictCalls, name: str, limit: Timeout, codec: ValueCodec[V]) -> None:
        self.name = text_of("dict()", name)
        self._stored = StoredDict(calls, name, limit, codec)

    # The first overload matches only a dict without a type, whose results stay `Any`.
    @overload
    async def get(self: Dict[NoReturn], key: str, default: Any = None) -> Any: ...
    @overload
    async def get(self, key: str) -> V | None: ...
    @overload
    async def get[T](self, key: str, default: T) -> V | T: ...
    async def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`."""
        item = await self._stored.read(key)
        return default if item is None else self._stored.decode(key, item.data)

    async def entry(self, key: str) -> Entry[V] | None:
        """Returns the value of a key with its version, or None."""
        item = await self._stored.read(key)
        return None if item is None else Entry(self._stored.decode(key, item.data), item.version)

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Returns the values of those keys that exist. Up to 1,000 keys and 1 MiB are read atomically."""
        if isinstance(keys, (str, bytes)) or not isinstance(keys, Iterable):
            raise InvalidArgument(f"get_many(): expected a list of keys, not {keys!r}")
        keys = [text_of("dict key", key) for key in keys]
        items = await self._stored.find(keys)
        return {key: self._stored.decode(key, item.data) for key, item in zip(keys, items) if item is not None}

    async def set(self, key: str, value: V, *, ttl: Duration | None = None, if_version: int | None = None) -> int:
        """Sets a key, and returns its new version.

        Args:
            key: The key to set.
            value: The value.
            ttl: The time after which the key expires, unless it is set again.
            if_version: Compare-and-swap: set the key only if it still has this version. 0 means that it must not
                exist.

        Raises:
            Refused: The key's version differs from `if_version`. The error's `code` is `changed`. It is
                `unknown_field` if the write could lose a stored field that the dict's type does not declare.
        """
        data = self._stored.encode(key, value)
        ttls = {} if ttl is None else {key: time_of("ttl", ttl)}
        if if_version is None:
            return await self._stored.store({key: data}, ttls)
        return await self._stored.store_if_unchanged(key, data, if_version, ttls)

    async def replace(self, key: str, value: V, *, ttl: Duration | None = None) -> bool:
        """Sets a key only if it exists, and returns whether it does. `ttl` works as in `set`."""
        data, seconds = self._stored.encode(key, value), None if ttl is None else time_of("ttl", ttl)
        return await self._stored.replace(key, data, seconds)

    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed. `if_version` works as in `set`."""
        values: dict[str, bytes | None] = {text_of("dict key", key): None}
        if if_version is None:
            return await self._stored.write(values, {}, {}) != 0
        await self._stored.write(values, {key: if_version}, {})
        return if_version != 0

    async def update(self, values: Mapping[str, V], *, ttl: Duration | None = None) -> int:
        """Sets several keys atomically, and returns their new version."""
        data = {key: self._stored.encode(key, value) for key, value in values.items()}
        ttls = {} if ttl is None or not data else dict.fromkeys(data, time_of("ttl", ttl))
        return await self._stored.store(data, ttls)

    async def increment(self, key: str, amount: int = 1, *, ttl: Duration | None = None, create: bool = True) -> int:
        """Adds to an integer atomically, and returns the sum.

        Args:
            key: The key. If it does not exist, it starts at 0.
            amount: The number to add, which may be negative.
            ttl: The TTL of the key if this call creates it. An existing key keeps its own.
            create: Whether to create a key that does not exist.

        Raises:
            Refused: With the `code` `missing` if the key does not exist and `create` is false, `not_an_integer` if it
                has another value, and `overflow` if the sum exceeds 64 bits.
        """
        self._stored.codec.check_integers("increment()")
        seconds = None if ttl is None else time_of("ttl", ttl)
        return await self._stored.part.call(
            Dicts.increment_key, self.name, text_of("dict key", key), amount, seconds, create
        )

    async def hit_sliding_window(
        self, key: str, amount: int = 1, *, limit: int, previous: str, weight: float, ttl: Duration
    ) -> bool:
        """Counts a hit in a sliding window, unless it would exceed the limit. Returns whether it was counted.

        Args:
            key: The counter of the current period.
            amount: The cost of the hit.
            limit: The most that the window may hold.
            previous: The counter of the previous period.
            weight: The share of that period that is still in the window, from 0 to 1.
            ttl: The TTL of `key` if this call creates it.
        """
        self._stored.codec.check_integers("hit_sliding_window()")
        key, previous, seconds = text_of("dict key", key), text_of("previous", previous), time_of("ttl", ttl)
        return await self._stored.part.call(
            Dicts.hit_sliding_window, self.name, key, amount, limit, previous, weight, seconds
        )

    async def hit_moving_window(
        self, key: str, amount: int = 1, *, limit: int, window: Duration, now: float | None = None
    ) -> bool:
        """Records a hit in a moving window, unless it would exceed the limit. Returns whether it was recorded.

        Args:
            key: The name of the window. It owns all keys that start with this name and a tab.
            amount: The cost of the hit.
            limit: The most that the window may hold.
            window: The length of the window.
            now: The time of the hit, by default `time.time()`.
        """
        key, seconds, now = text_of("dict key", key), time_of("window", window), time.time() if now is None else now
        return await self._stored.part.call(Dicts.hit_moving_window, self.name, key, amount, limit, seconds, now)

    async def ttl(self, key: str) -> float | None:
        """Returns the seconds until a key expires: `math.inf` if it has no TTL, and None if it does not exist."""
        return await self._stored.part.call(Dicts.key_ttl, self.name, text_of("dict key", key))

    async def touch(self, key: str, ttl: Duration | None) -> bool:
        """Makes a key expire `ttl` from now, or never if that is None. Returns whether the key exists.

        The key keeps its value and version, and watchers are not notified.
        """
        seconds = None if ttl is None else time_of("ttl", ttl)
        return await self._stored.part.call(Dicts.touch_key, self.name, text_of("dict key", key), seconds)

    async def clear(self, prefix: str = "") -> int:
        """Deletes all keys, or the keys that start with `prefix`, and returns their number.

        Keys are deleted in order, 1,000 at a time, so a key that is set meanwhile may remain. After an error, call it
        again.
        """
        total, after, prefix = 0, None, text_of("prefix", prefix)
        while True:
            count, after = await self._stored.part.call(Dicts.clear_keys, self.name, prefix, after)
            total += count
            if after is None:
                return total

    async def size(self) -> int:
        """Returns the number of keys."""
        return await self._stored.part.call(Dicts.key_count, self.name)

    async def set_max_size(self, max_size: Size | None) -> None:
        """Makes this dict a cache with a size limit, such as `"64MiB"`, or with None an ordinary dict again.

        A cache evicts the keys that were written longest ago when it exceeds its limit, and also when the cluster or its
        prefix is close to its quota. The limit is stored in the cluster, and applies to all clients.
        """
        size = None if max_size is None else size_of("set_max_size()", max_size)
        await self._stored.part.call(Dicts.limit_cache, self.name, size)

    async def cache_info(self) -> CacheInfo | None:
        """Returns the `size` and `max_size` of this cache in bytes, or None if the dict is not a cache."""
        return await self._stored.part.call(Dicts.cache_info, self.name)

    async def scan(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = DEFAULT_SCAN_KEYS
    ) -> list[KeyEntry[V]]:
        """Returns one page of keys with their values and versions, sorted by Unicode code point.

        A key that exists during a whole scan is on exactly one of its pages.

        Args:
            prefix: Return only the keys that start with this text.
            after: Return only the keys after this one, such as the last key of the previous page.
            limit: The size of the page, or None for all keys. A shorter page is the last.
        """
        most = wanted(limit)
        prefix, after = text_of("prefix", prefix), None if after is None else text_of("after", after)
        found: list[KeyEntry[V]] = []
        while size := min(most - len(found), PAGE_KEYS):
            page = await self._stored.part.call(Dicts.key_page, self.name, prefix, after, size)
            found += [KeyEntry(key, self._stored.decode(key, data), version) for key, data, version in page.items]
            if (after := page.next) is None:
                break
        return found

    async def contents(self, prefix: str = "") -> Contents[V]:
        """Returns a consistent copy of the whole dict, or of the keys that start with `prefix`."""
        if text_of("prefix", prefix):
            copy = Copy(feed := self._stored.feed(prefix, 0, retries=False))
            await copy.update()
            data, version = copy.data, feed.since or 0
        else:
            items, version = await self._stored.part.call(Dicts.contents, self.name)
            data = {key: item.data for key, item in items.items()}
        found = Contents(self._stored.decoded(data))
        found.version = version
        return found

    async def transaction[T](self, work: Callable[[Transaction[V]], Awaitable[T]]) -> T:
        """Runs `work` as an atomic transaction over several keys, and returns its result.

        Transactions are optimistic: `work` is called again if another client changes a key that it has read. If
        `work` raises, nothing is written.

        Example:
            ```python
            async def move(money: Transaction) -> None:
                money.set("ann", await money.get("ann") - 10)
                money.set("bob", await money.get("bob") + 10)

            await accounts.transaction(move)
            ```
        """
        tries = 0
        while True:
            transaction = Transaction(self)
            try:
                result = await result_of(work(transaction))
            except Exception:
                if await transaction._ends(tries, has_failed=True):
                    raise
            else:
                if await transaction._ends(tries, has_failed=False):
                    return result
            tries += 1

    @overload
    def watch(self, *, prefix: str = "") -> Values[dict[str, V]]: ...
    @overload
    def watch(self: Dict[NoReturn], key: str, default: Any = None) -> Values[Any]: ...
    @overload
    def watch(self, key: str) -> Values[V | None]: ...
    @overload
    def watch[T](self, key: str, default: T) -> Values[V | T]: ...
    def watch(self, key: str | None = None, default: Any = None, *, prefix: str = "") -> Values[Any]:
        """Returns an async iterator that yields a key's current value, and a new one whenever it changes.

        Without a key, it yields the whole dict, or the keys that start with `prefix`. Values that follow each other
        quickly may be skipped, but the latest always arrives.
        """
        if key is None:
            return Values(Copies(self._stored.feed(text_of("prefix", prefix), None)), self._stored.decoded)
        if prefix:
            raise InvalidArgument("watch(): pass either a key or a prefix, not both")
        return Values(
            self._stored.part.watch(Dicts.data, self.name, key),
            lambda data: default if data is None else self._stored.decode(key, data),
        )

    def changes(self, *, since: int | None = None, prefix: str = "") -> Changes[V]:
        """Returns an async iterator that yields every change exactly once, after version `since` or from now on. With
        `prefix`, it yields only the changes of keys that start with it.

        Raises:
            BeginAgain: Some of the changes are no longer retained, a restore has undone the version `since`, the cluster
                has never reached it, or a repair has replaced the state.
        """
        return Changes(self._stored, since, text_of("prefix", prefix))


class Transaction[V = Any]:
    """The reads and pending writes of one attempt at a `Dict.transaction`."""

    def __init__(self, of: Dict[V]) -> None:
        self._of = of._stored
        self._reads: dict[str, Item | None] = {}
        self._versions: dict[str, int] = {}
        self._values: dict[str, bytes | None] = {}
        self._ttls: dict[str, float] = {}
        #: These keys inherit no unknown fields if they are set again.
        self._deleted: set[str] = set()

    @overload
    async def get(self: Transaction[NoReturn], key: str, default: Any = None) -> Any: ...
    @overload
    async def get(self, key: str) -> V | None: ...
    @overload
    async def get[T](self, key: str, default: T) -> V | T: ...
    async def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or `default`. It sees the transaction's own writes, and reading
        a key again returns the same value."""
        if key in self._values:
            data = self._values[key]
            return default if data is None else self._of.decode(key, data)
        if key not in self._reads:
            # Another task of this transaction may read the key concurrently. The first result wins.
            self._reads.setdefault(key, await self._of.read(key))
        item = self._reads[key]
        self._versions[key] = 0 if item is None else item.version
        return default if item is None else self._of.decode(key, item.data)

    def set(self, key: str, value: V, *, ttl: Duration | None = None) -> None:
        """Sets a key when the transaction commits. `ttl` works as in `Dict.set`."""
        self._values[key] = self._of.encode(key, value)
        self._ttls.pop(key, None)
        if ttl is not None:
            self._ttls[key] = time_of("ttl", ttl)

    def delete(self, key: str) -> None:
        """Deletes a key when the transaction commits."""
        self._values[key] = None
        self._deleted.add(key)

    async def _keep_unknown_fields(self) -> None:
        """Merges the records into the stored ones, which must not change until the commit."""
        values = {key: data for key, data in self._values.items() if data is not None and key not in self._deleted}
        unread = [key for key in values if key not in self._reads]
        self._reads.update(zip(unread, await self._of.find(unread)))

        for key, data in values.items():
            item = self._reads[key]
            self._versions[key] = 0 if item is None else item.version
            self._values[key] = self._of.merge(key, item, data)

    async def _ends(self, tries: int, *, has_failed: bool) -> bool:
        """Commits the transaction. Returns False if it must be retried because another client changed a key that it
        read. If the work has failed, this only checks for such a conflict, since the cause may be an
        inconsistent view of the keys."""
        if has_failed:
            self._values, self._ttls = {}, {}
        if self._of.codec.has_records:
            await self._keep_unknown_fields()
        if self._versions or self._values:
            try:
                await self._of.write(self._values, self._versions, self._ttls)
            except Refused as refused:
                if refused.code != "changed":
                    raise
                await back_off(tries)
                return False
        return True


class Changes[V = Any](AsyncIterator[Change[V]]):
    """Yields every change of a dict, in order. It waits while there is no leader."""

    def __init__(self, of: StoredDict[V], since: int | None, prefix: str) -> None:
        self._of = of
        self._feed = of.feed(prefix, since)
        self._found: deque[history.Change] = deque()

    async def __anext__(self) -> Change[V]:
        while not self._found:
            if self._feed.is_current or self._feed.since is None:
                await self._feed.wait()
            self._found += await self._feed.read()
        _, key, data, version = self._found.popleft()
        value: Any = None if data is None else self._of.decode(key, data)
        return Change(key, value, version, data is None)
