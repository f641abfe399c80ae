"""The interface to the storage that holds an archive."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, Protocol

#: The number of bytes in which large objects are read and written.
PIECE_BYTES: Final = 1 << 20


class Destination(Protocol):
    """A store of objects whose keys are paths such as `a/b/c`.

    All methods block, are thread-safe, and raise `StorageError` on failure. It is `retryable` during an outage.
    """

    #: The path or URL, for messages. It contains no credentials.
    name: str
    #: The same, with an absolute path.
    location: str

    def put(self, key: str, pieces: Iterable[bytes], size: int) -> None:
        """Stores an object of `size` bytes durably. It becomes visible only once it is complete."""

    def get(self, key: str, offset: int = 0) -> Iterator[bytes]:
        """Yields an object in pieces, from an offset on. Raises `FileNotFoundError` if there is none."""

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        """Yields the keys and sizes in a folder and its subfolders that sort after the key `after`, in order."""

    def folders(self, folder: str) -> list[str]:
        """Returns the sorted names of the subfolders. An empty string means the top level."""

    def delete(self, keys: Iterable[str]) -> None:
        """Deletes objects, and ignores those that are gone already."""
