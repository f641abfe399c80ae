"""Observes which attributes of a state the application's code uses in an activation (S49, activations)."""

import inspect
import sys
import threading
import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from .._classes.definition.interface import Interface
from .._classes.definition.methods import Method
from .._classes.definition.replicated import Replicated, reports_assignments
from .._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment, MomentAlone, attributes_of, outside_transaction
from .._values.stepwise import Steps
from .assigned_tables import AssignedTables
from .undo_log import UndoLog

#: These hand out all attributes of an object.
_WHOLE_OBJECT: Final = frozenset(("__dict__", "__getstate__", "__reduce__", "__reduce_ex__"))
#: Code that names one of these may reach attributes that it does not name.
_REFLECTION: Final = _WHOLE_OBJECT.union(
    ("vars", "getattr", "hasattr", "setattr", "__getattribute__", "attrgetter", "methodcaller", "getmembers", "eval")
)

_lock: Final = threading.Lock()
#: The activations in this process that are observing.
_observers: Final[set[FieldAccess]] = set()


def _observed_attribute(owner: Replicated, name: str) -> Any:
    if name == RESERVED_ATTRIBUTE:
        return attributes_of(owner)[name]  # the property would use `__dict__`
    if (on_access := RUNNING.on_access) is not None:
        on_access(owner, name)
    elif not RUNNING.asks:
        for observer in tuple(_observers):
            observer.on_access_from_other_thread(owner, name)
    return super(Replicated, owner).__getattribute__(name)


class FieldAccess:
    """Saves each attribute in the undo log before the application gets its value."""

    def __init__(self, old: Interface, new: Interface, moment: Moment, log: UndoLog | None) -> None:
        self._moment = moment
        self._log = log
        self._owners = [*old.owners(), *new.owners()]
        #: The attributes of both versions and of their parts.
        self.names = {name for _, _, layout in self._owners for name in layout.attributes}
        #: The names that the activation's thread has used and saved, in any object, and those it has only assigned.
        self.touched: set[str] = set()
        self.assigned: set[str] = set()
        #: The names that other threads have used. They differ between nodes, so no result may depend on them.
        self._used_elsewhere: set[str] = set()
        self.tables = AssignedTables()
        #: Whether a method is running, rather than the library. Its worker threads share the lock.
        self._is_in_method = False
        self._thread_lock = threading.RLock()
        self._drafts: Any = None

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

    def call(self, method: Callable[..., None], *arguments: Any) -> None:
        """Calls a method of the application, within `observing`."""
        self._drafts = RUNNING.drafts
        self._is_in_method = True
        RUNNING.on_access = self._on_access
        try:
            method(*arguments)
        finally:
            RUNNING.on_access = None
            with self._thread_lock:
                self._is_in_method = False

    def on_access_from_other_thread(self, owner: Replicated, name: str) -> None:
        """That thread may work for the method, or only read. `changed_elsewhere` tells afterwards."""
        moment = attributes_of(owner).get(RESERVED_ATTRIBUTE)
        if moment is self._moment or type(moment) is MomentAlone:
            self._on_use(owner, name, self._used_elsewhere)

    def _on_access(self, owner: Replicated, name: str) -> None:
        self._on_use(owner, name, self.touched)

    def _on_use(self, owner: Replicated, name: str, used: set[str]) -> None:
        if name in used and not self.tables.pending:
            return
        if name in self.names:
            self._prepare(owner, {name}, used)
        elif name in _WHOLE_OBJECT and (layouts := type(owner).__raftify__.layouts):
            with self._thread_lock:
                self._prepare(owner, self.names & layouts[0].attributes, used)
                if layouts[0].tables and used is self.touched and self._is_in_method:
                    self.tables.exposed[id(owner)] = owner

    def _prepare(self, owner: Replicated, names: set[str], used: set[str]) -> None:
        """Saves and converts these attributes in one step, before the method uses them."""
        with self._thread_lock:
            if not self._is_in_method:
                return
            self._is_in_method = False
            own_drafts = RUNNING.drafts
            try:
                RUNNING.drafts = None
                if not names <= used:
                    for _ in self._save(names):
                        pass
                    used |= names
                RUNNING.drafts = self._drafts  # rows get the same bytes on any thread
                outside_transaction(self.tables.convert_now, owner, names)
            finally:
                RUNNING.drafts = own_drafts
                self._is_in_method = True

    def touch(self, names: set[str]) -> Iterator[None]:
        yield from self._save(names)
        self.touched |= names

    def _save(self, names: set[str]) -> Iterator[None]:
        if self._log is not None:
            yield from self._log.save(names)

    def changed_elsewhere(self) -> Steps:
        """Returns the names that hold an object which another thread has changed. Reads never affect the result."""
        if self._log is None or self._used_elsewhere <= self.touched:
            return set()

        changed = yield from self._log.changed_objects(self.touched | self._used_elsewhere, apart_from=self.touched)
        if not changed:
            return set()

        # A field that shares such an object must count whether or not it was read.
        yield from self._log.save(self.names)
        return (yield from self._log.names_holding(changed))

    def save_ahead(self, function: Callable[..., Any]) -> Iterator[None]:
        """Saves the attributes that a function mentions, because it cannot pause for that once it
        runs. This decides only when they are saved, and never affects a result.
        """
        if self._log is None:
            return
        mentioned = _mentioned_names(function, [cls for _, cls, _ in self._owners])
        uses_all = not mentioned.isdisjoint(_REFLECTION)
        yield from self._log.save(self.names if uses_all else self.names & mentioned)


def _mentioned_names(function: Callable[..., Any], classes: Iterable[type[Any]]) -> set[str]:
    """Returns the names in a function, and in the application's functions and methods that it names."""
    return {name for one in _mentioned_functions(function, classes) for name in _names_in(one.__code__)}


def _mentioned_functions(function: Callable[..., Any], classes: Iterable[type[Any]]) -> Iterator[types.FunctionType]:
    """Yields a function of the application, and the functions that it names, directly or through others."""
    members = [vars(base) for cls in classes for base in cls.__mro__]
    functions = [inspect.unwrap(function)]
    for one in functions:  # it grows meanwhile
        if not inspect.isfunction(one) or _is_from_a_library(one):
            continue
        yield one
        for found in _named_functions(set(_names_in(one.__code__)), [one.__globals__, *members]):
            if found not in functions:
                functions.append(found)


def _is_from_a_library(function: Callable[..., Any]) -> bool:
    """Their reflection is rarely about the state."""
    package = (function.__module__ or "").partition(".")[0]
    return package == "raftify_ffi" or package in sys.stdlib_module_names


def _named_functions(names: set[str], scopes: list[Mapping[str, Any]]) -> Iterator[Any]:
    """Also looks into the modules and classes that are named."""
    entered: set[int] = set()
    for scope in scopes:  # it grows meanwhile
        for found in [scope[name] for name in names if name in scope]:
            kind = type(found)
            if issubclass(kind, Method):
                yield found.function
            elif kind is property:
                yield found.fget
            elif kind in (staticmethod, classmethod):
                yield found.__func__
            elif kind is types.FunctionType:
                yield found
            elif kind in (types.ModuleType, type) and id(found) not in entered:
                entered.add(id(found))
                scopes.append(vars(found))


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, str):
            yield constant
        elif isinstance(constant, types.CodeType):
            yield from _names_in(constant)
