"""Derives the library format that a class requests from the markers of `formats.py`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .formats import CLASS_FORMAT, NO_FORMAT
from .layout import Layout
from .replicated import layout_of, versions_of


def requested_format(cls: type[Any]) -> int:
    """Returns the newest library format that changes any version of the class, or any of its parts."""
    classes = {interface.cls for interface in versions_of(cls).values()}
    marked = {format for one in classes for format in _marked_formats(one, layout_of(one))}
    return max({CLASS_FORMAT, *marked} - {NO_FORMAT})


def _marked_formats(cls: type[Any], layout: Layout) -> Iterator[int]:
    yield from (vars(base).get("__raftify_format__", 1) for base in cls.__mro__)
    yield from (added.format for added in layout.added.values())
    yield from layout.removed.values()
    for formats in layout.formats.values():
        yield from (formats.start, formats.stop)
    for part in layout.parts.values():
        yield from _marked_formats(part.cls, part.layout)
