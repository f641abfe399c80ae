"""`GroupedRows`: the interface of `Rows` on a `GroupedTable`.

`Sets.members` and `Dicts.items` were `Rows` in earlier releases, and applications' subclasses may use them as such. The
kit itself does not.
"""

from collections.abc import Iterator
from itertools import dropwhile
from typing import TYPE_CHECKING, Any

from ..._tables.ordered import GroupedTable
from ..._tables.table_dict import read_only_dict


class GroupedRows:
    """A base of `Converting` parts with the field `groups`, whose older snapshots have the fields of `Rows`."""

    if TYPE_CHECKING:
        groups: GroupedTable

        def _save_field(self, name: str) -> Iterator[Any]: ...

    else:  # the parts declare these as removed fields
        items = property(lambda self: self._removed_field("items"))
        ends = property(lambda self: self._removed_field("ends"))

    def _removed_field(self, name: str) -> dict[Any, Any]:
        return read_only_dict(entry for pieces in self._save_field(name) for one in pieces for entry in one.items())

    def _decode_key(self, key: bytes) -> Any:
        return key

    def _move_to_front(self, row: str, key: bytes) -> None:
        for other, value in self.groups.items(row):
            if other != key:
                self.groups.pop(row, other)
                self.groups.put(row, other, value)

    def count(self, row: str) -> int:
        """Returns the number of stored keys."""
        return self.groups.count(row)

    def keys(self, row: str, start: Any = None) -> Iterator[Any]:
        """Yields the stored keys in insertion order, from the first or from the existing key `start`."""
        keys = (self._decode_key(key) for key, _ in self.groups.items(row))
        return keys if start is None else dropwhile(lambda key: key != start, keys)

    def first(self, row: str) -> Any:
        return next(self.keys(row), None)
