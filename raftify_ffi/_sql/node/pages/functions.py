"""User-defined functions, aggregates and collations, which the bundled SQLite calls back, and native extensions."""

import abc
import contextlib
import itertools
import operator
import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any, Final

from ...._errors import InvalidConfig, Refused
from ...format import Definition, Parameters, Rows
from ...syntax import is_write
from .library import Callback, call

#: The callables of all connections, by the number that the library knows them by.
_callables: Final[dict[int, Callable[..., Any]]] = {}
#: The instances of running aggregates.
_aggregates: Final[dict[int, Any]] = {}
_numbers: Final = itertools.count(1)


class Cursor:
    """The rows of a query, with the methods of `sqlite3.Cursor` that fetch them."""

    def __init__(self, rows: Iterable[tuple[Any, ...]]) -> None:
        self._rows = iter(rows)

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return self._rows

    def fetchone(self) -> Any:
        return next(self._rows, None)

    def fetchall(self) -> list[tuple[Any, ...]]:
        return list(self._rows)


class UserFunctions(abc.ABC):
    """The methods of `sqlite3.Connection` that define functions. Passing None in place of a callable removes one."""

    def __init__(self, id: int) -> None:
        self._id = id
        self._callback: Callback | None = None
        self._numbers: list[int] = []
        self._calls = 0
        #: Whether the pool may be counting memory that Python holds for this connection.
        self.is_charged = False
        self._is_pooled = True
        #: What the `create_*` methods have defined.
        self.defined: list[Definition] = []
        self._has_extensions = False

    @contextlib.contextmanager
    def ignoring_pool(self) -> Iterator[None]:
        """Keeps the memory pool from delaying or failing the block's calls. It still counts their memory."""
        self._is_pooled = False
        try:
            yield
        finally:
            self._is_pooled = True

    def _run(self, request: str, *arguments: object, seconds: float | None = None, quick: bool = False) -> Any:
        self._calls += 1
        header = request, self._id, self._calls, seconds, quick, self._is_pooled
        return call(*header, *arguments, callback=self._callback, on_large_reply=self._note_charge)

    def _note_charge(self) -> None:
        self.is_charged = True

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        """Runs a query on this node, for example to find out which functions SQLite has."""
        if is_write(sql):
            raise sqlite3.NotSupportedError(f"on_connect can only read; run {sql[:60]!r} through the store instead")
        return Cursor(self._select(sql, parameters))

    @abc.abstractmethod
    def _select(self, sql: str, parameters: Parameters) -> Rows: ...

    def create_function(
        self, name: str, narg: int, func: Callable[..., Any] | None, *, deterministic: bool = False
    ) -> None:
        """Defines a scalar function. Only a deterministic one can be used in an index or a generated column."""
        self._define("function", name, narg, func, deterministic)

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Callable[[], Any] | None) -> None:
        """Defines an aggregate, from a class with the methods `step` and `finalize`."""
        self._define("aggregate", name, n_arg, aggregate_class)

    def create_window_function(self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None) -> None:
        """Defines a window function, from a class with the methods `step`, `inverse`, `value` and `finalize`."""
        self._define("window", name, num_params, aggregate_class)

    def create_collation(self, name: str, callable: Callable[[str, str], int] | None) -> None:
        """Defines a collation, from a function that returns a negative number, zero or a positive number."""
        self._define("collation", name, 2, callable)

    def load_extension(self, path: str | os.PathLike[str]) -> None:
        """Loads a native extension from a shared library, whose suffix may be omitted."""
        self._has_extensions = True
        try:
            self._run("load_extension", os.fsencode(os.path.abspath(path)))
        except Refused as error:
            raise InvalidConfig(
                f"cannot load the SQLite extension {os.fspath(path)}: {error}; pass the path of an extension that was "
                "built for this system",
                field="extensions",
                value=path,
            ) from None

    def _define(
        self, kind: str, name: str, count: int, target: Callable[..., Any] | None, deterministic: bool = False
    ) -> None:
        if target is not None and not callable(target):
            raise TypeError(f"the {kind} {name} must be callable, not {target!r}")
        number = None
        if target is not None:
            self._numbers.append(number := next(_numbers))
            _callables[number] = target
        self._callback = _callback()
        try:
            self._run("define", kind, name, operator.index(count), bool(deterministic), number)
        except Refused as error:
            raise sqlite3.OperationalError(f"cannot create the {kind} {name}: {error}") from None
        self.defined.append((kind, name, operator.index(count)))

    def own_definitions(self) -> list[Definition]:
        """Returns the functions and collations that may differ from those of a new connection. An extension can replace
        one without a trace, so all that it could have replaced count."""
        if not self._has_extensions:
            return self.defined
        sql = "SELECT iif(type = 's', 'function', 'aggregate'), name, narg FROM pragma_function_list WHERE NOT builtin"
        return [*self.defined, *self._select(sql, ()), ("collation", "NOCASE", 2), ("collation", "RTRIM", 2)]

    def withhold(self, kind: str, name: str, count: int) -> None:
        """Makes the statements that need another connection's definition fail, even if SQLite has one of that name.

        It is defined without a callback rather than removed, because the schema may need it to exist. An aggregate of
        no rows would not be called, but it cannot be part of a table or an index.
        """
        self._run("define", kind, name, count, True, 0)
        if kind in ("aggregate", "window"):
            self._run("define", kind, name, count, True, None)

    def _forget_functions(self) -> None:
        while self._numbers:
            del _callables[self._numbers.pop()]


@cache
def _callback() -> Callback:
    """Created on demand, so that SQL without functions also works on a system that denies callbacks."""
    return Callback(_invoke)


def _invoke(method: str, number: int, instance: int, arguments: list[Any]) -> object:
    if method == "call":
        return _sql_value(_callables[number](*arguments))
    if method == "compare":
        order = operator.index(_callables[number](*arguments))
        return (order > 0) - (order < 0)
    if method == "finalize":
        return _sql_value(_aggregates.pop(instance).finalize()) if instance in _aggregates else None
    if instance not in _aggregates:
        _aggregates[instance] = _callables[number]()
    result = getattr(_aggregates[instance], method)(*arguments)
    return _sql_value(result) if method == "value" else None


def _sql_value(value: Any) -> object:
    if value is None:
        return None
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    if isinstance(value, str):
        return str.__str__(value)
    try:
        return memoryview(value).tobytes()
    except TypeError:
        raise TypeError(f"the result must be None, int, float, str or bytes, not {type(value).__name__}") from None
