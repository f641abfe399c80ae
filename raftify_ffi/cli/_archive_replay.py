"""Collects a base backup and the log after it in temporary files, and checks that each entry would apply."""

import os
from collections.abc import Callable
from typing import Final

from .._archive.catalog import Catalog
from .._archive.layout import Base, Chunk
from .._errors import CorruptData
from .._model.store_kind import SQL_STORE
from . import _archive_source as archives
lazy from .._ffi import chunks
lazy from .._ffi.chunks import read_chunks
lazy from .._ffi.offline import rebuild_with_log
lazy from .._sql.node.pages import native
lazy from .._sql.node.pages.entry_note import read_checksums

#: A backup's state begins within this many bytes.
_HEAD_BYTES: Final = 1 << 20
_PAGE_BYTES: Final = 4096


class ReplayFiles:
    """Downloads the base. `includes` says whether an entry with an index and a time will be restored."""

    def __init__(self, catalog: Catalog, base: Base, directory: str, includes: Callable[[int, int], bool]) -> None:
        self._catalog, self._includes = catalog, includes
        self.base, self.log = os.path.join(directory, "base"), os.path.join(directory, "log")
        self.last_index = base.index
        #: The checksum of an SQL database after the last transaction, once there has been one.
        self._checksum: bytes | None = None
        with archives.writing_temporary_file(), open(self.log, "wb"):
            archives.download_base(catalog, base, self.base)

    def add(self, chunk: Chunk, data: bytes) -> None:
        with archives.decoding(self._catalog, chunk.key):
            for part in read_chunks(data):
                if part.store_kind == SQL_STORE:
                    self._check_transactions(part)
        with archives.writing_temporary_file(), open(self.log, "ab") as file:
            file.write(data)
        self.last_index = chunk.last

    def _check_transactions(self, part: chunks.Chunk) -> None:
        for entry in part.entries():
            is_restored = entry.index > self.last_index and self._includes(entry.index, entry.time_us)
            if is_restored and entry.kind == "command" and (checksums := read_checksums(entry.data)):
                if (self._checksum or self._base_checksum()) not in (None, checksums[0]):
                    raise CorruptData(
                        f"entry {entry.index} does not apply, because it builds on other pages. The archive joins two "
                        "different logs, as happens after the nodes return from older copies of their disks; restore "
                        "an earlier index, or a time after the next base backup"
                    )
                self._checksum = checksums[1]

    def _base_checksum(self) -> bytes | None:
        with open(self.base, "rb") as file:
            head = file.read(_HEAD_BYTES)
        return native.snapshot_checksum(head[head.find(b"SQLite format 3\0") :][:_PAGE_BYTES])

    def check(self) -> None:
        """Runs the library's checks of a restore, without writing one."""
        target = self.last_index, None
        rebuild_with_log(self.base, self.log, "", {}, node_id=0, token="", target=target, newest=(0, 0))
