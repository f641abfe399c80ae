"""The state machine for dicts, whose keys have versions and optional TTLs.

Versions increase with every write and are never reused, even if a key is deleted and set again.

In library format 1, a write and all its changes have the index of their log entry as their version. From format 2,
every change has a version of its own, so a reader can resume after any of them. A write of several keys takes
consecutive versions, and all its keys get the last one. That version is chosen so that its lowest set bit covers the
others, which lets `if_version` recognise them without storing anything.

The commands and queries are declared here, because the log stores their names. `items.py` stores the keys, `history.py`
retains their changes, `caches.py` evicts them, and `windows.py` has the algorithms of the rate limits.
"""

import math
import time
from collections.abc import Iterable, Iterator
from itertools import accumulate, compress, islice, repeat
from typing import Annotated, Any, ClassVar, Final, Literal, NamedTuple

from msgspec import Meta, msgpack

from ... import Refused, Timed, command, query
from ..._capacity.eviction import Evictable
from ..._capacity.ledger import text_size
from ..._capacity.plan import retained_for_quota
from ..._classes.definition.costs import collect_result, costs, reserve_result
from ..._classes.definition.format_markers import Added, Derived, added_in, internal_in
from ..._classes.definition.signature import wrong_call
from ..._context.moment import RUNNING, Moment
from ..._formats import (
    CHANGE_VERSION_FORMAT,
    DECLARED_WRITE_FORMAT,
    HISTORY_ERASURE_FORMAT,
    INLINE_TTL_FORMAT,
    PARTIAL_WRITE_FORMAT,
)
from ..._old_data.format_1_messages import message_in
from .._common.declaration import kit_part
from .._common.declared_fields import DeclaredFields, decode_fields
from .._common.lengths import MAX_KEY_CHARS, MAX_NAME_CHARS, check_length, check_name
from .._common.rows import pair, unpair
from .._common.steps import KEY_STEP_BYTES, max_step_chars
from .._common.values import Seconds
from . import history
from .caches import CACHE_ALARM_PREFIX, CacheInfo, Caches
from .growth import declared_write_growth, replacement_growth, touch_growth, write_growth
from .history import MAX_REPLY_BYTES, Change, Changes, Recorder
from .items import QUOTED_CHARS, Item, Items, describe_key, incremented
from .windows import exceeds_sliding_window, moving_window_hit

#: The maximum number of keys or names in a page.
MAX_PAGE_KEYS: Final = 10_000
#: The maximum number of keys that one command of `clear` deletes. The application is blocked while it runs.
_MAX_CLEARED_KEYS: Final = 1000
#: A write that would report more prefixes than this reports a change of all of them instead.
_MAX_REPORTED_PREFIXES: Final = 20_000
#: The most stored bytes that `write_declared` decodes.
_MAX_INSPECTED_BYTES: Final = 1 << 19
#: The result of `write_each` for a write that a subclass has rejected.
REJECTED: Final = -1

PageSize = Annotated[int, Meta(ge=1, le=MAX_PAGE_KEYS)]
_Bytes = Annotated[int, Meta(ge=1)]
_Share = Annotated[float, Meta(ge=0, le=1)]


class Contents(NamedTuple):
    """A whole dict, and the version of its newest change."""

    items: dict[str, Item]
    version: int


class KeyPage(NamedTuple):
    """Keys in order, each with its data and version."""

    items: list[tuple[str, bytes, int]]
    #: The key after which the next page starts, or None if this is the last page.
    next: str | None
    #: The version of the dict's newest change.
    version: int


class _Edit(NamedTuple):
    """A write that changes only the value or only the TTL of an existing key."""

    name: str
    key: str
    changes: Literal["value", "ttl"]


