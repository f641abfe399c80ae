"""Makes the methods of an atomic class that are no commands behave as on a node when a program calls them itself.

These are the constructor, `on_alarm`, `upgrade` and activation hooks. Each is wrapped in the class that defines it, which
may be a base class that is not atomic. A wrapper in the subclass would hide the methods of other base classes, and change
the hashes of code. For the objects of other classes, and on a node, a wrapper only passes the call on.
"""

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, MomentAlone, attributes_of, command_format, in_format
from ..._util.module_origins import is_standard
from .interface import ALARM_HANDLER
from .methods import ACTIVATION_VERSION
from .transactions import NO_LIMIT, run_unchecked

_CONSTRUCTORS: Final = ("__init__", "__post_init__")
_UPGRADE: Final = "upgrade"


def wrap_methods(cls: type[Any]) -> None:
    """Called for each atomic class."""
    names = {*_CONSTRUCTORS, ALARM_HANDLER}
    if cls.__raftify__.before is not None:  # otherwise no node calls it
        names.add(_UPGRADE)

    for base in cls.__mro__:
        for name, function in list(vars(base).items()):
            if _can_wrap(function) and (name in names or hasattr(function, ACTIVATION_VERSION)):
                setattr(base, name, _wrapper_of(name, function))


def as_written(function: Any) -> Any:
    """Returns the application's function if this is a wrapper. Anything else is returned as it is."""
    is_wrapper = inspect.isfunction(function) and function.__globals__ is globals()
    return vars(function)["__wrapped__"] if is_wrapper else function


def _can_wrap(function: Any) -> bool:
    """False for wrappers too, because they belong to this library."""
    if not inspect.isfunction(function):
        return False
    package = function.__globals__.get("__name__", "").partition(".")[0]
    is_from_a_library = package == "raftify_ffi" or is_standard(package, function.__globals__.get("__file__"))
    suspends = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return not is_from_a_library and not any(check(function) for check in suspends)


def _wrapper_of(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(state: Any, /, *arguments: Any, **named: Any) -> Any:
        if not _needs_transaction(state):
            return function(state, *arguments, **named)
        if name == ALARM_HANDLER:
            return state.raft._bound(function, state)(*arguments, **named)

        call = functools.partial(function, state, *arguments, **named)
        if name not in _CONSTRUCTORS:
            return in_format(command_format(), run_transaction, state, call)
        return run_transaction(state, call)

    def run_transaction(state: Any, call: Callable[[], Any]) -> Any:
        if name in _CONSTRUCTORS or name == _UPGRADE:  # they fill a new object, whose fields a node may yet convert
            return run_unchecked(name, state, call, is_migration=name == _UPGRADE)
        where = f"{type(state).__name__}.{name}"
        return state.__raftify_transactions__().run(where, state, lambda *_: call(), None, NO_LIMIT)

    return wrapper


def _needs_transaction(state: Any) -> bool:
    declared = getattr(type(state), "__raftify__", None)
    if declared is None or declared.atomic_since is None:
        return False

    moment = attributes_of(state).get(RESERVED_ATTRIBUTE)
    if type(moment) is not MomentAlone or moment.version < declared.atomic_since:
        return False
    return RUNNING.changes is None or RUNNING.changes.state is not state
