"""Logs the first unexpected exception from each place in a store, with its traceback.

A client only gets the exception's type and message, so nothing else names the line of a bug. Some programs raise
ordinary exceptions on purpose, so each place is logged once, and only a few places a minute.
"""

import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from .._ffi.logs import NodeLog
from .._util.escape import escape
from .exception_places import ExceptionPlace, unexpected_place

#: The maximum number of tracebacks in one interval. A place above it is logged when it raises again.
MAX_PER_INTERVAL: Final = 10
INTERVAL_S: Final = 60.0
#: The maximum number of tracebacks in one run of a node.
MAX_PLACES: Final = 1000
_MAX_PLACES_IN_NOTICE: Final = 3
_MAX_PLACE_CHARS_IN_NOTICE: Final = 300


class TracebackLog:
    """The tracebacks of one node. Any thread may call it: at worst, two threads both log the same place.

    `set_notice` gets the text for the node's status. It lacks the exceptions' messages, which may quote stored values.
    """

    def __init__(
        self,
        log: NodeLog,
        clock: Callable[[], float] = time.monotonic,
        set_notice: Callable[[str], None] = lambda text: None,
    ) -> None:
        self._log = log
        self._clock = clock
        self._set_notice = set_notice
        self._places: set[ExceptionPlace] = set()
        self._logged_at: deque[float] = deque(maxlen=MAX_PER_INTERVAL)
        self._summaries: list[str] = []

    def report(self, source: str, error: BaseException, advice: str = "") -> None:
        """Logs an exception if its place is new. `source` is what raised it, such as "a query"."""
        with suppress(Exception):  # a failure to log must not change the call's outcome
            self._report(source, error, advice)

    def _report(self, source: str, error: BaseException, advice: str) -> None:
        place = unexpected_place(error) if self._has_room() else None
        if place is None or place in self._places:
            return

        self._places.add(place)
        if place.is_silenced():
            return

        self._logged_at.append(self._clock())
        sentences = [place.warning(source, error), advice, "Only the first exception from this place is logged"]
        self._log.warning("%s", ". ".join(filter(None, sentences)), exc_info=error)

        self._summaries.append(escape(f"{source} raised {place.kind} in {place.location}")[:_MAX_PLACE_CHARS_IN_NOTICE])
        self._set_notice(self._notice())

    def _notice(self) -> str:
        shown = self._summaries[:_MAX_PLACES_IN_NOTICE]
        if omitted := len(self._summaries) - len(shown):
            shown.append(f"and exceptions came from {omitted} more place(s)")
        return f"warning: {', '.join(shown)}. The node's log has the details"

    def _has_room(self) -> bool:
        if len(self._places) >= MAX_PLACES:
            return False
        return len(self._logged_at) < MAX_PER_INTERVAL or self._clock() - self._logged_at[0] >= INTERVAL_S
