"""The interface to the storage that holds an archive."""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from .._errors import StorageError
from .._util.backoff import Backoff

#: The number of bytes in which large objects are read and written.
PIECE_BYTES: Final = 1 << 20


#: How long a read may fail without making progress.
_PATIENCE_S: Final = 600.0
_BACKOFF: Final = Backoff(first=0.5, longest=5.0)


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


class Patient:
    """Lets a restore wait for a destination that is temporarily unavailable. It retries reads, and resumes
    downloads and listings where they were cut off.
    """

    def __init__(self, inner: Destination, report: Callable[[str], None]) -> None:
        self.name, self.location = inner.name, inner.location
        self.inner, self._report = inner, report

    def put(self, key: str, pieces: Iterable[bytes], size: int) -> None:
        self.inner.put(key, pieces, size)

    def get(self, key: str, offset: int = 0) -> Iterator[bytes]:
        def rest() -> Iterator[bytes]:
            return self.inner.get(key, offset)

        for piece in self._resuming(rest):
            offset += len(piece)
            yield piece

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        def rest() -> Iterator[tuple[str, int]]:
            return self.inner.objects(folder, after)

        for found in self._resuming(rest):
            after = found[0]
            yield found

    def folders(self, folder: str) -> list[str]:
        return list(self._resuming(lambda: self.inner.folders(folder)))

    def delete(self, keys: Iterable[str]) -> None:
        self.inner.delete(keys)

    def _resuming[T](self, read_rest: Callable[[], Iterable[T]]) -> Iterator[T]:
        failed_at: float | None = None
        retries = 0
        while True:
            try:
                for item in read_rest():
                    failed_at, retries = None, 0
                    yield item
                return
            except StorageError as error:
                waited = 0 if failed_at is None else time.monotonic() - failed_at
                if not error.retryable or waited > _PATIENCE_S:
                    raise
                if failed_at is None:
                    failed_at = time.monotonic()
                    self._report(f"retrying for up to {_PATIENCE_S / 60:g} minutes: {error}")
            time.sleep(_BACKOFF.delay(retries))
            retries += 1
