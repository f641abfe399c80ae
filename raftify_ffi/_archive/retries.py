"""Decides which failures end the archiver, and retries the others."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from .._errors import (
    DiskFull,
    FormatTooNew,
    InvalidArgument,
    PermissionDenied,
    RaftError,
    StorageError,
    TlsError,
    WrongDirectory,
)
from .._ffi.logs import raft_log

T = TypeVar("T")

_LOG_INTERVAL_S: Final = 60.0


class Retries:
    def __init__(self, first_pause: float) -> None:
        self._first_pause = first_pause
        self.failures = 0
        #: Until an upload has succeeded, errors that point to a wrong setting end the archiver.
        self.has_uploaded = False

    async def run(self, action: str, attempt: Callable[[], Awaitable[T]], *, longest_pause: float = 10.0) -> T:
        """Returns the result of the first attempt that succeeds. `action` names it in the log."""
        pause, logged_at = self._first_pause, -math.inf
        while True:
            try:
                result = await attempt()
            except (RaftError, OSError) as error:
                if self._is_fatal(error):
                    raise
                self.failures += 1
                if time.monotonic() - logged_at >= _LOG_INTERVAL_S:
                    logged_at = time.monotonic()
                    raft_log.warning("%s failed, and will be retried: %s", action, error)
            else:
                if logged_at > -math.inf:
                    raft_log.info("%s works again", action)
                return result
            await asyncio.sleep(pause)
            pause = min(2 * pause, longest_pause)

    def _is_fatal(self, error: Exception) -> bool:
        if isinstance(error, (WrongDirectory, FormatTooNew, InvalidArgument)):
            return True
        if self.has_uploaded or isinstance(error, DiskFull):  # retention may free space
            return False
        is_too_old = "does not support continuous backup" in str(error)
        return is_too_old or isinstance(error, (StorageError, PermissionDenied, TlsError))
