"""Tasks that no caller awaits. If one fails, the failure is logged immediately, so none ends silently."""

import asyncio
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

from .._errors import Closed, Forked
from .._ffi.logs import raft_log

#: The errors after which a client or node accepts no more calls. They are the normal end of background work.
CLOSED: Final = (Closed, Forked)


def spawn[T](what: str, work: Coroutine[Any, Any, T], running: set[Any] | None = None) -> asyncio.Task[T]:
    """Starts a background task. `what` names it in the log, and `running` holds it until it ends."""
    task = asyncio.get_running_loop().create_task(work)
    task.add_done_callback(partial(log_if_failed, what))
    if running is not None:
        running.add(task)
        task.add_done_callback(running.discard)
    return task


def log_if_failed(what: str, task: asyncio.Future[Any]) -> None:
    """The done callback of a background task."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, CLOSED):
        text = "%s has stopped because of an unexpected error; restart the process if it does not recover: %r"
        raft_log.error(text, what, error, exc_info=error)
