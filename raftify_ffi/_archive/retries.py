"""Decides which failures end the archiver, and retries the others."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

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
from .._util.backoff import Backoff

_LOG_INTERVAL_S: Final = 60.0


class Failure(NamedTuple):
    #: When the step began to fail, from `time.monotonic`.
    since: float
    error: str


class Retries:
    """Retries each step with backoff, until it has been failing for `patience` seconds."""

    def __init__(self, first_pause: float, patience: float) -> None:
        self._first_pause, self._patience = first_pause, patience
        self._woken = asyncio.Event()
        #: The steps whose last attempt has failed.
        self.failing: dict[str, Failure] = {}
        self.failures = 0
        #: Until an upload has succeeded, errors that point to a wrong setting end the archiver.
        self.has_uploaded = False

    async def run[T](self, action: str, attempt: Callable[[], Awaitable[T]], *, longest_pause: float = 10.0) -> T:
        """Returns the result of the first attempt that succeeds. `action` names it in the log."""
        backoff = Backoff(self._first_pause, longest_pause)
        retries, logged_at = 0, -math.inf
        while True:
            try:
                result = await attempt()
            except (RaftError, OSError) as error:
                since = self.failing[action].since if action in self.failing else time.monotonic()
                self.failing[action] = Failure(since, str(error))
                if self._is_fatal(error) or time.monotonic() - since >= self._patience:
                    raise
                self.failures += 1
                if time.monotonic() - logged_at >= _LOG_INTERVAL_S:
                    logged_at = time.monotonic()
                    raft_log.warning("%s failed, and will be retried: %s", action, error)
            else:
                if self.failing.pop(action, None):
                    raft_log.info("%s works again", action)
                return result
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff.delay(retries)):
                    await self._woken.wait()
            retries += 1

    def retry_now(self) -> None:
        """Ends the current pause of every step."""
        self._woken.set()
        self._woken = asyncio.Event()

    def _is_fatal(self, error: Exception) -> bool:
        if isinstance(error, (WrongDirectory, FormatTooNew)):
            return True
        if self.has_uploaded or isinstance(error, DiskFull):  # retention may free space
            return False
        if isinstance(error, StorageError):
            return not error.retryable
        return isinstance(error, (PermissionDenied, TlsError, InvalidArgument))