@kit_part
class Dicts(Timed):
    """The state machine behind `Dict`. Empty dicts are not stored.

    Every change that a client makes passes through `write`, so a subclass can override it to validate or record them.
    """

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("data", "all_data", "newest", "newest_with_prefix"))
    _PREFIX_QUERIES: ClassVar[tuple[str, ...]] = ("newest_with_prefix",)
    #: A key can be late by this delay, plus two polls of the leader and two commits.
    _MAX_START_DELAY_S: ClassVar[float] = 0.015
    #: The change history does not count towards the quota. It is bounded, and deleting keys does not shrink it.
    _UNMEASURED: ClassVar[tuple[str, ...]] = ("changes", "versions")

    items: Items
    #: The recent changes of all dicts by sequence number, and the lowest of these numbers.
    changes: dict[int, Change]
    oldest: int
    #: The total size of these changes in bytes.
    size: int
    #: By dict: the version of its newest discarded change, and of its newest change. For a dict without an entry, both
    #: are `gone`: the version of the last change that was discarded together with the entry of its empty dict.
    versions: dict[str, tuple[int, int]]
    gone: int
    #: The range of versions that were assigned to single changes. Both are 0 before the first such write.
    _first_version: Annotated[int, Added(2, int)]
    _last_version: Annotated[int, Added(2, int)]
    #: The version of the last checkpoint, and how many bytes of history remain until the next one.
    _checkpoint_version: Annotated[int, Added(2, int)]
    _checkpoint_room: Annotated[int, Added(2, int)]
    #: The sum of `history.extra_size` over `changes`. It counts towards their limit from library format 4.
    _extra_history_size: Annotated[int, Derived(int)]
    _caches: Annotated[Caches, Added(3, Caches)]
    #: The edit that is passing through `write`, whose parameters cannot express it. None between commands.
    _running_edit: Annotated[_Edit | None, Derived(lambda: None)]

    def __init__(self) -> None:
        super().__init__()
        self.items = Items()
        self.changes, self.oldest, self.size = {}, 0, 0
        self.versions, self.gone = {}, 0

    def _own_alarms(self) -> Items | None:
        return self.items if self.raft._format >= INLINE_TTL_FORMAT else None

    def _max_alarm_chars(self) -> float:
        return max_step_chars(self)

    def _finish_loading(self) -> Iterator[None]:
        yield from super()._finish_loading()
        self._extra_history_size = sum(history.extra_size(one.name, one.key) for one in self.changes.values())
        yield
        yield from self._caches.rebuild(self.items)

    # ---- writes ------------------------------------------------------------------------------------------------------

    def _needs_no_room(self, name: str, values: dict[str, bytes | None]) -> bool:
        """Returns whether a write sets no more keys and bytes than it deletes or replaces."""
        added = [len(key) + len(data) for key, data in values.items() if data is not None]
        removed = [len(key) + len(item.data) for key in values if added and (item := self.items.get(name, key))]
        return len(added) <= len(removed) and sum(added) <= sum(removed)

    def _adds_nothing(
        self, name: str, values: dict[str, bytes | None], versions: dict[str, int], ttls: dict[str, Seconds]
    ) -> bool:
        if self._conflict(name, versions) is not None:
            return True
        return self._needs_no_room(name, values) and self.items.may_set_ttls(name, ttls, values)

    def _may_touch(self, name: str, key: str, ttl: Seconds | None) -> bool:
        return ttl is None or not self.items.has(name, key) or self.items.may_set_ttls(name, [key], [key])

    def _conflict(self, name: str, versions: dict[str, int]) -> tuple[str, int] | None:
        """Returns the first key that does not have the given version, and the version that it has."""
        for key, version in sorted(versions.items()):
            item = self.items.get(name, key)
            has = 0 if item is None else item.version
            if version != has and not self._is_same_write(version, has):
                return key, has
        return None

    def _check_lengths(self, name: str, values: dict[str, bytes | None], ttls: dict[str, Seconds]) -> None:
        if len(name) > MAX_NAME_CHARS and any(data is not None for data in values.values()):
            check_name(self, "dict name", name, exists=bool(self.items.count(name)), copies=len(ttls))
        for key in values:
            if len(key) > MAX_KEY_CHARS and values[key] is not None and not self.items.has(name, key):
                check_length(self, "dict key", key, MAX_KEY_CHARS)

    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES, growth=write_growth)
    @command(frees_space=_adds_nothing)
    def write(
        self, name: str, values: dict[str, bytes | None], versions: dict[str, int], ttls: dict[str, Seconds]
    ) -> int:
        """Sets keys, deletes those whose value is None, and returns the new version.

        Nothing changes unless every key in `versions` has the given version, where 0 means that the key must not exist.
        Keys in `ttls` expire after that many seconds, unless they are set again.
        """
        self._check_lengths(name, values, ttls)
        if versions and (conflict := self._conflict(name, versions)):
            key, has = conflict
            text = message_in(
                self.raft._format,
                "key {key!r} in the dict {name!r} has version {actual}, not the expected {expected}; "
                "read it again and retry",
                key=key[:QUOTED_CHARS],
                name=name[:QUOTED_CHARS],
                actual=has,
                expected=versions[key],
            )
            raise Refused(text, code="changed", data={"version": has})
        version = self._write(name, values, ttls)
        self._caches.shrink(name, values, self.alarms, self._write)
        return version

    @added_in(2)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES, growth=write_growth)
    @command(frees_space=lambda self, name, values, *_: all(data is None for data in values.values()))
    def write_each(
        self,
        name: str,
        values: dict[str, bytes | None],
        sizes: list[Annotated[int, Meta(ge=0)]],
        ttls: dict[str, Seconds],
    ) -> list[int]:
        """Makes several unconditional writes, and returns their versions. `sizes` splits `values` among them. The
        result is 0 for a write that only deletes one key, if that key does not exist. It is `REJECTED` for one of
        several writes if `write` raises `Refused`, because the earlier ones cannot be undone.
        """
        if sum(sizes) != len(values):
            raise wrong_call(f"the sizes add up to {sum(sizes)}, but there are {len(values)} values")
        self._check_lengths(name, values, ttls)
        if None not in values.values():
            return self._write_each(name, values, sizes, ttls)
        is_absent = [data is None and self.items.get(name, key) is None for key, data in values.items()]
        versions = self._write_each(name, values, sizes, ttls)
        return [
            0 if size == 1 and is_absent[end - 1] and one != REJECTED else one
            for one, size, end in zip(versions, sizes, accumulate(sizes))
        ]

    def _replaces_with_less(
        self, name: str, values: dict[str, bytes | None], sizes: list[int], ttls: dict[str, Seconds], fields: bytes
    ) -> bool:
        return len(sizes) == 1 and self._adds_nothing(name, values, {}, ttls)

    @added_in(DECLARED_WRITE_FORMAT)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES, growth=declared_write_growth)
    @command(frees_space=_replaces_with_less)
    def write_declared(
        self,
        name: str,
        values: dict[str, bytes | None],
        sizes: list[Annotated[int, Meta(ge=0)]],
        ttls: dict[str, Seconds],
        fields: bytes,
    ) -> list[int]:
        """Like `write_each`, but a write is also `REJECTED` unless the values that it replaces certainly have only the
        declared `fields`.
        """
        declared = decode_fields(fields)
        if sum(sizes) != len(values) or declared is None:
            raise wrong_call(
                "the sizes must add up to the number of values, and the fields must be a valid description"
            )

        covered = self._covered_keys(name, values, declared)
        left = iter(values)
        writes = [list(islice(left, size)) for size in sizes]
        are_accepted = [covered.issuperset(keys) for keys in writes]
        accepted = list(compress(writes, are_accepted))
        if not accepted:
            return [REJECTED] * len(sizes)

        values = {key: values[key] for keys in accepted for key in keys}
        ttls = {key: ttl for key, ttl in ttls.items() if key in values}
        versions = iter(self.write_each(name, values, list(map(len, accepted)), ttls))
        return [next(versions) if is_accepted else REJECTED for is_accepted in are_accepted]

    def _covered_keys(self, name: str, keys: Iterable[str], declared: DeclaredFields) -> set[str]:
        """Returns the keys that are absent, or have only these fields. It stops once it has read enough for one command."""
        covered, bytes_left = set(), _MAX_INSPECTED_BYTES
        for key in keys:
            item = self.items.get(name, key)
            bytes_left -= 0 if item is None else len(item.data)
            if bytes_left < 0:
                break
            if item is None or declared.cover(item.data):
                covered.add(key)
        return covered

    def _write_each(
        self, name: str, values: dict[str, bytes | None], sizes: list[int], ttls: dict[str, Seconds]
    ) -> list[int]:
        if set(sizes) != {1} or type(self) is not Dicts:  # a subclass may override `write`
            results, left = [], iter(values.items())
            for size in sizes:
                own = dict(islice(left, size))
                try:
                    results.append(self.write(name, own, {}, {key: ttls[key] for key in own if key in ttls}))
                except Refused:
                    if len(sizes) == 1:
                        raise
                    results.append(REJECTED)
            return results
        # Writes of one key take consecutive odd versions, so they can be stored in one pass.
        first = self._next_version(1, self.raft.index)
        versions = range(first, first + 2 * len(sizes), 2)
        self._last_version = versions[-1]
        self._store(self.raft, name, values, ttls, versions, versions)
        self._caches.shrink(name, values, self.alarms, self._write)
        return list(versions)

    @added_in(2)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES)
    @command(frees_space=lambda self, name, key, amount, ttl, create: not create or self.items.has(name, key))
    def increment_key(self, name: str, key: str, amount: int, ttl: Seconds | None, create: bool) -> int:
        """Adds to an integer, and returns the sum. An existing key keeps its TTL, and a new one gets `ttl`."""
        item = self.items.get(name, key)
        if item is None and not create:
            raise Refused(
                f"{describe_key(name, key)} does not exist; set it first, or pass create=True", code="missing"
            )
        total = incremented(name, key, item, amount)
        if item is None:
            self.write(name, {key: msgpack.encode(total)}, {}, {} if ttl is None else {key: ttl})
        else:
            self._write_edit(_Edit(name, key, "value"), msgpack.encode(total), None)
        return total

    @added_in(2)
    @costs(value_copies=4, step_bytes=KEY_STEP_BYTES, growth=touch_growth)
    @command(frees_space=_may_touch)
    def touch_key(self, name: str, key: str, ttl: Seconds | None) -> bool:
        """Replaces or removes the TTL of a key, and returns whether the key exists. Its version stays the same."""
        if (item := self.items.get(name, key)) is not None:
            self._write_edit(_Edit(name, key, "ttl"), item.data, ttl)
        return item is not None

    def _write_edit(self, edit: _Edit, data: bytes, ttl: Seconds | None) -> None:
        outer, self._running_edit = self._running_edit, edit
        try:
            self.write(edit.name, {edit.key: data}, {}, {} if ttl is None else {edit.key: ttl})
        finally:
            self._running_edit = outer

    @added_in(2)
    @costs(value_copies=3, step_bytes=KEY_STEP_BYTES)
    @command(frees_space=True)
    def clear_keys(self, name: str, prefix: str, after: str | None) -> tuple[int, str | None]:
        """Deletes a page of keys. Returns their number, and the `after` of the next page if there is one."""
        values: dict[str, bytes | None] = {}
        count, last, chars_left = 0, None, max_step_chars(self)
        for key, item in self.items.scan(name, prefix, after):
            if len(values) == _MAX_CLEARED_KEYS or chars_left <= 0:
                last = next(reversed(values))
                break
            values[key] = None
            count += item is not None
            chars_left -= len(key)
        if values:
            self.write(name, values, {}, {})
        return count, last

    def _replaces_in_place(self, name: str, key: str, data: bytes, ttl: Seconds | None) -> bool:
        item = self.items.get(name, key)
        return item is None or (len(data) <= len(item.data) and self._may_touch(name, key, ttl))

    @added_in(3)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES, growth=replacement_growth)
    @command(frees_space=_replaces_in_place)
    def replace_key(self, name: str, key: str, data: bytes, ttl: Seconds | None) -> bool:
        """Sets a key only if it exists, and returns whether it does."""
        if exists := self.items.get(name, key) is not None:
            self.write(name, {key: data}, {}, {} if ttl is None else {key: ttl})
        return exists

    def _next_version(self, changes: int, index: int) -> int:
        """Reserves versions for a write with this many changes, and returns the last one."""
        if not self._first_version:
            self._last_version = max([self.gone, *(newest for _, newest in self.versions.values())])
            self._first_version = self._last_version + 1
        span = 1 << max(changes - 1, 0).bit_length()
        # Following the log index keeps versions rising after a cluster is restored from a backup.
        lowest = max(self._last_version, index - 1) + span
        self._last_version = version = lowest + (span - lowest) % (2 * span)
        return version

    def _is_same_write(self, version: int, of_key: int) -> bool:
        """Returns whether `version` belongs to a change of the write that gave a key its version."""
        return 0 < self._first_version <= of_key and of_key - (of_key & -of_key) < version < of_key

    def _write(self, name: str, values: dict[str, bytes | None], ttls: dict[str, Seconds]) -> int:
        edit, keeps_ttl = self._running_edit, None
        if edit and edit.name == name and values.get(edit.key) is not None and (item := self.items.get(name, edit.key)):
            if edit.changes == "ttl":
                self._set_key_ttl(name, edit.key, ttls.get(edit.key))
                values = {key: data for key, data in values.items() if key != edit.key}
                if not values:
                    return item.version  # no watched query needs to run again
            elif edit.key not in ttls:
                keeps_ttl = edit.key
        if (moment := self.raft)._format >= CHANGE_VERSION_FORMAT:
            if None in values.values():
                values = {key: data for key, data in values.items() if data is not None or self.items.has(name, key)}
            version = self._next_version(len(values), moment.index)
            change_versions: Iterable[int] = range(version - len(values) + 1, version + 1)
        else:
            change_versions = repeat(version := moment.index)
        self._store(moment, name, values, ttls, repeat(version), change_versions, keeps_ttl)
        return version

    def _set_key_ttl(self, name: str, key: str, ttl: Seconds | None) -> None:
        self.items.set_ttl(name, key, None if ttl is None else self.alarms._seconds(ttl))
        self.alarms.cancel(pair(name, key))

    def _store(
        self,
        moment: Moment,
        name: str,
        values: dict[str, bytes | None],
        ttls: dict[str, Seconds],
        key_versions: Iterable[int],
        change_versions: Iterable[int],
        keeps_ttl: str | None = None,
    ) -> None:
        """Stores values and records their changes. `keeps_ttl` is a key whose TTL stays as it is."""
        items, alarms = self.items, self.alarms
        has_alarms, is_cache = bool(alarms.fresh or alarms.times), self._caches.has(name)
        if (changed := moment._changed) is not None:
            changed.update([("all_data", name), ("newest", name)], (("data", name, key) for key in values))
            lengths = moment._prefix_lengths
            # Before the first checkpoint, the result does not depend on the prefix.
            if not self._checkpoint_version or len(values) * len(lengths) > _MAX_REPORTED_PREFIXES:
                changed.add(("newest_with_prefix", ...))
            else:
                for length in lengths:
                    changed.update(("newest_with_prefix", name, key[:length]) for key in values)
        has_own_ttls = (format := moment._format) >= INLINE_TTL_FORMAT
        recorder = self._recorder(moment)
        try:
            for (key, data), version, change_version in zip(values.items(), key_versions, change_versions):
                # A command of the application can pass any value, and an invalid TTL would stop all keys from expiring.
                ttl = alarms._seconds(ttls[key]) if has_own_ttls and data is not None and key in ttls else None
                old = items.stored(name, key) if is_cache else None
                if data is not None:
                    items.put(name, key, data, version, key == keeps_ttl)
                elif not items.delete(name, key):
                    continue
                if is_cache:
                    self._caches.record(name, key, old, None if data is None else Item(data, version))
                if has_alarms and key != keeps_ttl:
                    alarms.cancel(pair(name, key))
                if ttl is not None:
                    items.add_ttl(name, key, ttl)
                elif data is not None and key in ttls:
                    alarms._set(pair(name, key), ttls[key])
                recorder.append(Change(name, key, data, change_version))
        except BaseException:
            self._save_history(recorder, has_totals=format >= PARTIAL_WRITE_FORMAT)
            raise
        self._save_history(recorder, has_totals=True)

    def _recorder(self, moment: Moment) -> Recorder:
        return Recorder(self, moment, self._checkpoint_version, self._checkpoint_room, self._extra_history_size)

    def _save_history(self, recorder: Recorder, *, has_totals: bool) -> None:
        """Older library formats lose the totals of a write that has failed halfway."""
        if (recorder.checkpoint, recorder.extra_size) != (self._checkpoint_version, self._extra_history_size):
            self._checkpoint_version, self._extra_history_size = recorder.checkpoint, recorder.extra_size
        if has_totals:
            self.oldest, self.size, self._checkpoint_room = recorder.oldest, recorder.size, recorder.checkpoint_room

    def on_alarm(self, name: str) -> None:
        if name.startswith(CACHE_ALARM_PREFIX):
            self._caches.continue_indexing(cache := name.removeprefix(CACHE_ALARM_PREFIX), self.items)
            self._caches.shrink(cache, {}, self.alarms, self._write)
        else:
            dict_name, key = unpair(name)
            self._write(dict_name, {key: None}, {})

    # ---- rate limits -------------------------------------------------------------------------------------------------

    # A rejected hit writes nothing, so it is answered at the quota too.

    @added_in(3)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES)
    @command(frees_space=lambda self, *hit: self.items.has(*hit[:2]) or exceeds_sliding_window(self.items, *hit[:-1]))
    def hit_sliding_window(
        self, name: str, key: str, amount: int, limit: int, previous: str, weight: _Share, ttl: Seconds
    ) -> bool:
        """Increments a key, unless it would exceed `limit` together with a share of the key `previous`."""
        if exceeds_sliding_window(self.items, name, key, amount, limit, previous, weight):
            return False
        self.increment_key(name, key, amount, ttl, True)
        return True

    @added_in(3)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES)
    @command(frees_space=lambda self, *hit: moving_window_hit(self.items, *hit) is None)
    def hit_moving_window(self, name: str, key: str, amount: int, limit: int, seconds: Seconds, now: float) -> bool:
        """Records a hit, unless those in the last `seconds` would then exceed `limit`."""
        if (hit := moving_window_hit(self.items, name, key, amount, limit, seconds, now)) is None:
            return False
        displaced, added = hit
        self.write(name, {**dict.fromkeys(displaced), **added}, {}, dict.fromkeys(added, seconds))
        return True

    # ---- caches ------------------------------------------------------------------------------------------------------

    def _may_limit_cache(self, name: str, max_size: int | None) -> bool:
        return not max_size or self._caches.has(name) or (self.items.count(name) > 0 and self._caches.may_add())

    @added_in(3)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES)
    @command(frees_space=_may_limit_cache)
    def limit_cache(self, name: str, max_size: _Bytes | None) -> None:
        """Makes a dict a cache with this size limit, or with None an ordinary dict."""
        if max_size is not None:
            check_name(self, "dict name", name, exists=bool(self.items.count(name)))
        self._caches.set_limit(name, max_size, self.items)
        self._caches.shrink(name, {}, self.alarms, self._write)

    def __raftify_evictable__(self, start: str, quota: int) -> Iterator[Evictable]:
        if size := self.evictable_cache_size(start):
            yield Evictable(size, type(self).evict_cached_keys, (start,))

    def __raftify_history_bytes__(self) -> int:
        return self.size + self._extra_history_size + len(self.changes) * history.CHANGE_OVERHEAD_BYTES

    def __raftify_quota_hints__(self, start: str, quota: int) -> Iterator[str]:
        if names := self._caches.empty_examples(start, retained_for_quota(quota)):
            examples = ", ".join(repr(name[:QUOTED_CHARS]) for name in names)
            yield f"Empty caches, such as {examples}, count until you call set_max_size(None) on them"

    @query
    def evictable_cache_size(self, prefix: str) -> int:
        """Returns how many bytes `evict_cached_keys` could evict."""
        return self._caches.evictable_size(prefix)

    @internal_in(3)
    @costs(value_copies=2, step_bytes=KEY_STEP_BYTES)
    @command(frees_space=True)
    def evict_cached_keys(self, prefix: str, size: _Bytes) -> None:
        """Evicts about `size` bytes from the caches whose names start with `prefix`. Only the leader proposes this."""
        for name, keys in self._caches.oldest(prefix, size).items():
            self._write(name, dict.fromkeys(keys), {})
            self._caches.evicted["quota"] += len(keys)

    @query
    def cache_info(self, name: str) -> CacheInfo | None:
        """Returns None if the dict is not a cache."""
        return self._caches.info(name)

    # ---- changes -----------------------------------------------------------------------------------------------------

    def __raftify_history__(self) -> Iterator[Any]:
        if self.changes:
            yield type(self).forget_changes

    @added_in(HISTORY_ERASURE_FORMAT)
    @costs()
    @command(frees_space=True)
    def forget_changes(self) -> None:
        """Discards the retained changes of all dicts, which hold deleted keys and overwritten values."""
        recorder = self._recorder(self.raft)
        recorder.clear()
        self._save_history(recorder, has_totals=True)

    @query
    def changes_since(self, name: str, version: int) -> Changes:
        """Returns the changes of a dict after `version`, up to the size limit of a reply."""
        return self.changes_with_prefix(name, version, "")

    @query
    def changes_with_prefix(self, name: str, version: int, prefix: str) -> Changes:
        """Like `changes_since`, for the keys that start with `prefix`."""
        before, newest = self.versions.get(name, (self.gone, self.gone))
        if version < before:
            raise Refused(
                message_in(
                    self.raft._format,
                    "changes to the dict {name!r} after version {version} are no longer kept; "
                    "read the dict again, then resume",
                    name=name[:QUOTED_CHARS],
                    version=version,
                ),
                code="begin_again",
            )
        if RUNNING.asks:
            self._check_not_undone(name, version)
            last_version = self._version_to_resume_from(name)
        else:  # a command of the application, whose result must be the same on every node and release
            last_version = self._last_version

        complete_to = max(version, self.raft.index, last_version)
        if newest <= version:
            return Changes([], complete_to)
        return history.changes_after(self.changes, self.oldest, name, prefix, version, complete_to)

    def _check_not_undone(self, name: str, version: int) -> None:
        """Raises `Refused` if the version is of a write that a restore or a recovery has undone."""
        for gap in self.raft._index_gaps:
            # Versions can run ahead of the log index, so the last changes that were kept may be inside the gap too.
            if gap.covers(version) and version > self._newest_known_change(name, gap.until):
                raise Refused(
                    f"the cluster was restored to a state before version {version}, so changes to the dict "
                    f"{name[:QUOTED_CHARS]!r} may have been undone; read the dict again, then resume",
                    code="begin_again",
                )

    def _version_to_resume_from(self, name: str) -> int:
        """Returns a version for a reader that has all changes of a dict. It is never mistaken for an undone one."""
        version = self._newest_known_change(name, math.inf)  # `_last_version` may be of an empty write
        if any(gap.covers(version) for gap in self.raft._index_gaps):
            return self.newest(name)  # the change of another dict is known only while the history retains it
        return version

    def _newest_known_change(self, name: str, limit: float) -> int:
        """Returns the highest version up to `limit` of a change that is retained, or that a reader of this dict may have."""
        retained = history.newest_up_to(self.changes, self.oldest, limit)
        known = (retained, self.gone, self._checkpoint_version, *self.versions.get(name, ()))
        return max((version for version in known if version <= limit), default=0)

    @query
    def newest(self, name: str) -> int:
        """Returns the version of a dict's newest change. The result differs after every change."""
        return self.versions.get(name, (0, max(self.gone, self._checkpoint_version)))[1]

    @query
    def highest_version(self, name: str) -> int:
        """Returns an upper bound for the versions that writers and readers of a dict have received."""
        return max(self.raft.index, self._last_version, self._newest_known_change(name, math.inf))

    @query
    def newest_with_prefix(self, name: str, prefix: str) -> int:
        """Returns the version of the newest change of a key with this prefix, or of the last checkpoint if that is
        later.
        """
        if not (checkpoint := self._checkpoint_version):
            return self.newest(name)  # the first change after format 1 is followed by a checkpoint
        if self.newest(name) <= checkpoint:
            return checkpoint
        return history.newest_after(self.changes, name, prefix, checkpoint)

    # ---- contents ----------------------------------------------------------------------------------------------------

    @query
    def get(self, name: str, key: str) -> Item | None:
        return self.items.get(name, key)

    @query
    def find(self, name: str, keys: list[str]) -> list[Item | None]:
        """Returns the items for these keys in order, stopping early at the size limit of a reply."""
        found, size = list[Item | None](), 0
        for key in keys:
            item = self.items.get(name, key)
            found.append(item)
            size += 0 if item is None else len(item.data)
            if size >= MAX_REPLY_BYTES:
                break
        reserve_result("these keys", len(found), size)
        return found

    @query
    def contents(self, name: str) -> Contents:
        """Returns a whole dict, which is empty if it does not exist."""
        reserve_result(f"the dict {name[:QUOTED_CHARS]!r}", self.items.count(name), self.items.groups.size_of(name))
        return Contents(self.items.contents(name), self.newest(name))

    @query
    def key_page(self, name: str, prefix: str, after: str | None, limit: PageSize) -> KeyPage:
        """Returns the keys that start with `prefix` and follow `after`, stopping early at the size limit of a reply."""
        found, size = list[tuple[str, bytes, int]](), 0
        following = None
        for visited, (key, item) in enumerate(self.items.scan(name, prefix, after)):
            if visited == limit or size >= MAX_REPLY_BYTES:
                following = after
                break
            after = key
            if item is not None:
                found.append((key, *item))
                size += len(key) + len(item.data)
        reserve_result("a page of keys", len(found), size)
        return KeyPage(found, following, self.newest(name))

    @query
    def key_count(self, name: str) -> int:
        """Returns the number of keys, including expired ones that have not been deleted yet."""
        return self.items.count(name)

    @query
    def key_ttl(self, name: str, key: str) -> float | None:
        """Returns the seconds until a key expires: infinity if it has no TTL, and None if it does not exist."""
        items, alarms = self.items, self.alarms
        if items.get(name, key) is None:
            return None
        if fresh := items.fresh.get((name, key)) or alarms.fresh.get(pair(name, key)):
            return fresh[1]
        deadline = items.deadline(name, key) or alarms.times.get(pair(name, key), math.inf)
        # Reports can be seconds apart. Only the wall clock tells a follower how old the last one is.
        unreported = max(0.0, time.time() - items.reported_at) if items.reported_at else 0.0
        return max(0.0, deadline - alarms.passed - unreported)

    @query
    def data(self, name: str, key: str) -> bytes | None:
        """Returns the value of a key without its version, for watchers."""
        item = self.items.get(name, key)
        return None if item is None else item.data

    @query
    def all_data(self, name: str) -> dict[str, bytes]:
        """Returns the values of a dict without their versions."""
        return {key: item.data for key, item in self.contents(name).items.items()}

    @query
    def names(self) -> list[str]:
        """Returns the names of all dicts."""
        return collect_result("the names of all dicts", (name for name, _ in self.items.groups.scan_names()), text_size)

    @query
    def name_page(self, prefix: str, after: str | None, limit: PageSize) -> dict[str, int]:
        """Returns the dicts whose names start with `prefix` and follow `after`, in order, with their numbers of keys."""
        names = islice(self.items.groups.scan_names(prefix, after), limit)
        return dict(collect_result("a page of names", names, lambda one: text_size(one[0])))
