"""The base classes by which the codec recognizes tables. `_tables/` implements them."""

from collections.abc import Iterator
from typing import Any

from ..._capacity.ledger import Measured


class TableBacked(Measured):
    """A container whose contents are in byte tables. Digests and the size walk use only these members."""

    __slots__ = ()

    def __len__(self) -> int:
        raise NotImplementedError

    def entries(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the encoded keys and values from the key `start` on. They are the same on every node."""
        raise NotImplementedError

    def label(self, key: bytes) -> str:
        """Returns an encoded key as the subscript that users would write."""
        return f"[{key!r}]"

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and list(self.entries()) == list(other.entries())

    __hash__ = None  # type: ignore[assignment]


class UnpackedTable(dict[Any, Any]):
    """A dict with the contents of a table. It is encoded and compared as a plain dict."""
