"""`@command` and `@query`: decorators for the methods of a `Replicated` class that are called through the cluster. They
preserve the signature for type checkers.
"""

import copy
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Concatenate, Final, NamedTuple, overload

from ..._context.moment import RUNNING
from ..._util import introspect
lazy from .signature import Signature

#: The attribute in which `on_activation` leaves its versions on a function.
ACTIVATION_VERSION: Final = "__raftify_activation__"


class Cost(NamedTuple):
    """The memory that a command of the library's parts needs besides its arguments (`costs.py`)."""

    #: How many copies of a stored value it holds at the same time. It may read any number of values, but one after another.
    value_copies: int
    #: The bytes of stored data that it gathers before it stops or returns.
    step_bytes: int
    #: Takes the command's arguments, and returns the most bytes that it adds to the state. None if that is negligible.
    growth: Callable[..., int] | None
    #: For a command that returns any amount of stored data: takes the part and the arguments, and returns a bound on it.
    result: Callable[..., int] | None


class Method[S, **P, R]:
    """A method that can be passed to `call`, such as `Accounts.withdraw`. On an instance, `Accounts().withdraw` is an
    ordinary method. The attributes are internal and may change.
    """

    #: The kind of the method, for messages.
    what = "method"
    #: Whether it only keeps something alive (`costs.py`).
    is_heartbeat = False

    def __init__(self, function: Callable[Concatenate[S, P], R], name: str | None = None) -> None:
        if not inspect.isfunction(function):
            raise TypeError(f"@{self.what} must be applied directly to a method, not to {function!r}")
        self.function: Callable[..., R] = function
        # `help()` and `inspect.signature` follow this.
        self.__wrapped__ = function
        self.__doc__ = function.__doc__
        self.__name__: str = function.__name__
        self._given = name
        #: The version of the class that added the method, or None if the class has always had it.
        self.since: int | None = None
        #: The versions from which the method has declared that it behaves differently, and the newest of them.
        self._changes: tuple[int, ...] = ()
        self.changed: int | None = None
        #: The class that defines the method.
        self.home: type[Any] | None = None
        #: The class through which the method was accessed, and its signature in that class.
        self.owner: type[Any] | None = None
        self.signature: Signature | None = None

    @property
    def name(self) -> str:
        """The name of the command in the log."""
        return self.__name__ if self._given is None else self._given

    def __set_name__(self, owner: type[Any], name: str) -> None:
        self.__name__ = name
        self.home = owner

    def of(self, owner: type[Any]) -> Method[S, P, R]:
        """Returns a copy of this method for a class that inherits it."""
        mine = copy.copy(self)
        mine.owner, mine.signature = owner, None
        return mine

    @overload
    def __get__(self, instance: None, owner: type[Any]) -> Method[S, P, R]: ...
    @overload
    def __get__(self, instance: S, owner: type[Any] | None = None) -> Callable[P, R]: ...
    def __get__(self, instance: Any, owner: type[Any] | None = None) -> Any:
        return self if instance is None else self.function.__get__(instance)

    if not TYPE_CHECKING:  # hidden so that type checkers reject the call themselves

        def __call__(self, *args: object, **kwargs: object) -> None:
            name = f"{self.owner.__name__ if self.owner else '…'}.{self.__name__}"
            raise TypeError(
                f"{name}(…) cannot be called on the class; pass the method and its arguments to a node or client, "
                f"`await raft.call({name}, …)`, or call it on an instance: `self.{self.__name__}(…)`"
            )

    def __repr__(self) -> str:
        return f"<{self.what} {self.owner.__name__ if self.owner else '?'}.{self.__name__}>"


class Command[S, **P, R](Method[S, P, R]):
    """A method decorated with `@command`. Pass it to `call` to change the state."""

    what = "command"

    def __init__(
        self, function: Callable[Concatenate[S, P], R], name: str | None = None, since: int | None = None
    ) -> None:
        super().__init__(function, name)
        self.since = since
        #: The library formats in which callers may use the command, or None for all (`format_markers.py`).
        self.formats: range | None = None
        self.frees_space: bool | Callable[..., object] = False
        self.cost: Cost | None = None

    @overload
    def __get__(self, instance: None, owner: type[Any]) -> Command[S, P, R]: ...
    @overload
    def __get__(self, instance: S, owner: type[Any] | None = None) -> Callable[P, R]: ...
    def __get__(self, instance: Any, owner: type[Any] | None = None) -> Any:
        if instance is None:
            return self
        if (changes := RUNNING.changes) is not None and changes.tracks_calls and changes.state is instance:
            return changes.nested(self)
        return instance.raft._bound(self.function, instance)


