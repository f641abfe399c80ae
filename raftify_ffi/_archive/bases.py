"""Decides when a period needs a base backup, and takes it."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager
from typing import BinaryIO, Final, NamedTuple

from .._ffi.offline import check
from .._util.scratch import scratch_directory
from .._util.threads import in_thread
from .cluster_log import ClusterLog
from .destination import PIECE_BYTES, Destination
from .layout import Base, Period, code_digest, key_of
from .open_period import OpenPeriod

_MIN_LOG_BYTES: Final = 64 << 20


def reason_for_base(target: OpenPeriod, max_age_us: float) -> str | None:
    """Returns why the period needs a new base, or None if it does not."""
    if target.has_ended or not target.covered_us:  # the base's time is not known yet
        return None
    if (base := target.base) is None:
        return "a restore needs one"
    if base not in (extent := target.extent).bases:  # no check has found it yet
        return None
    if target.base_code != code_digest(target.code):
        return "the code of the class has changed"
    if extent.log_bytes > max(base.size, _MIN_LOG_BYTES):
        return "the log has outgrown the last one"
    # Retention can only delete the log before a base, and a restore fetches every chunk after one.
    if extent.last_index > base.index and max(target.time_us, target.covered_us) - base.time_us > max_age_us:
        return "the last one is old"
    return None


class Backup(NamedTuple):
    """A verified backup in a temporary file. The file has no name, so a killed archiver does not leave it behind."""

    file: BinaryIO
    incarnation: str
    last_index: int
    time_us: int

    def upload(self, destination: Destination, period: Period, code: str) -> Base:
        size = self.file.seek(0, os.SEEK_END)
        key = key_of(period.base_stem(self.last_index, self.time_us, code, size), self._pieces())
        destination.put(key, self._pieces(), size)
        return Base(self.last_index, self.time_us, code_digest(code), size, key)

    def _pieces(self) -> Iterator[bytes]:
        self.file.seek(0)
        yield from iter(lambda: self.file.read(PIECE_BYTES), b"")


@asynccontextmanager
async def temporary_backup(log: ClusterLog, covered_us: int) -> AsyncIterator[Backup]:
    """Takes a backup. It counts as the state at `covered_us`, unless it has a later entry."""
    with ExitStack() as stack:
        with scratch_directory() as directory:
            path = os.path.join(directory, "base")
            await log.backup(path)
            found = await in_thread(lambda: check(path))
            file = stack.enter_context(open(path, "rb"))  # noqa: ASYNC230

        yield Backup(file, found["incarnation"], found["index"], max(found["time_us"], covered_us))
