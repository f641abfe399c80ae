"""Observes which attributes of a state the application's code uses in an activation (S49, activations)."""

from __future__ import annotations

import inspect
import threading
import types
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from ..context import RESERVED_ATTRIBUTE, RUNNING, attributes_of
from ..definition.interface import Interface
from ..definition.methods import Method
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
        """Makes objects report to `RUNNING.on_access`. Doing so permanently would slow every command."""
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
            for _ in self.touch(names):
                pass
        finally:
            RUNNING.drafts, RUNNING.on_access = drafts, self.on_access

    def touch(self, names: set[str]) -> Iterator[None]:
        if self._log is not None:
            yield from self._log.save(names)
        self.touched |= names

    def save_ahead(self, function: Callable[..., Any]) -> Iterator[None]:
        """Saves the attributes that a function mentions, because it cannot pause for that once it
        runs. This decides only when they are saved, and never affects a result.
        """
        if self._log is None:
            return
        mentioned = _mentioned_names(function, [cls for _, cls, _ in self._owners])
        uses_all = not mentioned.isdisjoint(("vars", "__dict__"))
        yield from self._log.save(self.names if uses_all else self.names & mentioned)


def _mentioned_names(function: Callable[..., Any], classes: Iterable[type[Any]]) -> set[str]:
    """Returns the names in a function, and in the application's functions and methods that it names."""
    members = [vars(base) for cls in classes for base in cls.__mro__]
    names: set[str] = set()
    functions = [inspect.unwrap(function)]
    for one in functions:  # it grows meanwhile
        if not inspect.isfunction(one) or (one.__module__ or "").startswith("raftify_ffi."):
            continue
        for name in set(_names_in(one.__code__)) - names:
            names.add(name)
            for scope in (one.__globals__, *members):
                found = scope.get(name)
                if issubclass(type(found), Method):
                    functions.append(scope[name].function)
                elif type(found) is types.FunctionType:
                    functions.append(found)
    return names


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, str):
            yield constant
        elif isinstance(constant, types.CodeType):
            yield from _names_in(constant)
