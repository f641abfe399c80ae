"""Keeps bulk work from triggering long pauses of Python's cyclic garbage collector."""

import ctypes
import gc
import os
import threading
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

#: More than the objects that a step holds. The unusual value distinguishes it from an application's threshold.
_PAUSE_THRESHOLD: Final = 200_003


_untrack: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


def untracked(items: Iterable[Any]) -> Sequence[Any]:
    """Returns a copy of the items that the collector never scans. The copy must not become part of a cycle.

    Otherwise the next young collection would visit millions of copied references in one pause.
    """
    copy = list(items)  # faster than a tuple, if the length is unknown
    _untrack(copy)
    return copy


def untracked_chunks(items: Iterable[Any], length: int, chunk_length: int) -> Iterator[Sequence[Any]]:
    """Like `untracked`, but copies one chunk per step. It copies the first `length` items, which must exist."""
    iterator = iter(items)
    full_chunks, remainder = divmod(length, chunk_length)
    if full_chunks:
        # Each new reference is a cache miss in a large set. `zip` fills a chunk in a tighter loop than `islice`, so the
        # processor can overlap more of them.
        for chunk in islice(zip(*[iterator] * chunk_length), full_chunks):
            _untrack(chunk)
            yield chunk
    if remainder:
        yield untracked(islice(iterator, remainder))


class _Pause:
    """Postpones collections until every user, on any thread, has left. Users must not yield or await meanwhile.

    It raises the collector's threshold. After `gc.disable`, it could not tell whether the application has called that too.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a signal handler or a finalizer can be a user too
        self._users = 0
        self._usual_threshold = gc.get_threshold()[0]

    def __enter__(self) -> None:
        with self._lock:
            self._users += 1
            threshold = gc.get_threshold()[0]
            if 0 < threshold < _PAUSE_THRESHOLD:
                self._usual_threshold = threshold
                gc.set_threshold(_PAUSE_THRESHOLD)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._users = max(0, self._users - 1)
            if not self._users:
                self._resume()

    def after_fork(self) -> None:
        """The users do not run in a forked child."""
        self._lock = threading.RLock()
        self._users = 0
        self._resume()

    def _resume(self) -> None:
        """Keeps a threshold that the application has set meanwhile."""
        if gc.get_threshold()[0] == _PAUSE_THRESHOLD:
            gc.set_threshold(self._usual_threshold)


collections_paused: Final = _Pause()
os.register_at_fork(after_in_child=collections_paused.after_fork)


def without_collections[T](steps: Iterator[T]) -> Iterator[T]:
    """Runs each step with collections postponed.

    The temporary objects of a step are freed by its end. If a collection saw them, they would count as long-lived,
    and trigger full collections of the whole state.
    """
    while True:
        with collections_paused:
            try:
                result = next(steps)
            except StopIteration:
                return
        yield result
