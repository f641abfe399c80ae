"""Remembers what a value with unknown fields was read from, so that they follow it to another key or queue."""

from __future__ import annotations

import sys
from collections.abc import Hashable
from typing import NamedTuple


class Origin(NamedTuple):
    value: object
    data: bytes
    #: The dict and the key, or None for a job or a message.
    place: Hashable


class Origins:
    """The origins of values by their identity, for as long as the application holds them. Threads may share it.

    Most kinds of record allow neither weak references nor further attributes. So this holds the values, and drops
    the unreferenced ones whenever their number has doubled.
    """

    def __init__(self) -> None:
        self._by_id: dict[int, Origin] = {}
        self._prune_at = 1

    def add(self, origin: Origin) -> None:
        if len(self._by_id) >= self._prune_at:
            self._prune()
        self._by_id[id(origin.value)] = origin

    def of(self, value: object) -> Origin | None:
        return self._by_id.get(id(value))

    def _prune(self) -> None:
        unused = _references(Origin(object(), b"", None))
        for key, origin in self._by_id.copy().items():
            if _references(origin) <= unused:
                self._by_id.pop(key, None)
        self._prune_at = 2 * len(self._by_id) + 1


def _references(origin: Origin) -> int:
    return sys.getrefcount(origin.value)
