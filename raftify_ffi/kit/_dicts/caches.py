"""The dicts that are caches: their size limits, and the order in which their keys are evicted.

A cache has an index of its keys by version, which is the order in which they were written. Snapshots do not store it. A
dict that becomes a cache is indexed a page at a time, and evicts nothing until that is done.
"""

import heapq
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Annotated, Any, Final

from ... import Refused, Replicated
from ..._capacity.ledger import Account
from ..._classes.definition.format_markers import Derived
from ..._classes.timed import Alarms
from ..._tables.byte_table import ByteTable
from ..._tables.field import PIECE_ENTRIES
from ..._tables.keys import decode_text, encode_text
from ..._tables.typed import Table
from ..._values.types.table_types import TableBacked
from .._common.declaration import is_within_exemption
from .._common.steps import max_step_chars
from .items import Item, Items

#: The prefix of the alarm that continues to index or shrink a cache. The alarms of keys start with a digit.
CACHE_ALARM_PREFIX: Final = "_cache "
#: What a key counts for in the size of its cache, in addition to its own length and that of its value.
_KEY_OVERHEAD_BYTES: Final = 100
#: The most keys that one step indexes or evicts, in addition to those that its command has written.
_MAX_KEYS_PER_STEP: Final = 1000
#: Evicting for a quota visits every cache.
_MAX_CACHES: Final = 10_000
_EMPTY_INDEX_BYTES: Final = 600
_VERSION_BYTES: Final = 8

#: Takes the name of a dict, its new values with None for a deleted key, and their TTLs.
_Write = Callable[[str, dict[str, bytes | None], dict[str, float]], int]


@dataclass(frozen=True)
class CacheInfo:
    """The size of a cache and its limit, in bytes."""

    size: int
    max_size: int


@dataclass(slots=True)
class _Cache:
    max_size: int
    #: The last key in the index, until it has them all.
    last_key: str | None
    size: int = 0
    #: The size of each key, by its version and the key.
    index: ByteTable = field(default_factory=ByteTable)

    def oldest(self, name: str) -> Iterator[tuple[bytes, str, bytes]]:
        return ((position, name, size) for position, size in self.index.scan())


class _Indexes(TableBacked, Account):
    """The caches by name, as one container that knows its size."""

    __slots__ = ("caches", "evicted")

    def __init__(self) -> None:
        super().__init__()
        self.caches: dict[str, _Cache] = {}
        #: How many keys this node has evicted, by reason. It is only a metric, and not part of the state.
        self.evicted = Counter[str]()

    def __getstate__(self) -> tuple[Any, ...]:
        return None, {"caches": self.caches}

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        Account.__init__(self)
        self.caches, self.evicted = state[1]["caches"], Counter()
        self.size = self.usage("")

    def add(self, name: str, cache: _Cache) -> None:
        self.caches[name] = cache
        self.charge(name, _EMPTY_INDEX_BYTES)

    def remove(self, name: str) -> None:
        self.charge(name, -_EMPTY_INDEX_BYTES - self.caches.pop(name).index.size)

    def usage(self, start: str) -> float:
        return sum(
            cache.index.size + _EMPTY_INDEX_BYTES for name, cache in self.caches.items() if name.startswith(start)
        )

    def __len__(self) -> int:
        return len(self.caches)

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        for name, cache in sorted(self.caches.items()):
            head = encode_text(name) + b"\0"
            summary = b"", repr((cache.max_size, cache.last_key, cache.size)).encode()
            rows = ((head + position, value) for position, value in chain([summary], cache.index.scan()))
            yield from (row for row in rows if row[0] >= start)


def _size_of(key: str, data: bytes) -> int:
    return len(encode_text(key)) + len(data) + _KEY_OVERHEAD_BYTES


def _position(key: str, item: Item) -> bytes:
    return item.version.to_bytes(_VERSION_BYTES, "big") + encode_text(key)


