"""Tells the engine whether the application has a `leadership()` block open (S42, choice of leader)."""

import threading
from contextlib import suppress

from .._errors import RaftError
from .._ffi.node import NativeNode


class LeaderJobs:
    """Counts the open blocks of one node. They may run on different event loops."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # the garbage collector may end a block of an abandoned task at any time
        self._count = 0

    def begin(self, node: NativeNode | None) -> None:
        self._change(node, 1)

    def end(self, node: NativeNode | None) -> None:
        self._change(node, -1)

    def _change(self, node: NativeNode | None, step: int) -> None:
        with self._lock:
            self._count += step
            if node is not None:
                with suppress(RaftError):  # a node that has stopped does not lead
                    node.report_leader_job(self._count > 0)
