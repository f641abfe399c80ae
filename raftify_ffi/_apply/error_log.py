"""Rate-limited logging of commands for which `apply` raised.

Such an exception is the reply to the proposer, not a node fault. So only the first one is logged, followed by a count
once a minute. At DEBUG level, each one is logged with its traceback.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

#: The interval between log lines, in seconds.
_LOG_INTERVAL_S: Final = 60.0


class ErrorLog:
    """Logs the failed commands of one node. Used on the home loop only."""

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self._name = f"node {node_id}"
        self._log: logging.Logger | None = None
        #: The number of failed commands since the last log line, and the index and message of the latest.
        self._count = 0
        self._index = 0
        self._text = ""
        #: While this timer is pending, failures are only counted.
        self._timer: asyncio.TimerHandle | None = None

    def wants_details(self, log: logging.Logger) -> bool:
        """Returns whether `tell` must be called. Otherwise `count` is enough."""
        return self._timer is None or log.isEnabledFor(logging.DEBUG)

    def count(self, index: int, text: str) -> None:
        self._count += 1
        self._index, self._text = index, text

    def tell(self, log: logging.Logger, index: int, term: int | None, text: str, error: Exception) -> None:
        extra = {"node_id": self._node_id, "term": term, "index": index}
        log.debug("%s: apply raised at index %d: %s", self._name, index, text, exc_info=error, extra=extra)
        if self._timer is not None:
            self.count(index, text)
            return
        self._log = log
        self._timer = asyncio.get_running_loop().call_later(_LOG_INTERVAL_S, self._sum_up)
        log.info(
            "%s: apply raised at index %d: %s (this is the command's outcome on every node, and is returned to its "
            "caller; further exceptions are only counted, unless you enable DEBUG logging)",
            self._name,
            index,
            text,
            extra=extra,
        )

    def _sum_up(self) -> None:
        """Logs the number of failures, and keeps counting if there were any."""
        self._timer = None
        if self._count and self._log is not None:
            self._timer = asyncio.get_running_loop().call_later(_LOG_INTERVAL_S, self._sum_up)
            self._say()

    def _say(self) -> None:
        count, self._count = self._count, 0
        if count and self._log is not None:
            extra = {"node_id": self._node_id, "term": None, "index": self._index}
            self._log.info(
                "%s: apply raised for %d more command(s), most recently at index %d: %s",
                self._name,
                count,
                self._index,
                self._text,
                extra=extra,
            )

    def end(self) -> None:
        """Logs the final count when the node stops."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._say()