class Query[S, **P, R](Method[S, P, R]):
    """A method decorated with `@query`. Pass it to `call` or `watch` to read the state."""

    what = "query"

    @overload
    def __get__(self, instance: None, owner: type[Any]) -> Query[S, P, R]: ...
    @overload
    def __get__(self, instance: S, owner: type[Any] | None = None) -> Callable[P, R]: ...
    def __get__(self, instance: Any, owner: type[Any] | None = None) -> Any:
        if instance is None:
            return self
        if (changes := RUNNING.changes) is not None and changes.tracks_calls and changes.state is instance:
            return changes.nested(self)
        return self.function.__get__(instance)


@overload
def command[S, **P, R](function: Callable[Concatenate[S, P], R], /) -> Command[S, P, R]: ...
@overload
def command[S, **P, R](
    *,
    name: str | None = None,
    since: int | None = None,
    changed: int | tuple[int, ...] | None = None,
    frees_space: bool | Callable[..., object] = False,
) -> Callable[[Callable[Concatenate[S, P], R]], Command[S, P, R]]: ...
def command(
    function: Any = None,
    /,
    *,
    name: str | None = None,
    since: int | None = None,
    changed: int | tuple[int, ...] | None = None,
    frees_space: bool | Callable[..., object] = False,
) -> Any:
    """Marks a method that changes the state.

    In a `Datastore`, only the leader runs it. In any other class, every node does, so it must be deterministic. `since`,
    `changed` and `frees_space` are only for such a class.

    Args:
        name: The command's name in the log. Set it to the old name when you rename the method.
        since: The version of the class that added the command: `@command(since=2)` in a class with `version=2`.
        changed: The version from which the command behaves differently. The body must keep the old behaviour unless
            `self.raft.version >= changed`. After several changes, list them all: `changed=(2, 4)`. It also marks a
            change to `on_alarm`.
        frees_space: Accepts the command even when the state has reached its quota. Set it on commands that delete
            data. To decide for each call, pass a function with the method's parameters; it must not change the state.
    """
    # Dotted names are reserved for the commands of parts.
    if name is not None and (not isinstance(name, str) or not name or "." in name):
        raise TypeError(f"@command(name={name!r}): name must be a non-empty string without dots")
    _check_version("@command", "since", since)
    changes = changed if isinstance(changed, tuple) else () if changed is None else (changed,)
    for version in changes:
        _check_version("@command", "changed", version)
    if not (isinstance(frees_space, bool) or callable(frees_space)) or inspect.iscoroutinefunction(frees_space):
        raise TypeError(f"@command(frees_space={frees_space!r}): frees_space must be True, False or a regular function")

    def mark(function: Any) -> Any:
        method: Any = Command(function, name, since)
        method._changes = tuple(sorted(changes))
        method.changed = max(changes, default=None)
        method.frees_space = frees_space
        return method

    return mark if function is None else mark(function)


@overload
def query[S, **P, R](function: Callable[Concatenate[S, P], R], /) -> Query[S, P, R]: ...
@overload
def query[S, **P, R](*, since: int | None = None) -> Callable[[Callable[Concatenate[S, P], R]], Query[S, P, R]]: ...
def query(function: Any = None, /, *, since: int | None = None) -> Any:
    """Marks a method that reads the state without changing it. A call is linearizable, and adds no log entry.

    Args:
        since: Rejects the query until this version of the class is active. Without it, a new query is available on
            each node as soon as that node runs the new code.
    """
    _check_version("@query", "since", since)

    def mark(function: Any) -> Any:
        method: Any = Query(function)
        method.since = since
        return method

    return mark if function is None else mark(function)


def on_activation[Hook: Callable[[Any], None]](version: int) -> Callable[[Hook], Hook]:
    """Marks a method that fills in or converts existing data when a version of the class is activated.

    It runs once on every node, at the log entry of the activation, so it must be deterministic. It can use everything
    that the version adds. In a part, it runs for each object, before the methods of the enclosing class. If it raises,
    the state and the version stay as they were. It does not run in a cluster that starts with this version or a later
    one.

    Example:
        ```python
        class Accounts(Replicated, version=2):
            balances: dict[str, int]
            total: Annotated[int, Since(2)] = 0

            @on_activation(2)
            def add_up(self) -> None:
                self.total = sum(self.balances.values())
        ```
    """
    if type(version) is not int or version < 2:
        raise TypeError("@on_activation needs a version of at least 2, as in `@on_activation(2)`")

    def mark(function: Hook) -> Hook:
        suspends = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
        is_plain = inspect.isfunction(function) and not any(check(function) for check in suspends)
        if not is_plain or len(introspect.signature(function).parameters) != 1:
            raise TypeError(f"@on_activation({version}) must be applied to a regular method that takes only self")
        setattr(function, ACTIVATION_VERSION, (*getattr(function, ACTIVATION_VERSION, ()), version))
        return function

    return mark


def _check_version(decorator: str, keyword: str, version: int | None) -> None:
    if version is not None and (type(version) is not int or version < 2):
        raise TypeError(f"{decorator}({keyword}={version!r}): {keyword} must be an integer of at least 2")
