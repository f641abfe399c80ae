"""Stores the rows whose indexed fields a command has changed in place, so that a lookup finds them.

A command may hold thousands of rows, and look up thousands. So a lookup encodes none of them, and only compares the objects
in the index's fields with those that the previous lookup has seen. Those objects are immutable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import compress, count, repeat
from operator import is_not
from typing import Any

from ...table.changes import _TableChanges
from .entries import IndexDefinition


class HeldRows:
    """Watches the fields of one index, in the mutable rows that a transaction holds of one table."""

    def __init__(self, writes: _TableChanges, definition: IndexDefinition, has_dicts: bool) -> None:
        self._writes = writes
        self._definition = definition
        self._get_field: Callable[[Any, str, None], Any] = _get_item_or_attribute if has_dicts else getattr

        #: What the previous lookup has seen: the keys, their items in `held`, the rows, and the values of each field. An
        #: item is replaced whenever its row is stored.
        self._keys: list[bytes] = []
        self._items: list[Any] = []
        self._rows: list[Any] = []
        self._columns: list[list[Any]] = [[] for _ in definition.fields]

    def store_changed(self) -> None:
        """Raises `TypeError` if such a row is invalid."""
        self._align()
        for position in sorted(set(self._changed_positions())):
            key = self._keys[position]
            self.store_if_changed(key)

            item = self._items[position] = self._writes.held[key]
            row = self._rows[position] = item[0]
            for name, column in zip(self._definition.fields, self._columns):
                column[position] = self._get_field(row, name, None)

    def _align(self) -> None:
        """Gives the lists the order of `held`, with None for the rows that are new."""
        keys, lists = list(self._writes.held), (self._items, self._rows, *self._columns)
        if keys[: len(self._keys)] == self._keys:
            for seen in lists:
                seen += [None] * (len(keys) - len(seen))
        else:
            old_positions = dict(zip(self._keys, count()))
            positions = list(map(old_positions.get, keys, repeat(len(self._keys))))
            for seen in lists:
                seen[:] = map([*seen, None].__getitem__, positions)
        self._keys = keys

    def _changed_positions(self) -> Iterator[int]:
        yield from compress(count(), map(is_not, self._writes.held.values(), self._items))
        for name, column in zip(self._definition.fields, self._columns):
            current = map(self._get_field, self._rows, repeat(name), repeat(None))
            yield from compress(count(), map(is_not, current, column))

    def store_if_changed(self, key: bytes) -> bool:
        """Returns whether the row may have moved within the index."""
        item = self._writes.held.get(key)
        if item is None or self._is_unchanged(item[0], item[1]):
            return False
        self._writes.store_row(key)
        return True

    def _is_unchanged(self, row: Any, data: bytes) -> bool:
        fields, _, reader = self._definition
        try:
            current = [codec.encode(self._get_field(row, name, None)) for codec, name in zip(reader.codecs, fields)]
            return b"".join(current) == reader.encode(reader.read(data))
        except (TypeError, ValueError, ArithmeticError):
            return False  # storing it converts the value, or says what is wrong with it


def _get_item_or_attribute(row: Any, name: str, default: None) -> Any:
    return row.get(name, default) if isinstance(row, dict) else getattr(row, name, default)
