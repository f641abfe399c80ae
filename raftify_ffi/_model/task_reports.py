"""Reports the outcomes of a node's background tasks to its engine, whose status lists those that keep failing."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from .._errors import RaftError
from .._ffi.constants import TASK_FAILED, TASK_STUCK, TASK_SUCCEEDED
from .._ffi.node import NativeNode
from .background import CLOSED, spawn


class TaskReports:
    """The reports of one node. Use it on the node's event loop."""

    def __init__(self, node: NativeNode | None = None) -> None:
        """Without a `node`, the reports are dropped."""
        self._node = node
        #: The tasks whose last attempt has failed, each with whether only a leader runs it.
        self._failed: dict[str, bool] = {}

    def spawn(self, name: str, what: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a background task, and reports it if it ends with an error. `what` describes it in messages."""
        task = spawn(what, work)
        task.add_done_callback(partial(self._on_done, name, what))
        return task

    def _on_done(self, name: str, what: str, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, CLOSED):
            self.stuck(name, f"{what} has stopped: {error!r}. See the node's log, and restart it")

    def failed(self, name: str, reason: str, *, as_leader: bool = False) -> None:
        """Reports a failed attempt. With `as_leader`, the failure counts only while this node leads."""
        self._failed[name] = as_leader
        self._send(name, TASK_FAILED, reason)

    def stuck(self, name: str, reason: str) -> None:
        """Reports a failure that no other attempt follows soon."""
        self._failed[name] = False
        self._send(name, TASK_STUCK, reason)

    def succeeded(self, name: str) -> None:
        """Reports that the task has succeeded, or is no longer needed."""
        if name in self._failed:
            del self._failed[name]
            self._send(name, TASK_SUCCEEDED, "")

    def role_changed(self) -> None:
        """Forgets the failures of the leader's tasks, because the next leader takes them over."""
        for name, as_leader in list(self._failed.items()):
            if as_leader:
                self.succeeded(name)

    def _send(self, name: str, outcome: int, reason: str) -> None:
        if self._node is None:
            return
        with suppress(RaftError):  # the node has stopped
            self._node.report_task(name, outcome, reason)
