"""The state machine for dicts, whose keys have versions and optional TTLs.

Versions increase with every write and are never reused, even if a key is deleted and set again.

In library format 1, a write and all its changes have the index of their log entry as their version. From format 2,
every change has a version of its own, so a reader can resume after any of them. A write of several keys takes
consecutive versions, and all its keys get the last one. That version is chosen so that its lowest set bit covers the
others, which lets `if_version` recognise them without storing anything.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from itertools import islice, repeat
from typing import Annotated, ClassVar, Final, NamedTuple

from msgspec import Meta

from ... import Refused, Timed, command, query
from ..._legacy.format_1_messages import message_in
from ..._replicated.formats import Added, added_in
from .._common.lengths import MAX_KEY_CHARS, MAX_NAME_CHARS, check_length, check_name
from .._common.rows import Rows, pair, unpair
from .._common.values import Seconds

#: The maximum number of retained changes, and the maximum total size of their keys and values.
_MAX_KEPT_CHANGES: Final = 10_000
_MAX_KEPT_BYTES: Final = 1 << 24
#: The maximum number of changes and bytes in a reply. The changes of its last version may exceed these limits.
_MAX_REPLY_CHANGES: Final = 1000
_MAX_REPLY_BYTES: Final = 1 << 20


class Item(NamedTuple):
    """The value of a key."""

    data: bytes
    version: int


class Change(NamedTuple):
    """A change of a key. `data` is None if the key was deleted or has expired."""

    name: str
    key: str
    data: bytes | None
    version: int

    @property
    def size(self) -> int:
        return len(self.key) + len(self.data or b"")


class Changes(NamedTuple):
    """Changes of one dict, and the version up to which the list is complete."""

    changes: list[Change]
    version: int


class Contents(NamedTuple):
    """A whole dict, and the version of its newest change."""

    items: dict[str, Item]
    version: int


class Items(Rows[str, str, Item]):
    """Items by dict and key."""


class Dicts(Timed):
    """The state machine behind `Dict`. Empty dicts are not stored."""

    #: The queries for which commands report exactly which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("data", "all_data", "newest"))
    #: The change history does not count towards the quota. It is bounded, and deleting keys does not shrink it.
    _UNMEASURED: ClassVar[tuple[str, ...]] = ("changes", "versions")

    items: Items
    #: The recent changes of all dicts by sequence number, and the lowest of these numbers.
    changes: dict[int, Change]
    oldest: int
    #: The total size of these changes in bytes.
    size: int
    #: By dict: the version of its newest discarded change, and of its newest change. For a dict without an entry, both
    #: are `gone`.
    versions: dict[str, tuple[int, int]]
    gone: int
    #: The range of versions that were assigned to single changes. Both are 0 before the first such write.
    _first_version: Annotated[int, Added(2, int)]
    _last_version: Annotated[int, Added(2, int)]

    def __init__(self) -> None:
        super().__init__()
        self.items = Items()
        self.changes, self.oldest, self.size = {}, 0, 0
        self.versions, self.gone = {}, 0
        self._first_version = self._last_version = 0

    def _shrinks(self, name: str, values: dict[str, bytes | None], *_: object) -> bool:
        """Returns whether a write only deletes, or deletes at least as many keys and bytes as it sets."""
        added = [len(key) + len(data) for key, data in values.items() if data is not None]
        deleted = [
            len(key) + len(item.data)
            for key, data in values.items()
            if data is None and (item := self.items.get(name, key)) is not None
        ]
        return len(added) <= len(deleted) and sum(added) <= sum(deleted)

    def _check_lengths(self, name: str, values: dict[str, bytes | None], ttls: dict[str, Seconds]) -> None:
        if len(name) > MAX_NAME_CHARS and any(data is not None for data in values.values()):
            check_name(self, "dict name", name, exists=name in self.items.ends, copies=len(ttls))
        for key in values:
            if len(key) > MAX_KEY_CHARS and values[key] is not None and not self.items.has(name, key):
                check_length(self, "dict key", key, MAX_KEY_CHARS)

    @command(frees_space=_shrinks)
    def write(
        self, name: str, values: dict[str, bytes | None], versions: dict[str, int], ttls: dict[str, Seconds]
    ) -> int:
        """Sets keys, deletes those whose value is None, and returns the new version.

        Nothing changes unless every key in `versions` has the given version, where 0 means that the key must not exist.
        Keys in `ttls` expire after that many seconds, unless they are set again.
        """
        self._check_lengths(name, values, ttls)
        for key, version in sorted(versions.items()):
            item = self.items.get(name, key)
            has = 0 if item is None else item.version
            if version != has and not self._is_same_write(version, has):
                text = message_in(
                    self.raft._format,
                    "key {key!r} in the dict {name!r} has version {actual}, not the expected {expected}; "
                    "read it again and retry",
                    key=key[:100],
                    name=name[:100],
                    actual=has,
                    expected=version,
                )
                raise Refused(text, code="changed", data={"version": has})
        return self._write(name, values, ttls)

    @added_in(2)
    @command(frees_space=lambda self, name, values, *_: all(data is None for data in values.values()))
    def write_each(
        self,
        name: str,
        values: dict[str, bytes | None],
        sizes: list[Annotated[int, Meta(ge=0)]],
        ttls: dict[str, Seconds],
    ) -> list[int]:
        """Makes several unconditional writes, and returns their versions. `sizes` splits `values` among them."""
        if sum(sizes) != len(values):
            raise Refused(
                f"the sizes add up to {sum(sizes)}, but there are {len(values)} values", code="raftify.wrong_call"
            )
        self._check_lengths(name, values, ttls)
        if set(sizes) != {1} or type(self) is not Dicts:  # a subclass may override `write`
            write, left = self.write, iter(values.items())
            return [write(name, dict(islice(left, size)), {}, ttls) for size in sizes]
        # Writes of one key take consecutive odd versions, so they can be stored in one pass.
        first = self._next_version(1)
        versions = range(first, first + 2 * len(sizes), 2)
        self._last_version = versions[-1]
        self._store(name, values, ttls, versions, versions)
        return list(versions)

    def _next_version(self, changes: int) -> int:
        """Reserves versions for a write with this many changes, and returns the last one."""
        if not self._first_version:
            self._last_version = max([self.gone, *(newest for _, newest in self.versions.values())])
            self._first_version = self._last_version + 1
        span = 1 << max(changes - 1, 0).bit_length()
        # Following the log index keeps versions rising after a cluster is restored from a backup.
        lowest = max(self._last_version, self.raft.index - 1) + span
        self._last_version = version = lowest + (span - lowest) % (2 * span)
        return version

    def _is_same_write(self, version: int, of_key: int) -> bool:
        """Returns whether `version` belongs to a change of the write that gave a key its version."""
        return 0 < self._first_version <= of_key and of_key - (of_key & -of_key) < version < of_key

    def _write(self, name: str, values: dict[str, bytes | None], ttls: dict[str, Seconds]) -> int:
        if self.raft._format >= 2:
            if None in values.values():
                values = {key: data for key, data in values.items() if data is not None or self.items.has(name, key)}
            version = self._next_version(len(values))
            self._store(name, values, ttls, repeat(version), range(version - len(values) + 1, version + 1))
        else:
            version = self.raft.index
            self._store(name, values, ttls, repeat(version), repeat(version))
        return version

    def _store(
        self,
        name: str,
        values: dict[str, bytes | None],
        ttls: dict[str, Seconds],
        key_versions: Iterable[int],
        change_versions: Iterable[int],
    ) -> None:
        items, alarms = self.items, self.alarms
        changes, oldest, size, versions = self.changes, self.oldest, self.size, self.versions
        may_end = bool(alarms.fresh or alarms.times)
        if (changed := self.raft._changed) is not None:
            changed.update([("all_data", name), ("newest", name)], (("data", name, key) for key in values))
        for (key, data), version, change_version in zip(values.items(), key_versions, change_versions):
            if data is not None:
                items.put(name, key, Item(data, version))
            elif items.pop(name, key) is None:
                continue
            if data is not None and key in ttls:
                alarms.set(pair(name, key), ttls[key])
            elif may_end:
                alarms.cancel(pair(name, key))
            change = Change(name, key, data, change_version)
            versions[name] = versions.get(name, (self.gone, 0))[0], change_version
            changes[oldest + len(changes)] = change
            size += change.size
            while len(changes) > _MAX_KEPT_CHANGES or size > _MAX_KEPT_BYTES:
                size -= self._let_go(changes.pop(oldest))
                oldest += 1
        self.oldest, self.size = oldest, size

    def on_alarm(self, name: str) -> None:
        dict_name, key = unpair(name)
        self._write(dict_name, {key: None}, {})

    # ---- changes -----------------------------------------------------------------------------------------------------

    def _let_go(self, old: Change) -> int:
        """Records that a change has been discarded, and returns its size."""
        _, newest = self.versions.get(old.name, (0, 0))
        if newest > old.version or self.items.count(old.name):
            self.versions[old.name] = old.version, newest
        else:
            self.versions.pop(old.name, None)
            self.gone = old.version
            self.raft._changes_all()  # `gone` is the version of every absent dict
        return old.size

    @query
    def changes_since(self, name: str, version: int) -> Changes:
        """Returns the changes of a dict after `version`, up to the size limit of a reply."""
        before, newest = self.versions.get(name, (self.gone, self.gone))
        if version < before:
            raise Refused(
                message_in(
                    self.raft._format,
                    "changes to the dict {name!r} after version {version} are no longer kept; "
                    "read the dict again, then resume",
                    name=name[:100],
                    version=version,
                ),
                code="begin_again",
            )
        found, size = list[Change](), 0
        if newest > version:
            numbers = range(self.oldest, self.oldest + len(self.changes))
            start = bisect_right(numbers, version, key=lambda number: self.changes[number].version)
            for number in numbers[start:]:
                change = self.changes[number]
                if change.name != name:
                    continue
                if (
                    found
                    and change.version != found[-1].version
                    and (len(found) >= _MAX_REPLY_CHANGES or size >= _MAX_REPLY_BYTES)
                ):
                    return Changes(found, found[-1].version)
                found.append(change)
                size += change.size
        return Changes(found, max(version, self.raft.index, self._last_version))

    @query
    def newest(self, name: str) -> int:
        """Returns the version of a dict's newest change. The result differs after every change."""
        return self.versions.get(name, (0, self.gone))[1]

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
            if size >= _MAX_REPLY_BYTES:
                break
        return found

    @query
    def contents(self, name: str) -> Contents:
        """Returns a whole dict, which is empty if it does not exist."""
        found = {}
        for key in self.items.keys(name):
            item = self.items.get(name, key)
            assert item is not None
            found[key] = item
        return Contents(found, self.newest(name))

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
        return sorted(self.items.ends)
