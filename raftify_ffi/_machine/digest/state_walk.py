"""Walks the state of a `Replicated` class as a stream of entries, pausing after each slice.

A Python dict cannot be entered in the middle, so every node runs the same generator, and resumes it at the same log
indexes. Commands run during the pauses. Invariants:

- Where a slice ends depends only on the entries before that point. Nodes therefore stay in step up to the first entry
  in which they differ, and that entry is in the same slice on all of them.
- After a pause, containers are looked up again by their path. Only the keys of a dict and the members of a set are
  copied, when the walk reaches them. Later additions are left to the next pass, so a pass always ends.
  A table is entered again at its next key.
- A light value is one entry. A heavy one is expanded into its own entries, so that no entry takes long.
"""

import enum
import math
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from ..._apply.digest_slice import DigestSlice, Labeler, short_hash
from ..._tables.table_dict import stored_attribute
from ..._util.canonical import SETS
from ..._util.collector import untracked_chunks
from ..._values.types.table_types import TableBacked
from .canonical_values import LENGTH_WEIGHT_SHIFT, MISSING, SEQUENCES, Canonicalizer, TooHeavy, encoded, shown

#: The weight of a slice (`canonical_values.py`), which takes about 5 ms.
_SLICE_WEIGHT: Final = 24_000
#: Heavier values are expanded.
_MAX_ENTRY_WEIGHT: Final = 4_000
#: The fixed cost of an entry. It also limits a slice to 3,000 entries.
_ENTRY_OVERHEAD_WEIGHT: Final = 8
_TABLE_ENTRY_WEIGHT: Final = 4
_STRING_PIECE_LENGTH: Final = 1 << 18
_KEYS_PER_COPY: Final = 20_000
#: Commands wait for up to 45 ns per key, if the keys are scattered in memory.
_MAX_KEYS_PER_PAUSE: Final = 750_000
_MEMBERS_PER_BUCKET: Final = 1_000


class Pause(enum.Enum):
    """Why the walk has yielded."""

    #: The event loop may run, but commands may not.
    BREATHE = enum.auto()
    #: The slice is complete.
    FULL = enum.auto()
    #: The slice is complete, and the next step sorts the members of a set, which yields no entries. Nodes whose sets
    #: differ need different numbers of such steps.
    SORTING = enum.auto()
    #: The members are sorted.
    SORTED = enum.auto()


Steps = Generator[Pause]
#: Returns the current value at some path, or `MISSING`.
Fetch = Callable[[], Any]
#: Returns the child of a container, or `MISSING`. The container may have been replaced by any other value.
Child = Callable[[Any, Any], Any]


def _value_at(container: Any, key: Any) -> Any:
    return container.get(key, MISSING) if isinstance(container, dict) else MISSING


def _item_at(container: Any, index: int) -> Any:
    return container[index] if isinstance(container, SEQUENCES) and index < len(container) else MISSING


def attribute_at(container: Any, name: str) -> Any:
    return stored_attribute(container, name, MISSING)


def fetch_child(fetch: Fetch, child: Child, key: Any) -> Any:
    return child(fetch(), key)


def _entry_label(path: str, table: TableBacked, key: bytes) -> str:
    return path + table.label(key)


def _copied(keys: Iterable[Any], count: int, is_reversed: bool = False) -> Generator[Pause, None, Iterator[Any]]:
    """Copies the first `count` references in chunks, and returns an iterator that frees each chunk after use."""
    chunks: deque[Sequence[Any]] = deque()
    for chunk in untracked_chunks(keys, count, _KEYS_PER_COPY):
        chunks.append(chunk)
        if len(chunk) == _KEYS_PER_COPY:
            yield Pause.BREATHE
    return chain.from_iterable(chunks.pop()[::-1] if is_reversed else chunks.popleft() for _ in range(len(chunks)))


