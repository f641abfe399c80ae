"""Adapts an application's own store (`StateMachine`) to the `Store` interface, and validates it before a node starts."""

import builtins
import dis
import functools
import inspect
import sys
from collections.abc import Callable
from types import FunctionType, ModuleType
from typing import Any

from .._errors import InvalidConfig
from .._model.byte_store_task import RUNS_BYTE_STORE
from .._model.prepare import PREPARE_FORMAT
from .._model.store_interface import Apply, Batch, Digests, Quota, Store, StoreFacts
from .._util import introspect
from .._util.threads import in_thread
from .faults import classify


def inspect_store(store: object) -> Store:
    """Returns the `Store` for an object that is not a `Replicated`. Raises `InvalidConfig` if it is unusable."""
    if inspect.isclass(store):
        text = f"store: {store.__name__} is a class; pass an instance instead: {store.__name__}()"
        raise InvalidConfig(text, field="store", value=store)
    # An attribute, unlike a base class, is also found through a wrapper that forwards to an `SqliteStore`.
    own_store: Callable[[], Store] | None = getattr(store, "__raftify_store__", None)
    return ByteStore(store) if own_store is None else own_store()


class ByteStore(Store, Digests, Quota):
    """Calls the methods of the application's store, which are looked up once."""

    def __init__(self, store: object) -> None:
        self.application_object = self.original = store
        #: Called before commands or a snapshot change the object.
        self.on_change: Callable[[], None] = lambda: None
        self._apply, self._snapshot, self._restore = (_method(store, one) for one in ("apply", "snapshot", "restore"))
        self._restore_chunks = _optional_method(store, "restore_chunks")
        self._applied_index = _optional_method(store, "applied_index")
        self.is_durable = self._applied_index is not None
        self.wants_applied = takes_applied(self._apply)
        if (quota := _quota_methods(store)) is not None:
            self._state_size, self._frees_space = quota
            self.quota, self.format = self, PREPARE_FORMAT
        for name, method, arguments in (
            ("apply", self._apply, ("command", "applied") if self.wants_applied else ("command",)),
            ("snapshot", self._snapshot, ()),
            ("restore", self._restore, ("snapshot",)),
            ("restore_chunks", self._restore_chunks, ("chunks",)),
            ("applied_index", self._applied_index, ()),
        ):
            _check_call(store, name, method, arguments)
        body = _function(self._snapshot)
        if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
            raise _unusable(
                store,
                ".snapshot must not be a generator function, because it would read the state while commands change "
                "it; copy the state first, and return an iterator over the copy",
            )
        #: False if `snapshot` or `restore` is only a placeholder, so that a snapshot would lose the state.
        self.has_snapshots = _reads_a_variable(body) and _reads_its_argument(self._restore_chunks or self._restore)
        self.facts = StoreFacts(
            supported_versions=_versions_of(store),
            activates_versions=getattr(store, "activates_versions", False) is True,
        )
        self._query = _query_of(store)
        self.answers_queries = self._query is not None
        if (digest := _digest_of(store)) is not None:
            self._digest, self.digests = digest, self
        self.digest_version = _digest_version_of(store)

    async def open(self) -> Any:
        assert self._applied_index is not None
        try:
            index = self._applied_index()
            return await index if inspect.isawaitable(index) else index
        except Exception as error:
            if (remedy := classify(error).remedy) is None:
                raise
            raise _unusable(self.original, f".applied_index() failed: {str(error).rstrip('.')}; {remedy}") from error

    def begin_batch(self, batch: Batch) -> Apply:
        RUNS_BYTE_STORE.set(True)
        self.on_change()
        apply = self._apply
        if not self.wants_applied:
            return apply
        positions = batch.applied()
        return lambda command: apply(command, next(positions))

    def snapshot(self) -> Any:
        return self._snapshot()

    async def restore_chunks(self, chunks: Any) -> None:
        RUNS_BYTE_STORE.set(True)
        self.on_change()
        if self._restore_chunks is None:
            done = self._restore(await in_thread(lambda: b"".join(chunks)))
        else:
            done = self._restore_chunks(chunks)
        if inspect.isawaitable(done):
            await done

    def query(self, data: bytes) -> Any:
        assert self._query is not None
        return self._query(data)

    def digest(self, cursor: bytes) -> Any:
        return self._digest(cursor)

    def state_size(self) -> Any:
        return self._state_size()

    def frees_space(self, command: bytes) -> Any:
        return self._frees_space(command)

    def release_state(self) -> None:
        vars(self).clear()  # nearly every attribute is a bound method of the application's object


def _unusable(store: object, problem: str) -> InvalidConfig:
    """Returns the error for a store. `problem` directly follows the name of its class."""
    return InvalidConfig(f"store: {type(store).__name__}{problem}", field="store", value=store)


def _versions_of(store: object) -> tuple[tuple[int, str], ...]:
    named = getattr(store, "applies_versions", None)
    if named is None:
        return ()
    if not isinstance(named, (tuple, list)) or not named or not all(type(one) is int and one > 0 for one in named):
        raise _unusable(
            store,
            f".applies_versions is {named!r}, but must list the versions that the store supports, oldest first: "
            "applies_versions = (1, 2)",
        )
    return tuple((one, "") for one in named)


def _method(store: object, name: str) -> Callable[..., Any]:
    method = getattr(store, name, None)
    if not callable(method):
        raise _unusable(store, f" has no method {name}(); a store needs apply(bytes), snapshot() and restore(bytes)")
    return method  # type: ignore[no-any-return]


