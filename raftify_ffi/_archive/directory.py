"""An archive in a directory."""

import errno
import os
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from .._errors import DiskFull, StorageError
from .destination import PIECE_BYTES

#: The folder of the files that are being written.
_PARTIAL: Final = ".partial"
#: A partial file that has not changed for this many seconds was left by a killed process.
_ABANDONED_S: Final = 3600


class Directory:
    """A `Destination` whose files are synced, and readable only by their owner."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.name = os.fspath(path)
        self._root = Path(path).absolute()
        self.location = str(self._root)
        self._has_written = False

    def put(self, key: str, pieces: Iterable[bytes], size: int) -> None:
        path, partial = self._root / key, self._root / _PARTIAL
        with self._failing_to(f"write {key}"):
            # Creating it again could move the archive from an unmounted share to the local disk.
            if self._has_written and not self._root.is_dir():
                raise StorageError(f"{self.location} has disappeared; mount it again, or create it", path=self.name)
            _make_directory(partial)
            _delete_abandoned(partial)
            descriptor, temporary = tempfile.mkstemp(dir=partial)
            try:
                with open(descriptor, "wb") as file:
                    file.writelines(pieces)
                    file.flush()
                    os.fsync(descriptor)
                _make_directory(path.parent)
                os.replace(temporary, path)
            except BaseException:
                with suppress(OSError):
                    os.unlink(temporary)
                raise
            _sync(path.parent)
        self._has_written = True

    def get(self, key: str, offset: int = 0) -> Iterator[bytes]:
        with self._failing_to(f"read {key}"), suppress(FileNotFoundError), open(self._root / key, "rb") as file:
            file.seek(offset)
            yield from iter(lambda: file.read(PIECE_BYTES), b"")
            return
        raise FileNotFoundError(key)

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        for name in self._names(folder):
            key = f"{folder}/{name}"
            if not name.endswith("/"):
                if key > after:
                    with self._failing_to(f"list {folder}"), suppress(FileNotFoundError):
                        yield key, os.path.getsize(f"{self._root}/{key}")
            elif key > after or after.startswith(key):
                yield from self.objects(key[:-1], after)

    def folders(self, folder: str) -> list[str]:
        return [name[:-1] for name in self._names(folder) if name.endswith("/")]

    def delete(self, keys: Iterable[str]) -> None:
        for key in keys:
            with self._failing_to(f"delete {key}"):
                (self._root / key).unlink(missing_ok=True)
            with suppress(OSError):  # at the first folder that is not empty
                for folder in list(Path(key).parents)[:-1]:
                    (self._root / folder).rmdir()

    def _names(self, folder: str) -> list[str]:
        """Returns the sorted names in a folder. The names of subfolders end with a slash."""
        with (
            self._failing_to(f"list {folder or 'the archive'}"),
            suppress(FileNotFoundError),
            os.scandir(self._root / folder) as entries,
        ):
            return sorted(entry.name + "/" * entry.is_dir() for entry in entries)
        return []

    @contextmanager
    def _failing_to(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            text = f"{self.name}: cannot {action}: {error.strerror or error}"
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                advice = "enlarge its disk, or free space there: it needs room for two base backups and the log"
                raise DiskFull(f"{text}; {advice}", path=self.name) from error
            raise StorageError(f"{text}; check the path, its permissions and its disk", path=self.name) from error


def _make_directory(path: Path) -> None:
    if not path.is_dir():
        _make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        _sync(path.parent)


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _delete_abandoned(partial: Path) -> None:
    """If the writer of such a file is alive after all, its `put` fails and is retried."""
    for path in partial.iterdir():
        with suppress(OSError):
            if path.stat().st_mtime < time.time() - _ABANDONED_S:
                path.unlink()
