"""Logs the first unexpected exception from each place in a store, with its traceback.

A client only gets the exception's type and message, so nothing else names the line of a bug. Some programs raise
ordinary exceptions on purpose, so each place is logged once, and only a few places a minute.
"""

from __future__ import annotations

import functools
import time
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from .._errors import RaftError, Refused
from .._ffi.logs import NodeLog
from .._util.blame import blamed_name
from .._util.module_origins import is_application
from .._util.package_files import CODE_PREFIX
from .replies import text_of

#: The maximum number of tracebacks in one interval. A place above it is logged when it raises again.
MAX_PER_INTERVAL: Final = 10
INTERVAL_S: Final = 60.0
#: The maximum number of tracebacks in one run of a node.
MAX_PLACES: Final = 1000


class _Place(NamedTuple):
    #: The name of the exception's type.
    kind: str
    #: A file and a line, or a method's name.
    location: str
    is_in_application: bool


class TracebackLog:
    """The tracebacks of one node. Any thread may call it: at worst, two threads both log the same place."""

    def __init__(self, log: NodeLog, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._clock = clock
        self._places: set[_Place] = set()
        self._logged_at: deque[float] = deque(maxlen=MAX_PER_INTERVAL)

    def report(self, source: str, error: BaseException, advice: str = "") -> None:
        """Logs an exception if its place is new. `source` is what raised it, such as "a query"."""
        with suppress(Exception):  # a failure to log must not change the call's outcome
            self._report(source, error, advice)

    def _report(self, source: str, error: BaseException, advice: str) -> None:
        if isinstance(error, Refused) or not isinstance(error, Exception) or not self._has_room():
            return

        place = _place_of(error)
        is_library_reply = isinstance(error, RaftError) and (error.retryable or not place.is_in_application)
        if is_library_reply or place in self._places:
            return

        self._places.add(place)
        self._logged_at.append(self._clock())
        self._log.warning(
            "%s raised %s (in %s). Only the first exception from this place is logged. If it is expected, raise "
            "raftify_ffi.Refused instead, which is not logged%s",
            source,
            text_of(error),
            place.location,
            advice and f". {advice}",
            exc_info=error,
        )

    def _has_room(self) -> bool:
        if len(self._places) >= MAX_PLACES:
            return False
        return len(self._logged_at) < MAX_PER_INTERVAL or self._clock() - self._logged_at[0] >= INTERVAL_S


def _place_of(error: Exception) -> _Place:
    """Returns the innermost line of the application, so that its calls of one library function count separately."""
    kind = type(error).__qualname__
    if method := blamed_name(error):
        return _Place(kind, method, True)

    innermost = own_line = ("", 0)
    store_package = ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        file = frame.f_code.co_filename
        innermost = file, line
        if file.startswith(CODE_PREFIX):
            continue

        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if not store_package and _is_application(package, file, package):
            store_package = package  # it is the application's even if it is installed
        if _is_application(package, file, store_package):
            own_line = innermost

    file, line = own_line if store_package else innermost
    return _Place(kind, f"{file}:{line}", bool(store_package))


@functools.lru_cache(maxsize=256)
def _is_application(package: str, file: str, store_package: str) -> bool:
    return is_application(package, file, (store_package,))