class Caches(Replicated):
    """Chooses the keys to evict. `Dicts` deletes them, and reports every change of a cache to `record`."""

    #: By dict: the `max_size` and `last_key` of its `_Cache`.
    limits: Table[str, tuple[int, str | None]]
    _indexes: Annotated[_Indexes, Derived(_Indexes)]

    def __init__(self) -> None:
        self.limits = Table()

    @property
    def evicted(self) -> Counter[str]:
        return self._indexes.evicted

    def has(self, name: str) -> bool:
        return name in self._indexes.caches

    def may_add(self) -> bool:
        """Returns whether another dict may become a cache at the quota. Eviction frees all but the empty index."""
        return is_within_exemption(_EMPTY_INDEX_BYTES * len(self._indexes), _EMPTY_INDEX_BYTES, self._indexes)

    def info(self, name: str) -> CacheInfo | None:
        cache = self._indexes.caches.get(name)
        return None if cache is None else CacheInfo(cache.size, cache.max_size)

    def empty_examples(self, prefix: str, min_size: int) -> list[str]:
        """Returns the names of a few empty caches, which no listing shows, if all caches take that much when empty."""
        caches = self._indexes.caches
        if _EMPTY_INDEX_BYTES * len(caches) < min_size:
            return []
        return list(islice((name for name, cache in caches.items() if not cache.size and name.startswith(prefix)), 3))

    # ---- declaring and indexing --------------------------------------------------------------------------------------

    def set_limit(self, name: str, max_size: int | None, items: Items) -> None:
        caches = self._indexes.caches
        if (cache := caches.get(name)) is not None:
            if max_size is None:
                self._indexes.remove(name)
                del self.limits[name]
            else:
                cache.max_size = max_size
                self.limits[name] = max_size, cache.last_key
        elif max_size is not None:
            if len(caches) >= _MAX_CACHES:
                raise Refused(
                    f"the cluster already has {_MAX_CACHES:,} caches, which is the limit; call set_max_size(None) on "
                    "the caches that you no longer use",
                    code="too_many",
                    data={"limit": _MAX_CACHES},
                )
            self._indexes.add(name, _Cache(max_size, None))
            self._index_page(name, items)

    def continue_indexing(self, name: str, items: Items) -> None:
        if (cache := self._indexes.caches.get(name)) is not None and cache.last_key is not None:
            self._index_page(name, items)

    def _index_page(self, name: str, items: Items) -> None:
        cache = self._indexes.caches[name]
        after, cache.last_key = cache.last_key, None
        for count, (key, item) in enumerate(items.scan_stored(name, after), 1):
            self.record(name, key, None, item)
            if count == _MAX_KEYS_PER_STEP:
                cache.last_key = key
                break
        self.limits[name] = cache.max_size, cache.last_key

    def rebuild(self, items: Items) -> Iterator[None]:
        """Builds the indexes after a restore."""
        for name, (max_size, last_key) in self.limits.items():
            self._indexes.add(name, _Cache(max_size, last_key))
            for count, (key, item) in enumerate(items.scan_stored(name, None)):
                self.record(name, key, None, item)
                if not count % PIECE_ENTRIES:
                    yield

    def record(self, name: str, key: str, old: Item | None, new: Item | None) -> None:
        cache = self._indexes.caches[name]
        if cache.last_key is not None and key > cache.last_key:
            return
        before = cache.index.size
        if old is not None:
            cache.size -= _size_of(key, old.data)
            cache.index.pop(_position(key, old))
        if new is not None:
            cache.size += (size := _size_of(key, new.data))
            cache.index.put(_position(key, new), b"%x" % size)
        self._indexes.charge(name, cache.index.size - before)

    # ---- evicting ----------------------------------------------------------------------------------------------------

    def shrink(self, name: str, written: Mapping[str, bytes | None], alarms: Alarms, write: _Write) -> None:
        """Evicts keys if the dict is a cache above its limit. An alarm continues what is too much for one command."""
        if name in self._indexes.caches and self.has_work(name):
            if keys := self.excess(name, written):
                write(name, dict.fromkeys(keys), {})
                self.evicted["max_size"] += len(keys)
            if self.has_work(name) and (alarm := CACHE_ALARM_PREFIX + name) not in alarms.fresh:
                alarms._set(alarm, 0.0)

    def has_work(self, name: str) -> bool:
        """Returns whether a cache has yet to be indexed, or exceeds its limit."""
        cache = self._indexes.caches.get(name)
        return cache is not None and (cache.last_key is not None or cache.size > cache.max_size)

    def excess(self, name: str, written: Mapping[str, bytes | None]) -> list[str]:
        """Returns the keys to evict after a write. One that exceeds the limit by itself displaces no others."""
        cache = self._indexes.caches.get(name)
        if cache is None or cache.last_key is not None or cache.size <= cache.max_size:
            return []
        sizes = ((key, _size_of(key, data)) for key, data in written.items() if data is not None)
        evicted = {key: size for key, size in sizes if size > cache.max_size}
        left = cache.size - sum(evicted.values())
        # A step evicts as much as its command has written, in addition to its own limits.
        chars_left = max_step_chars(self) + sum(map(len, written))
        for position, size in islice(cache.index.scan(), _MAX_KEYS_PER_STEP + len(written)):
            if left <= cache.max_size or chars_left <= 0:
                break
            if (key := decode_text(position[_VERSION_BYTES:])) not in evicted:
                evicted[key] = int(size, 16)
                left -= evicted[key]
                chars_left -= len(key)
        return list(evicted)

    def _indexed(self, prefix: str) -> Iterator[tuple[str, _Cache]]:
        caches = self._indexes.caches.items()
        return ((name, cache) for name, cache in caches if cache.last_key is None and name.startswith(prefix))

    def evictable_size(self, prefix: str) -> int:
        return sum(cache.size for _, cache in self._indexed(prefix))

    def oldest(self, prefix: str, size: int) -> dict[str, list[str]]:
        """Returns the oldest keys of the caches whose names start with `prefix`, by name, until they add up to `size`."""
        found: dict[str, list[str]] = {}
        merged = heapq.merge(*(cache.oldest(name) for name, cache in self._indexed(prefix) if cache.size))
        chars_left = max_step_chars(self)
        for position, name, key_size in islice(merged, _MAX_KEYS_PER_STEP):
            found.setdefault(name, []).append(key := decode_text(position[_VERSION_BYTES:]))
            if (size := size - int(key_size, 16)) <= 0 or (chars_left := chars_left - len(key)) <= 0:
                break
        return found
