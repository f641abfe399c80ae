"""Keeps bulk work from triggering long pauses of Python's cyclic garbage collector."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, TypeVar

T = TypeVar("T")


def _find_untrack() -> Callable[[object], None]:
    try:
        import ctypes

        return ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
    except (ImportError, AttributeError):  # this build of Python does not expose its C API
        return lambda _: None


_untrack: Final = _find_untrack()


def untracked(items: Iterable[Any]) -> Sequence[Any]:
    """Returns a copy of the items that the collector never scans. The copy must not become part of a cycle.

    Otherwise the next young collection would visit millions of copied references in one pause.
    """
    copy = list(items)  # faster than a tuple, if the length is unknown
    _untrack(copy)
    return copy


def untracked_chunks(items: Iterable[Any], length: int, chunk_length: int) -> Iterator[Sequence[Any]]:
    """Like `untracked`, but copies one chunk per step. `length` must be the number of items."""
    iterator = iter(items)
    full_chunks, remainder = divmod(length, chunk_length)
    if full_chunks:
        # Each new reference is a cache miss in a large set. `zip` fills a chunk in a tighter loop than `islice`, so the
        # processor can overlap more of them.
        for chunk in islice(zip(*[iterator] * chunk_length), full_chunks):
            _untrack(chunk)
            yield chunk
    if remainder:
        yield untracked(iterator)


def without_collections(steps: Iterator[T]) -> Iterator[T]:
    """Runs each step with the collector disabled.

    The temporary objects of a step are freed by its end. If a collection saw them, they would count as long-lived,
    and trigger full collections of the whole state.
    """
    while True:
        was_enabled = gc.isenabled()
        try:
            if was_enabled:
                gc.disable()
            result = next(steps)
        except StopIteration:
            return
        finally:
            if was_enabled:
                gc.enable()
        yield result