class StateWalk:
    """One pass over a state. Call `begin_slice`, then advance `steps` until it pauses."""

    def __init__(self, canonicalizer: Canonicalizer, fields: dict[str, Fetch]) -> None:
        """`fields` says how to fetch each field, by its label."""
        self._values, self._fields = canonicalizer, fields
        values = (fetch() for fetch in self._fields.values())
        self._expected_entries = 1 + sum(
            len(one) for one in values if isinstance(one, (dict, TableBacked, *SEQUENCES, *SETS))
        )
        self._visited_entries = 0
        self._field = ""
        self.begin_slice(DigestSlice(b""))
        self.steps = self._walk()

    @property
    def progress(self) -> float:
        """An estimate of the fraction of the state that has been visited."""
        return min(self._visited_entries / self._expected_entries, 1.0)

    def begin_slice(self, hashed: DigestSlice) -> None:
        """Directs the following entries to this slice."""
        self._slice = hashed
        self._entries = hashed.entries(self._field)
        self._room: float = _SLICE_WEIGHT

    def close(self) -> None:
        """Breaks the reference cycles of this walk, which would keep a replaced state in memory."""
        self.steps.close()
        self.begin_slice(DigestSlice(b""))

    def _walk(self) -> Steps:
        for field, fetch in self._fields.items():
            self._field, self._entries = field, self._slice.entries(field)
            yield from self._expand(field, None, fetch, 0)

    def _add(self, label: Labeler, key: Any, content: Any, weight: float) -> bool:
        """Adds an entry, and returns whether the slice is full."""
        self._entries += label, key, encoded(content)
        self._room -= weight + _ENTRY_OVERHEAD_WEIGHT
        return self._room <= 0

    def _whole(self, value: Any) -> tuple[Any, float]:
        """Returns the canonical form and the weight of a value that cannot be expanded, such as a key."""
        self._values.allowance = limit = 1 << 60
        return self._values.convert((value,))[0], limit - self._values.allowance

    def _key_label(self, path: str, key: Any) -> str:
        return f"{path}[{shown(self._whole(key)[0])}]"

    def _expand(self, path: str, key: Any, fetch: Fetch, depth: int) -> Steps:
        """Adds an entry for the type of a value, followed by the entries of its contents."""
        value, depth = fetch(), depth + 1
        if isinstance(value, enum.Enum):
            value = value.value
        header: Any
        # Keys are copied before the first pause, while the value still has the type that is seen here.
        if isinstance(value, dict):
            self._values.check_keys(value)
            keys = yield from _copied(value, min(len(value), _MAX_KEYS_PER_PAUSE))
            header, contents = "dict", self._items(path, fetch, keys, len(value) >= _MAX_KEYS_PER_PAUSE, depth)
        elif isinstance(value, TableBacked):
            header, contents = "table", self._table_entries(path, fetch, len(value), depth)
        elif isinstance(value, SEQUENCES):
            if isinstance(value, deque):  # indexing is not O(1)
                fetch = partial(tuple, tuple(value))
            indexes = range(len(value) - len(self._values.hidden_fields(type(value))))
            header, contents = "list", self._children(lambda at: f"{path}[{at}]", fetch, indexes, _item_at, depth)
        elif isinstance(value, SETS):
            members = yield from _copied(value, len(value))
            header, contents = "set", self._members(path, members, len(value))
        elif isinstance(value, (str, bytes, bytearray)):
            header, contents = "string", self._pieces(path, bytes(value) if isinstance(value, bytearray) else value)
        elif (names := self._values.fields_of(type(value))) is not None:
            header = self._values.tag_of(value)
            contents = self._children(lambda at: f"{path}.{at}", fetch, names, attribute_at, depth)
        else:
            header, contents = self._whole(value)[0], None
        del value
        if self._add(str, path, [depth, key, contents is None, header], 0):
            yield Pause.FULL
        if contents is not None:
            yield from contents

    def _items(self, path: str, fetch: Fetch, keys: Iterable[Any], may_have_more: bool, depth: int) -> Steps:
        """Adds the items of a dict. The remaining keys of a very large one are copied later, starting from its end."""
        label = partial(self._key_label, path)
        yield from self._children(label, fetch, keys, _value_at, depth)
        if may_have_more and isinstance(value := fetch(), dict):
            keys = yield from _copied(reversed(value), max(0, len(value) - _MAX_KEYS_PER_PAUSE), is_reversed=True)
            del value
            yield from self._children(label, fetch, keys, _value_at, depth)

    def _children(self, label: Labeler, fetch: Fetch, keys: Iterable[Any], child: Child, depth: int) -> Steps:
        values, container = self._values, fetch()
        # Nodes may declare the fields of a record under different attribute names, so only their order counts.
        is_record = child is attribute_at
        for key in keys:
            self._visited_entries += depth == 1
            values.allowance = _MAX_ENTRY_WEIGHT
            try:
                pair = values.convert((None if is_record else key, child(container, key)))
            except TooHeavy:
                pair = []
            if not pair:
                canonical_key, weight = self._whole(key)
                self._room -= weight + _MAX_ENTRY_WEIGHT
                inner = partial(fetch_child, fetch, child, key)
                yield from self._expand(label(key), None if is_record else canonical_key, inner, depth)
                container = fetch()
            elif self._add(label, key, (depth, pair), _MAX_ENTRY_WEIGHT - values.allowance):
                yield Pause.FULL
                container = fetch()

    def _table_entries(self, path: str, fetch: Fetch, length: int, depth: int) -> Steps:
        """Adds the entries of a table in order of key. It stops at twice the original length, so that a pass ends."""
        start, left = b"", 2 * length
        while left and isinstance(table := fetch(), TableBacked):
            label = partial(_entry_label, path, table)
            for key, data in islice(table.entries(start), left):
                start, left = key + b"\0", left - 1
                self._visited_entries += depth == 1
                is_long = len(data) > _STRING_PIECE_LENGTH
                weight = _TABLE_ENTRY_WEIGHT + (0 if is_long else len(key) + len(data) >> LENGTH_WEIGHT_SHIFT)
                if is_full := self._add(label, key, (depth, key, None if is_long else data), weight):
                    yield Pause.FULL
                if is_long:
                    yield from self._pieces(label(key), data)
                if is_full or is_long:
                    break
            else:
                return

    def _pieces(self, path: str, text: str | bytes) -> Steps:
        def label(start: int) -> str:
            return f"{path}[{start}:{start + _STRING_PIECE_LENGTH}]" if start else path

        for start in range(0, len(text) or 1, _STRING_PIECE_LENGTH):
            piece = text[start : start + _STRING_PIECE_LENGTH]
            if self._add(label, start, self._whole(piece)[0], len(piece) >> LENGTH_WEIGHT_SHIFT):
                yield Pause.FULL

    def _members(self, path: str, members: Iterable[Any], count: int) -> Steps:
        """Adds the members of a set in the order of their hashes, with a bucket sort that is spread over slices."""

        def label(member: Any) -> str:
            return f"{path}, member {shown(self._whole(member)[0])}"

        yield Pause.SORTING
        bucket_count = math.ceil((count + 1) / _MEMBERS_PER_BUCKET)
        buckets: list[dict[int, Any]] = [{} for _ in range(bucket_count)]
        for member in members:
            canonical, weight = self._whole(member)
            number = int.from_bytes(short_hash(encoded(canonical))[:8], "big")
            buckets[number * bucket_count >> 64][number] = member
            self._room -= weight + _ENTRY_OVERHEAD_WEIGHT
            if self._room <= 0:
                yield Pause.SORTING
        yield Pause.SORTED
        while buckets:
            bucket = buckets.pop()
            for number in sorted(bucket, reverse=True):
                self._visited_entries += 1
                if self._add(label, bucket[number], number, 0):
                    yield Pause.FULL
