"""Checks the functions and collations that an application registers on a connection.

They never run, because SQL runs on the nodes. A statement that needs one fails there, unless the nodes have one of that
name. So a definition that would replace one of SQLite's own is rejected, unless the nodes replace it too.
"""

import math
import re
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakKeyDictionary

from msgspec import msgpack

from .._calls.caller import Caller, caller_of
from .._sql.client.blocking_sessions import BlockingSession
from .._sql.commands import BARRIER_QUERY
from .._sql.format import Definition, FileDescription, read_barrier_reply

DEFINE_ON_NODES: Final = "Define it on every node, with `serve --sql --on-connect` or `SqliteStore(on_connect=…)`"

_BUILT_IN_FUNCTIONS: Final = "SELECT name, narg FROM pragma_function_list WHERE builtin"
_BUILT_IN_COLLATIONS: Final = ("binary", "nocase", "rtrim")
#: The functions of `math` that programs register for builds of SQLite without them. SQLAlchemy registers `floor`.
_SAME_AS_BUILT_IN: Final[dict[str, object]] = {
    **{
        name: getattr(math, name)
        for name in ("acos", "asin", "atan", "atan2", "cos", "sin", "tan", "degrees", "radians")
    },
    **{name: getattr(math, name) for name in ("acosh", "asinh", "atanh", "cosh", "sinh", "tanh")},
    **{name: getattr(math, name) for name in ("ceil", "exp", "floor", "log2", "log10", "pow", "sqrt", "trunc")},
    "ceiling": math.ceil,
    "ln": math.log,
    "mod": math.fmod,
    "power": math.pow,
}
_DJANGO_FUNCTIONS: Final = "django.db.backends.sqlite3._functions"
#: Patterns and values that tell `re.search` from `match` and `fullmatch`, from its flags, and from swapped arguments.
_REGEXP_SAMPLES: Final = (("b+", "abc"), ("B", "abc"), ("^b", "a\nb"), ("a.b", "a\nb"), ("a b", "a b"), (r"\w", "é"))
#: A column, and SQLite's `percentile` of it for several percentages. The one below 1 tells it from an aggregate that
#: also takes fractions, or that rounds.
_PERCENTILE_COLUMN: Final = (4, None, 1, 8, 2)
_PERCENTILES: Final = {0: 1, 1 / 7: 1 + 3 / 700, 25: 1.75, 50: 3, 100: 8}


@dataclass(frozen=True)
class _NodeFunctions:
    """What the nodes' connections have."""

    #: The names and argument counts of SQLite's own functions. A negative count stands for several.
    built_in: list[tuple[Any, ...]]
    #: What `on_connect` has defined.
    defined: list[Definition]
    #: Those, and whatever extensions may have defined. It is exact only for the names in `built_in`.
    with_extensions: list[Definition]

    def would_ignore(self, wanted: Definition) -> bool:
        """Returns whether statements would silently run a built-in function or collation in place of this one."""
        kind, name, count = wanted
        if kind == "collation":
            return name in _BUILT_IN_COLLATIONS and not _includes(self.defined, wanted)
        if name == "regexp":
            return count in (2, -1) and not _includes(self.defined, wanted)

        counts = [built_in_count for built_in_name, built_in_count in self.built_in if built_in_name == name]
        replaces_built_in = any(one == count or one < 0 or count < 0 for one in counts)
        return replaces_built_in and not _includes(self.with_extensions, wanted)


#: For each client, so that a pool's new connections need no round trip.
_known: Final[WeakKeyDictionary[object, _NodeFunctions]] = WeakKeyDictionary()


def check_definition(runner: BlockingSession, definition: Definition, target: Callable[..., Any]) -> None:
    """Raises `NotSupportedError` if statements would silently ignore a definition, whose name is in lower case."""
    kind, name, _ = definition
    if kind == "function" and _is_same_as_built_in(name, target):
        return
    if kind == "aggregate" and name == "percentile" and _interpolates(target) and not _fills_in_null(target):
        return

    shared = runner.in_this_process().thread.subject
    known = _known.get(shared)
    if known is None or known.would_ignore(definition):  # the nodes may have been restarted with the definition
        known = _known[shared] = _ask_nodes(runner, caller_of(shared.client))
    if known.would_ignore(definition):
        raise sqlite3.NotSupportedError(
            f"cannot replace the built-in {kind} {name!r} on this connection, because SQL runs on the nodes, which "
            f"would ignore yours. {DEFINE_ON_NODES}, or remove this call to use the built-in one"
        )


def _ask_nodes(runner: BlockingSession, caller: Caller) -> _NodeFunctions:
    timeout = runner.settings.statement_timeout
    built_in = list(runner.call(lambda session: session.db.query(_BUILT_IN_FUNCTIONS, timeout=timeout)))
    barrier = read_barrier_reply(runner.call(lambda _: caller.ask(BARRIER_QUERY, None, timeout)).data)
    if barrier is None:  # a node that replicates statements has no functions of its own
        return _NodeFunctions(built_in, [], [])

    file = msgpack.decode(barrier.description, type=FileDescription)
    return _NodeFunctions(built_in, file.definitions if file.defined is None else file.defined, file.definitions)


def _includes(definitions: list[Definition], wanted: Definition) -> bool:
    wanted_kind, wanted_name, wanted_count = wanted
    for kind, name, count in definitions:
        is_same_kind = (kind == "collation") == (wanted_kind == "collation")
        has_same_arguments = count == wanted_count or count < 0 or wanted_count < 0
        if is_same_kind and name.lower() == wanted_name and has_same_arguments:
            return True
    return False


def _is_same_as_built_in(name: str, function: Callable[..., Any]) -> bool:
    if getattr(function, "__module__", None) == _DJANGO_FUNCTIONS:
        return getattr(function, "__name__", None) == f"_sqlite_{name}"
    if name == "regexp":
        return _searches(function)
    return _SAME_AS_BUILT_IN.get(name) is function


def _searches(function: Callable[..., Any]) -> bool:
    """Returns whether a function answers the samples like the nodes' `REGEXP`. SQLite has none, so every program that
    uses the operator registers one."""
    try:
        return all(bool(function(*sample)) == bool(re.search(*sample)) for sample in _REGEXP_SAMPLES)
    except Exception:
        return False


def _interpolates(aggregate_class: Callable[[], Any]) -> bool:
    """Returns whether an aggregate answers the samples like the nodes' `percentile`. Most builds of SQLite have none, so
    programs such as MLflow register one."""
    try:
        for percentage, expected in _PERCENTILES.items():
            aggregate = aggregate_class()
            for value in _PERCENTILE_COLUMN:
                aggregate.step(value, percentage)
            if not math.isclose(aggregate.finalize(), expected):
                return False
    except Exception:
        return False
    return True


def _fills_in_null(aggregate_class: Callable[[], Any]) -> bool:
    """Returns whether a percentile has a value, such as 0, for a column of only `NULL`. The nodes' has none."""
    try:
        aggregate = aggregate_class()
        aggregate.step(None, 50)
        return aggregate.finalize() is not None
    except Exception:
        return False
