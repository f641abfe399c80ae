"""Rate-limited logging of commands for which `apply` raised.

Such an exception is the reply to the proposer, not a node fault. So only the first one is logged, followed by a count
once a minute. At DEBUG level, each one is logged with its traceback. `traceback_log.py` warns of the first from each place.
"""

import asyncio
import logging
from typing import Final

from .._ffi.logs import NodeLog
from .faults import DOUBTFUL, Kind

#: The interval between log lines, in seconds.
_LOG_INTERVAL_S: Final = 60.0


class ErrorLog:
    """Logs the failed commands of one node. Used on the home loop only."""

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        #: The number of failed commands since the last log line, and the index and message of the latest.
        self._count = 0
        self._index = 0
        self._text = ""
        #: While this timer is pending, failures are only counted.
        self._timer: asyncio.TimerHandle | None = None

    def wants_details(self) -> bool:
        """Returns whether `tell` must be called. Otherwise `count` is enough."""
        return self._timer is None or self._log.isEnabledFor(logging.DEBUG)

    def count(self, index: int, text: str) -> None:
        self._count += 1
        self._index, self._text = index, text

    def tell(self, index: int, term: int | None, text: str, error: Exception, kind: Kind) -> None:
        extra = {"term": term, "index": index}
        self._log.debug("apply raised at index %d: %s", index, text, exc_info=error, extra=extra)
        if self._timer is not None:
            self.count(index, text)
            return
        self._timer = asyncio.get_running_loop().call_later(_LOG_INTERVAL_S, self._sum_up)
        meaning = "this is the command's outcome on every node, and is returned to its caller"
        if kind is DOUBTFUL:
            meaning = "this process may have caused that, so it is the command's outcome only if the other voters agree"
        message = "apply raised at index %d: %s (%s; enable DEBUG logging to see every exception)"
        self._log.info(message, index, text, meaning, extra=extra)

    def _sum_up(self) -> None:
        """Logs the number of failures, and keeps counting if there were any."""
        self._timer = None
        if self._count:
            self._timer = asyncio.get_running_loop().call_later(_LOG_INTERVAL_S, self._sum_up)
            self._say()

    def _say(self) -> None:
        count, self._count = self._count, 0
        if count:
            message = "apply raised for %d more command(s), most recently at index %d: %s"
            self._log.info(message, count, self._index, self._text, extra={"index": self._index})

    def end(self) -> None:
        """Logs the final count when the node stops."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._say()
