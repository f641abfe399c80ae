"""Observes which attributes of a state the application's code uses in an activation (S49, activations)."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from typing import Any, Final

from ..._util.collector import without_collections
from ..codec.stepwise import with_pauses
from ..context import RESERVED_ATTRIBUTE, RUNNING, attributes_of
from ..definition.interface import Interface
from ..definition.replicated import Replicated, layout_of, reports_assignments
from .undo_log import UndoLog

#: These hand out all attributes of an object.
_WHOLE_OBJECT: Final = frozenset(("__dict__", "__getstate__", "__reduce__", "__reduce_ex__"))

_lock: Final = threading.Lock()
#: The activations in this process that are observing.
_observers: Final[set[FieldAccess]] = set()


def _observed_attribute(owner: Replicated, name: str) -> Any:
    if name == RESERVED_ATTRIBUTE:
        return attributes_of(owner)[name]  # the property would use `__dict__`
    if (on_access := RUNNING.on_access) is not None:
        on_access(owner, name)
    return super(Replicated, owner).__getattribute__(name)


class FieldAccess:
    """Saves each attribute in the undo log before the application gets its value."""

    def __init__(self, old: Interface, new: Interface, log: UndoLog | None) -> None:
        self._log = log
        self._owners = [*old.owners(), *new.owners()]
        #: The attributes of both versions and of their parts.
        self.names = {name for _, _, layout in self._owners for name in layout.attributes}
        #: The names that were used and saved, in any object, and the names that were only assigned.
        self.touched: set[str] = set()
        self.assigned: set[str] = set()

    @property
    def is_observable(self) -> bool:
        """False if a class handles attribute access itself."""
        for path, cls, _ in self._owners:
            bases = set(cls.__mro__) - {Replicated, object}
            if any("__getattribute__" in vars(base) for base in bases):
                return False
            if path and not reports_assignments(cls):
                return False
        return True

    @contextmanager
    def observing(self) -> Iterator[None]:
        """Makes objects report to `RUNNING.on_access`. decisions.md says why this changes their base class."""
        with _lock:
            _observers.add(self)
            Replicated.__getattribute__ = _observed_attribute  # type: ignore[method-assign,assignment]
        try:
            yield
        finally:
            with _lock:
                _observers.remove(self)
                if not _observers:
                    del Replicated.__getattribute__

    def on_access(self, owner: Replicated, name: str) -> None:
        if name in self.touched:
            return
        if name in self.names:
            self._touch_now({name})
        elif name in _WHOLE_OBJECT:
            self._touch_now(self.names & layout_of(type(owner)).attributes)

    def _touch_now(self, names: set[str]) -> None:
        if names <= self.touched:
            return
        drafts = RUNNING.drafts
        RUNNING.drafts = RUNNING.on_access = None
        try:
            # An abandoned method raises at the first pause, and so never gets a half-saved value.
            for _ in with_pauses(chain([None], without_collections(self.touch(names)))):
                pass
        finally:
            RUNNING.drafts, RUNNING.on_access = drafts, self.on_access

    def touch(self, names: set[str]) -> Iterator[None]:
        if self._log is not None:
            yield from self._log.save(names)
        self.touched |= names
