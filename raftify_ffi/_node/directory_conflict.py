"""What a starting node does if its directory is in use. The usual cause is a web server that reloads the application."""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from .._errors import DirectoryInUse
from .._ffi.logs import NodeLog

_POLL_INTERVAL_S: Final = 0.1
_WARNING_INTERVAL_S: Final = 30.0

#: The variable that each reloader sets in the process that serves, and how to turn the reloader off.
_RELOADERS: Final = (
    ("Flask", "WERKZEUG_RUN_MAIN", "--no-reload or use_reloader=False"),
    ("Django", "RUN_MAIN", "--noreload"),
)


class WorkerDismissed(DirectoryInUse):
    """gunicorn has told this worker to exit while its node waited for the directory."""


class DirectoryConflict:
    """Waits for the directory under gunicorn, and otherwise raises the error.

    gunicorn starts a new worker before it stops the old one, and shuts down entirely if a worker fails to start. The wait
    has no deadline, because that would end a server that is still serving.
    """

    def __init__(self, log: NodeLog, is_held_here: Callable[[Path], bool], is_closed: Callable[[], bool]) -> None:
        self._log = log
        self._is_held_here = is_held_here
        self._is_closed = is_closed
        self._next_warning = time.monotonic()

    def check_free(self, directory: Path) -> None:
        """Raises `DirectoryInUse` if another node has the directory. It takes no lock."""
        if self._is_held_here(directory) or _is_locked(directory):
            raise DirectoryInUse(
                f"{directory}: the directory is in use by another node; stop that node first. A separate node needs "
                "its own log_dir or id",
                path=str(directory),
            )

    async def resolve(self, directory: Path, error: DirectoryInUse, *, has_read_store: bool) -> None:
        """Returns when the node should try again. It must not if it has already opened a durable store: the other
        process would outdate what that store has read, and commands would be applied twice.
        """
        if self._is_held_here(directory):
            raise error
        if not _runs_in_gunicorn():
            error.args = (f"{error}{_reloader_advice()}",)
            raise error
        if has_read_store:
            error.args = (f"{error}. If the store has its own files, restart gunicorn instead of reloading it",)
            raise error

        while not self._is_closed():
            self._warn(error)
            await asyncio.sleep(_POLL_INTERVAL_S)
            if _is_worker_dismissed():
                # Its code may be outdated by the time that the directory is free.
                self._log.warning("not starting, because gunicorn has told this worker to exit")
                raise WorkerDismissed(str(error), path=error.path)
            if self._is_held_here(directory) or not _is_locked(directory):
                return

    def _warn(self, error: DirectoryInUse) -> None:
        if (now := time.monotonic()) >= self._next_warning:
            self._next_warning = now + _WARNING_INTERVAL_S
            self._log.warning("waiting for gunicorn's old worker to exit. If this is not a reload: %s", error)


def _runs_in_gunicorn() -> bool:
    """Programs that a worker starts inherit the variable, but not the module."""
    return os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn/") and "gunicorn.arbiter" in sys.modules


def _is_worker_dismissed() -> bool:
    """SIGTERM only sets a flag of gunicorn's worker or uvicorn's server, which they ignore while the application starts."""
    server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    return getattr(server, "alive", None) is False or getattr(server, "should_exit", None) is True


def _reloader_advice() -> str:
    for framework, variable, option in _RELOADERS:
        if os.environ.get(variable) == "true":
            return (
                f". {framework}'s reloader runs your program in two processes: start the node only in the one that has "
                f"the environment variable {variable}, or pass {option}"
            )
    return ""


def _is_locked(directory: Path) -> bool:
    """Tests the engine's lock. This process must not hold it, because closing the file would release it."""
    with suppress(OSError), (directory / "lock").open("r+b") as file:  # the next attempt reports such an error
        try:
            os.lockf(file.fileno(), os.F_TEST, 0)
        except PermissionError, BlockingIOError:
            return True
    return False
