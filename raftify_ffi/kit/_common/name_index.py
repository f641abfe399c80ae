"""`NameIndex`: the index behind the paged listings of parts that keep their entries in plain dicts."""

from collections.abc import Iterable, Iterator
from typing import Final

from ..._capacity.ledger import Account
from ..._tables.byte_table import ByteTable
from ..._tables.keys import decode_text, encode_text
from ..._values.types.table_types import TableBacked

_NAMES_PER_STEP: Final = 256


class NameIndex(TableBacked):
    """A sorted set of strings."""

    __slots__ = ("_table",)

    def __init__(self) -> None:
        self._table = ByteTable()

    def __len__(self) -> int:
        return len(self._table)

    def accounts(self) -> Iterable[Account]:
        return (self._table,)

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._table.scan(start)

    def include(self, name: str) -> None:
        self._table.put(encode_text(name))

    def include_in_steps(self, names: Iterable[str]) -> Iterator[None]:
        for count, name in enumerate(names, 1):
            self._table.put(encode_text(name))
            if not count % _NAMES_PER_STEP:
                yield

    def discard(self, name: str) -> None:
        self._table.pop(encode_text(name))

    def scan(self, prefix: str = "", after: str | None = None) -> Iterator[str]:
        """Yields the names that start with `prefix` and come after `after`."""
        found = self._table.scan_prefix(encode_text(prefix), None if after is None else encode_text(after))
        return (decode_text(key) for key, _ in found)