def _optional_method(store: object, name: str) -> Callable[..., Any] | None:
    return None if getattr(store, name, None) is None else _method(store, name)


def _query_of(store: object) -> Callable[..., Any] | None:
    """Returns the store's query method. A `query` method with a different signature is assumed to be the application's
    own, and is not exposed.
    """
    method = getattr(store, "query", None)
    if not callable(method):
        return None
    try:
        signature = introspect.signature(method)
        signature.bind(b"")
    except TypeError:
        return None
    except ValueError:
        return method  # type: ignore[no-any-return]  # a function written in C may have no signature to check
    said = next(iter(signature.parameters.values())).annotation
    named = said if isinstance(said, str) else repr(said)
    takes_bytes = said is inspect.Parameter.empty or any(one in named for one in ("bytes", "Buffer", "memoryview"))
    return method if takes_bytes else None


def _digest_of(store: object) -> Callable[[bytes], Any] | None:
    """Returns the store's `state_digest` as a function of the cursor, which the method itself need not take."""
    method = getattr(store, "state_digest", None)
    if not callable(method):
        return None
    try:
        introspect.signature(method).bind(b"")
    except TypeError:
        _check_call(store, "state_digest", method, ())
        return lambda cursor: method()
    except ValueError:
        pass  # a function written in C may have no signature to check
    return method  # type: ignore[no-any-return]


def _digest_version_of(store: object) -> int:
    version = getattr(store, "digest_version", 1) if hasattr(store, "state_digest") else 1
    if type(version) is not int or not 0 < version < 2**32:
        raise _unusable(store, f".digest_version is {version!r}; it must be an integer from 1 to {2**32 - 1}")
    return version


def _function(method: Callable[..., Any]) -> Callable[..., Any]:
    """Returns the function behind bound methods, partials, wrappers and callable objects."""
    while True:
        if isinstance(method, functools.partial):
            method = method.func
        elif hasattr(method, "__wrapped__"):
            method = method.__wrapped__
        elif inspect.ismethod(method):
            method = method.__func__
        elif not inspect.isroutine(method) and not inspect.isclass(method):
            return type(method).__call__
        else:
            return method


def _reads_a_variable(function: Callable[..., Any]) -> bool:
    """Returns False if a function uses only constants and the standard library, as in `return pickle.dumps({})`.

    Code that is not Python may read anything.
    """
    if not inspect.isfunction(function):
        return True
    if function.__code__.co_freevars or _local_names_in(function):
        return True

    names = {one.argval for one in dis.get_instructions(function) if one.opname == "LOAD_GLOBAL"}
    return not all(_is_standard(name, function.__globals__) for name in names)


def _is_standard(name: str, variables: dict[str, Any]) -> bool:
    """Returns whether a global name refers to a built-in, or to a module of the standard library."""
    if name not in variables:
        return hasattr(builtins, name)
    value = variables[name]
    return type(value) is ModuleType and value.__name__ in sys.stdlib_module_names


def _reads_its_argument(method: Callable[..., Any]) -> bool:
    """Returns False if a method with one argument ignores it."""
    function = _function(method)
    if not inspect.isfunction(function):
        return True

    parameters = set(introspect.signature(function).parameters)
    if inspect.ismethod(method):
        parameters -= set(function.__code__.co_varnames[: min(1, function.__code__.co_argcount)])
    return not parameters.isdisjoint(_local_names_in(function))


def _local_names_in(function: FunctionType) -> set[str]:
    """Returns the local and enclosing variables that a function's instructions use."""
    names: set[str] = set()
    for instruction in dis.get_instructions(function):
        if instruction.opcode in dis.haslocal or instruction.opcode in dis.hasfree:
            names.update(instruction.argval if isinstance(instruction.argval, tuple) else [instruction.argval])
    return names


def takes_applied(apply: Callable[..., Any]) -> bool:
    """Returns whether `apply` has a second positional parameter. `*args` does not count: a wrapper
    with `*args` would be given an argument that the wrapped function does not expect."""
    try:
        parameters = introspect.signature(apply).parameters.values()
    except TypeError, ValueError:
        return False
    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    return len(positional) >= 2


def _check_call(store: object, name: str, method: Callable[..., Any] | None, arguments: tuple[str, ...]) -> None:
    """Raises `InvalidConfig` if the method cannot be called with these arguments. This is checked before the first
    command, because a command that no node can apply would stay in the log permanently.
    """
    if method is None:
        return
    try:
        signature = introspect.signature(method)
    except TypeError, ValueError:
        return  # a function written in C may have no signature to check
    try:
        signature.bind(*arguments)
    except TypeError as error:
        call = f"{name}({', '.join(arguments)})"
        raise _unusable(store, f".{name}{signature} is called as {call}: {error}; change its parameters") from None


def _quota_methods(store: object) -> tuple[Callable[..., Any], Callable[..., Any]] | None:
    """Returns `state_size` and `frees_space`, or neither. Enabling the quota cannot be undone, so a `state_size`
    without `frees_space` is assumed to be the application's own.
    """
    frees_space = getattr(store, "frees_space", None)
    state_size = getattr(store, "state_size", None) if callable(frees_space) else None
    if not callable(state_size) or not callable(frees_space):
        return None
    _check_call(store, "state_size", state_size, ())
    _check_call(store, "frees_space", frees_space, ("command",))
    if any(inspect.iscoroutinefunction(_function(method)) for method in (state_size, frees_space)):
        raise _unusable(store, ".state_size and frees_space must be synchronous; remove async")
    return state_size, frees_space
