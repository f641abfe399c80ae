"""Tells clients to use another member while a snapshot, restore or activation blocks commands here (S30)."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from .._errors import RaftError
from .._ffi.node import NativeNode

#: A shorter pause costs a client less than switching nodes does.
_NOTICEABLE_PAUSE_S: Final = 0.02


class PauseNotice:
    """Announces the pauses of one node's store."""

    def __init__(self, node: NativeNode) -> None:
        self._node = node
        self._is_announced = False
        self._last_pause_s = 0.0

    @contextmanager
    def during_pause(self) -> Iterator[None]:
        """Announces the pause once it becomes noticeable, or in advance if the last one was. A store that blocks the
        event loop gives the timer no chance to fire.
        """
        started = time.monotonic()
        timer = asyncio.get_running_loop().call_later(_NOTICEABLE_PAUSE_S, self._announce, True)
        try:
            self._announce(self._last_pause_s >= _NOTICEABLE_PAUSE_S)
            yield
        finally:
            timer.cancel()
            self._last_pause_s = time.monotonic() - started
            self._announce(False)

    def _announce(self, paused: bool) -> None:
        if paused != self._is_announced:
            self._is_announced = paused
            with suppress(RaftError):  # the node has stopped
                self._node.report_paused(paused)
