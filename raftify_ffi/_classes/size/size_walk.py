"""Adds up the memory that a state uses, in small steps between which commands may change it.

Every value is visited, because a sample would miss a few large values among many small ones. Values are handled in
columns of one type, which keeps the loops in C. Containers are sized by their length and not by their capacity, so that
deleting entries makes room immediately. Tables and the library's parts know their size, and are left out if a ledger
has it.
"""

import enum
from collections import deque
from collections.abc import Generator, Iterator, Sequence, Sized
from itertools import chain, compress, islice, repeat
from operator import is_, is_not, itemgetter, methodcaller
from sys import getrefcount, getsizeof
from typing import Any, Final

from ..._capacity.ledger import Measured
from ..._capacity.object_sizes import CONTAINER_BYTES, NUMBER_BYTES, PADDING_BYTES
from ..._context.moment import RESERVED_ATTRIBUTE
from ..._util.collector import untracked
from ..._util.wrapped_values import unwrapped, wrapper_name
from ..._values.codec.compare import field_names, is_model_class
from ..._values.types import json_type
from ..definition.accounts import unmeasured
from ..definition.replicated import Replicated

#: The number of objects that one step visits, roughly.
OBJECTS_PER_STEP: Final = 4000
#: The most items that are taken from containers at a time.
_BLOCK_ITEMS: Final = 2000
#: The number of blocks that one step copies from a large container.
_BLOCKS_PER_COPY: Final = 10
#: Tuples of up to this length are visited by position.
_MAX_TUPLE_COLUMNS: Final = 16
#: What a column costs in addition to its objects.
_COLUMN_OVERHEAD_OBJECTS: Final = 100
#: How many values of a column are tested for other references.
_SHARING_SAMPLES: Final = 32
#: A shared value of this length is counted once in the whole state. A shorter one is counted once in each block.
_LARGE_VALUE_LENGTH: Final = 2048
#: Only a value that contains itself is nested more deeply.
_MAX_DEPTH: Final = 40 + json_type.MAX_DEPTH
_MAX_WATCHED_CONTAINERS: Final = 128
_DELETED: Final = object()
_TABLE_BYTES: Final = 400


