"""Stores the rows whose indexed fields a command has changed in place, so that a lookup finds them.

A command may hold thousands of rows, and look up thousands. So a lookup encodes none of them, and only compares the objects
in the index's fields with the ones that the previous lookup saw.
"""

from collections.abc import Callable
from functools import partial
from itertools import compress, count, islice, repeat
from operator import attrgetter, is_not, itemgetter
from typing import Any, Final, Protocol

from .index_entries import IndexDefinition
from .row_reader import ROW_ERRORS, FieldPath

#: Differs from the value of every field.
_UNSEEN: Final = object()
#: A field accepts these in place of a tuple or bytes. They can change in place, so each lookup stores their row.
_MUTABLE_TYPES: Final = (list, bytearray)

#: Returns an indexed field of a row's object.
type Getter = Callable[[Any], Any]


class RowHolder(Protocol):
    """A table in a draft, or in the transaction of `__init__` or `upgrade`."""

    @property
    def held(self) -> dict[bytes, Any]:
        """Each item is a tuple that starts with the row's object, and its encoding when it was last stored."""

    def store_row(self, key: bytes) -> None: ...


class HeldRows:
    """Watches the fields of one index, in the mutable rows that a transaction holds of one table."""

    def __init__(self, writes: RowHolder, definition: IndexDefinition, getters: list[Getter]) -> None:
        self._writes = writes
        self._reader = definition.reader
        self._getters = getters

        #: What the previous lookup has seen, in the order of `held`: its items, their rows, and the values of each field.
        #: An item is replaced whenever its row is stored.
        self._items: list[Any] = []
        self._rows: list[Any] = []
        self._columns: list[list[Any]] = [[] for _ in definition.fields]

    def store_changed(self) -> None:
        """Raises `TypeError` if such a row is invalid."""
        held = self._writes.held
        if len(held) < len(self._items) or any(map(is_not, held.values(), self._items)):
            self._realign()

        if changed := self._changed_positions():
            keys = list(held)
            for position in changed:
                self._store_and_note(position, keys[position])

        new_keys = list(islice(reversed(held), len(held) - len(self._items)))
        for key in reversed(new_keys):
            self._store_and_note(len(self._items), key)

    def store_if_changed(self, key: bytes) -> bool:
        """Returns whether the row may have moved within the index."""
        item = self._writes.held.get(key)
        if item is None or self._is_unchanged(item[0], item[1]):
            return False
        self._writes.store_row(key)
        return True

    def _is_unchanged(self, row: Any, data: bytes) -> bool:
        try:
            current = [codec.encode(get(row)) for codec, get in zip(self._reader.codecs, self._getters)]
            return b"".join(current) == self._reader.read(data)[0]
        except ROW_ERRORS:
            return False  # storing it converts the value, or says what is wrong with it

    def _changed_positions(self) -> list[int]:
        found: list[int] = []
        for get, column in zip(self._getters, self._columns):
            found += compress(count(), map(is_not, map(get, self._rows), column))
        return found

    def _store_and_note(self, position: int, key: bytes) -> None:
        """The position may be the first unused one."""
        self.store_if_changed(key)
        item = self._writes.held[key]
        row, place = item[0], slice(position, position + 1)
        values = [get(row) for get in self._getters]
        self._items[place], self._rows[place] = (item,), (row,)
        for column, value in zip(self._columns, values):
            column[place] = (_UNSEEN if isinstance(value, _MUTABLE_TYPES) else value,)

    def _realign(self) -> None:
        """Follows the rows that have been deleted, assigned or stored since. The latter two then count as changed."""
        items = list(self._writes.held.values())
        unseen = len(self._items)
        old_positions = dict(zip(map(id, self._items), count()))
        positions = list(map(old_positions.get, map(id, items), repeat(unseen)))

        self._items, self._rows = items, list(map(itemgetter(0), items))
        self._columns = [list(map([*column, _UNSEEN].__getitem__, positions)) for column in self._columns]


def getter_for(path: FieldPath, has_attributes: bool) -> Getter:
    """`has_attributes` says that the fields of every row are attributes."""
    return attrgetter(*path) if has_attributes and len(path) == 1 else partial(_value_at, path)


def _value_at(path: FieldPath, value: Any) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else getattr(value, name, None)
    return value
