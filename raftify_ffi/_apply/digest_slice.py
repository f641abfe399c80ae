"""One hashed slice of a state, for the library's own stores (S25, state digests).

A slice reports one hash per field or table. It keeps its entries, so that it can also report one hash per key if the
nodes turn out to differ.
"""

import hashlib
from collections.abc import Callable
from typing import Any, Final

from .._model.digests import DigestPart, StateDigest

#: The first byte of a cursor that asks for the keys of the last slice. MessagePack never uses C1.
FINER_PREFIX: Final = b"\xc1"
_HASH_BYTES: Final = 12
_MAX_LABEL_BYTES: Final = 240

#: Returns the label of an entry, given its key.
Labeler = Callable[[Any], str]


def short_hash(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:_HASH_BYTES]


def _shortened(label: str) -> str:
    return label[:_MAX_LABEL_BYTES].encode("utf-8", "backslashreplace")[:_MAX_LABEL_BYTES].decode("utf-8", "ignore")


class DigestSlice:
    """The entries of one slice, in order, grouped by field or table."""

    def __init__(self, cursor: bytes) -> None:
        self._finer_prefix = FINER_PREFIX + short_hash(cursor)
        self._groups: dict[str, list[Any]] = {}

    def entries(self, group: str) -> list[Any]:
        """Returns the list of a group's entries. Extend it with a `Labeler`, a key, and self-delimiting bytes.

        The list is flat, because a tuple per entry would trigger full garbage collections of a large state.
        """
        return self._groups.setdefault(group, [])

    def _finer_cursor(self, group: str) -> bytes:
        return self._finer_prefix + short_hash(group.encode("utf-8", "backslashreplace"))

    def parts(self) -> list[DigestPart]:
        """Returns one hash per group."""
        return [
            DigestPart(_shortened(group), short_hash(b"".join(entries[2::3])), self._finer_cursor(group))
            for group, entries in self._groups.items()
            if entries
        ]

    def finer(self, cursor: bytes) -> StateDigest:
        """Returns one hash per entry of the group that the cursor names. Abstains if it names another slice."""
        if not cursor.startswith(self._finer_prefix):
            return StateDigest(None)
        entries = next((found for group, found in self._groups.items() if self._finer_cursor(group) == cursor), [])
        triples = zip(entries[0::3], entries[1::3], entries[2::3])
        return StateDigest([DigestPart(_shortened(label(key)), short_hash(data)) for label, key, data in triples])