def _most_references(column: list[Any]) -> int:
    return max(map(getrefcount, column[:: len(column) // _SHARING_SAMPLES | 1]))


def _references_of_unshared_value() -> int:
    container = [object()]
    return _most_references(list(container))


_UNSHARED_REFERENCES: Final = _references_of_unshared_value()


class SizeWalk:
    """One pass over a state. Each item of `steps` is one step, and `size` is complete after the last."""

    def __init__(self, state: Replicated) -> None:
        self.size = 0
        #: Whether the next step continues to copy a container. The copy starts again if the container changes first.
        self.is_copying = False
        #: The containers in fields and the large ones, and their total length when they were visited.
        self._watched: list[Sized] = []
        self.watched_items = 0
        self._visited = 0
        #: The shared values of the current block and the large containers, by id. Holding them keeps the ids unique.
        self._seen: dict[int, Any] = {}
        self._entered: dict[int, Any] = {}
        self._large_values: set[int] = set()
        self.steps = self._walk(state)

    @property
    def added_items(self) -> int:
        """How many items the main containers have gained since they were visited. It is negative if they have shrunk."""
        return sum(map(len, self._watched)) - self.watched_items

    def _walk(self, state: Replicated) -> Generator[None]:
        yield from self._column([state], 0)
        self._seen, self._entered, self._large_values = {}, {}, set()

    def _column(self, values: list[Any], depth: int) -> Iterator[None]:
        if not values or depth > _MAX_DEPTH:
            return
        self._visited += len(values) + _COLUMN_OVERHEAD_OBJECTS
        if self._visited >= OBJECTS_PER_STEP:
            self._visited = 0
            yield
        if _most_references(values) > _UNSHARED_REFERENCES:
            values = self._unseen(values)
        kinds = set(map(type, values))
        for kind in kinds:
            group = values if len(kinds) == 1 else list(compress(values, map(is_, map(type, values), repeat(kind))))
            if kind is int or kind is float:
                self.size += NUMBER_BYTES * len(group)
            elif kind is str or kind is bytes:
                self._strings(kind, group)
            elif not issubclass(kind, (type(None), bool, enum.Enum, type)):
                yield from self._objects(kind, group, depth + 1)

    def _unseen(self, values: list[Any]) -> list[Any]:
        if values[0] is values[-1] and all(map(is_, values, repeat(values[0]))):
            values = values[:1]
        seen, before = self._seen, len(self._seen)
        seen.update(zip(map(id, values), values))
        return list(islice(reversed(seen.values()), len(seen) - before))

    def _strings(self, kind: Any, values: list[Any]) -> None:
        length = sum(map(len, values))
        is_wide = kind is str and not all(map(str.isascii, values))
        self.size += PADDING_BYTES * len(values)
        self.size += sum(map(kind.__sizeof__, values)) if is_wide else length + kind().__sizeof__() * len(values)
        if length >= _LARGE_VALUE_LENGTH and max(map(len, values)) >= _LARGE_VALUE_LENGTH:
            for value in (one for one in values if len(one) >= _LARGE_VALUE_LENGTH):
                self.size -= value.__sizeof__() if id(value) in self._large_values else 0
                self._large_values.add(id(value))

    def _objects(self, kind: Any, values: list[Any], depth: int) -> Iterator[None]:
        base = next((one for one in kind.__mro__ if one in CONTAINER_BYTES), None)
        if base is not None:
            yield from self._containers(base, values, depth)
        elif kind is frozendict:
            yield from self._containers(dict, list(map(dict, values)), depth)
        elif wrapper_name(kind) is not None:
            self.size += (getsizeof(values[0]) + CONTAINER_BYTES[dict].own) * len(values)
            yield from self._column(list(map(unwrapped, values)), depth)
        elif issubclass(kind, Measured):
            sizes = [account.size for one in values for account in one.accounts() if account.ledger is None]
            self.size += int(sum(sizes)) + _TABLE_BYTES * len(values)
            if sizes and issubclass(kind, Sized):
                self._watch(values)
        elif issubclass(kind, Replicated):
            self.size += (getsizeof(values[0]) + CONTAINER_BYTES[dict].own) * len(values)
            skipped = {RESERVED_ATTRIBUTE, *unmeasured(kind)}
            for name in [name for name in list(vars(values[0])) if name not in skipped]:
                yield from self._column(list(map(methodcaller("get", name), map(vars, values))), depth)
        elif (names := field_names(kind)) is None:
            self.size += sum(map(getsizeof, values)) + PADDING_BYTES * len(values)
        else:
            self.size += (getsizeof(values[0]) + 8 * len(names) + 2 * PADDING_BYTES) * len(values)
            if is_model_class(kind):  # it always has a `__dict__`, and a set
                self.size += sum(getsizeof(vars(one)) + getsizeof(one.model_fields_set) for one in values)
            for name in names:  # `vars` would make Python create a dict for each object
                yield from self._column(list(map(getattr, values, repeat(name), repeat(None))), depth)

    def _watch(self, containers: list[Any]) -> None:
        if len(containers) == 1 and len(self._watched) < _MAX_WATCHED_CONTAINERS:
            self._watched += containers
            self.watched_items += len(containers[0])

    def _containers(self, base: type, containers: list[Any], depth: int) -> Iterator[None]:
        items, (own, slot, _) = sum(map(len, containers)), CONTAINER_BYTES[base]
        if base is tuple and items <= _MAX_TUPLE_COLUMNS * len(containers) and len(set(map(len, containers))) == 1:
            self.size += own * len(containers) + slot * items
            for at in range(len(containers[0])):
                yield from self._column(list(map(itemgetter(at), containers)), depth)
            return
        if items > _BLOCK_ITEMS and len(containers) > 1:
            count = max(1, len(containers) // (1 + items // _BLOCK_ITEMS))
            for at in range(0, len(containers), count):
                yield from self._containers(base, containers[at : at + count], depth)
            return
        if items > _BLOCK_ITEMS and id(containers[0]) in self._entered:
            return
        self.size += own * len(containers) + slot * items
        if base is not tuple:
            self._watch(containers)
        if items > _BLOCK_ITEMS:
            self._entered[id(containers[0])] = containers[0]
            yield from self._large_container(base, containers[0], depth)
            return
        columns = [list(chain.from_iterable(containers))]
        if base is dict:
            columns.append(list(chain.from_iterable(map(dict.values, containers))))
        for column in columns:
            yield from self._column(column, depth)

    def _large_container(self, base: type, container: Any, depth: int) -> Iterator[None]:
        before, length, visited = self.size, len(container), 0
        for columns in self._blocks(base, container):
            self._seen = {}
            if columns is None:
                yield
                continue
            visited += len(columns[0])
            for column in columns:
                yield from self._column(column, depth)
        # Items that have replaced deleted ones were not visited. They count as average ones.
        if 0 < visited < (remaining := min(length, len(container))):
            self.size += (self.size - before) * (remaining - visited) // visited

    def _blocks(self, base: Any, container: Any) -> Iterator[list[list[Any]] | None]:
        """Yields the columns of each block: the items, or a dict's keys and values. None ends a step."""
        starts = range(0, len(container), _BLOCK_ITEMS)
        if base in (list, tuple):
            yield from ([list(container[start : min(start + _BLOCK_ITEMS, starts.stop)])] for start in starts)
            return
        iterators = [base.__iter__(container), *([iter(dict.values(container))] if base is dict else ())]
        for start in starts:
            try:
                columns = [list(islice(one, _BLOCK_ITEMS)) for one in iterators]
            except RuntimeError:  # a command has changed the container, which ends its iterators
                yield from self._copied_blocks(base, container, start, starts.stop)
                return
            yield columns

    def _copied_blocks(self, base: Any, container: Any, start: int, stop: int) -> Iterator[list[list[Any]] | None]:
        """Like `_blocks`, but from a copy. It has no values of a dict, because it would keep overwritten ones alive."""
        blocks: deque[Sequence[Any]] = deque()
        items, self.is_copying = islice(base.__iter__(container), stop), True
        while self.is_copying:
            try:
                copied = [untracked(islice(items, _BLOCK_ITEMS)) for _ in range(_BLOCKS_PER_COPY)]
                self.is_copying = bool(copied[-1])
                blocks += filter(None, copied)
            except RuntimeError:  # the copy began in the middle of a batch of commands
                blocks.clear()
                items = islice(base.__iter__(container), stop)
            yield None
        del items, copied
        for at in range(0, len(blocks) * _BLOCK_ITEMS, _BLOCK_ITEMS):
            block = list(blocks.popleft())
            if at >= start:
                yield _current_items(container, block) if base is dict else [block]
            elif len(blocks) % _BLOCKS_PER_COPY == 0:
                yield None


def _current_items(container: dict[Any, Any], keys: list[Any]) -> list[list[Any]]:
    """Returns the keys that are still in the dict, and their values."""
    values = list(map(container.get, keys, repeat(_DELETED)))
    if not any(map(is_, values, repeat(_DELETED))):
        return [keys, values]
    is_present = list(map(is_not, values, repeat(_DELETED)))
    return [list(compress(keys, is_present)), list(compress(values, is_present))]
