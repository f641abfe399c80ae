"""The commands that `check` runs, and the messages between it and its processes."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from .. import Query, Replicated
from .._calls.calls import Path, beginning_of
from .._classes.definition.interface import Interface
from .._classes.definition.methods import Command, Method
from .._classes.definition.replicated import interface_of, signature_of
from .._errors import InvalidArgument
from .._formats import NEWEST_FORMAT, prefix_for
from .._model.store import contiguous_bytes


class Call[S]:
    """A call for `check`. Create one with `call(Accounts.deposit, "ann", amount=5)`."""

    def __init__(
        self,
        method: Method[S, Any, Any],
        arguments: tuple[Any, ...],
        named: dict[str, Any],
        path: Path | None = None,
    ) -> None:
        self.method, self.arguments, self.named = method, arguments, named
        #: The path to the part that is called, if any.
        self.path = path


def call[S, **P, R](method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Call[S]:
    """Describes a command or query for `check(…, commands=[…])`. It is type-checked like `raft.call`."""
    return Call(method, args, kwargs)


class At:
    """A part of the state, for calls in `check(…, commands=[…])`."""

    __slots__ = ("_path",)

    def __init__(self, path: Path) -> None:
        self._path = path

    def call[S, **P, R](self, method: Method[S, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Call[S]:
        return Call(method, args, kwargs, self._path)


def at(*path: object) -> At:
    """Selects a part for `check`, like `raft.at`: `at("queues", "mail").call(Queue.put, "a letter")`."""
    return At(Path(path))


class Step(msgspec.Struct, frozen=True):
    #: A command as it is stored in the log, or the arguments of a query.
    data: bytes
    #: The call as Python source.
    text: str
    #: The name of a query; empty for a command.
    query: str = ""
    #: The path to the queried part. Empty for the whole state.
    path: bytes = b""
    #: The name of a command with that of its class; empty for a query.
    command: str = ""
    #: False for a query that `check` has added. The application may never run it on such a state.
    is_listed: bool = True


class Request(msgspec.Struct, frozen=True, tag=True):
    steps: list[Step]
    #: The first log entry, for a `Replicated` object.
    first: bytes
    #: The number of the record to return with full details, or -1 for none.
    detail: int = -1


class Moment(msgspec.Struct, frozen=True):
    """A line that a command was about to run or had just returned from, with the values of its variables."""

    file: str
    line: int
    seen: dict[str, str]
    #: Whether it is the first line of a function that was just called.
    is_first: bool = False


class Record(msgspec.Struct):
    """The outcome of one step, and the state after it."""

    outcome: str
    #: A checksum of the state after it.
    state: str
    #: The whole state. Like `moments`, it is only set in the detailed record.
    places: dict[str, str] = {}
    moments: list[Moment] = []


class Fault(msgspec.Struct, frozen=True):
    """A fault that one process found without comparing to others."""

    kind: str
    #: The number of the step's record: 0 is the state before the first one.
    at: int
    text: str


class Answer(msgspec.Struct):
    """The records of three runs in one process. The first record is the state before any step."""

    #: The normal run.
    plain: list[Record]
    #: A second run in the same process.
    again: list[Record]
    #: The run with a snapshot and a restore before each step.
    restored: list[Record]
    faults: list[Fault]
    #: What a node would log about mistakes in the class, and the commands that only crashed.
    warnings: list[str] = []


#: The name and the path of a query.
_Asked = tuple[str, bytes]

_CALL_HINT: Final = "write a call as call(Accounts.deposit, 'ann', 5), or as the tuple (Accounts.deposit, 'ann', 5)"


def steps_of(store: object, commands: Iterable[Any]) -> list[Step]:
    """Validates and encodes the commands, before any process is started."""
    if isinstance(commands, (str, bytes, dict)) or not isinstance(commands, Iterable):
        raise InvalidArgument(f"check(commands={commands!r}): commands must be a list; {_CALL_HINT}")
    make: Callable[[Any], Step] = _of_object(store) if isinstance(store, Replicated) else _of_bytes
    commands = list(commands)
    steps = [make(command) for command in commands]
    if all(step.query for step in steps):
        raise InvalidArgument("check(): commands must contain at least one command; queries alone check nothing")
    if isinstance(store, Replicated):
        named = {(step.query, step.path) for step in steps}
        steps += _queries_alone(type(store), None, named, make)
        called = {one.path.data: one for one in commands if isinstance(one, Call) and one.path is not None}
        for one in called.values():
            assert one.method.owner is not None
            steps += _queries_alone(one.method.owner, one.path, named, make)
    return steps


def _queries_alone(
    kind: type[Any], path: Path | None, named: set[_Asked], make: Callable[[Any], Step]
) -> Iterator[Step]:
    """Yields steps for the queries that were not listed and need no arguments."""
    for name in dir(kind):
        query = getattr(kind, name, None)
        if isinstance(query, Query) and (name, b"" if path is None else path.data) not in named:
            try:
                yield msgspec.structs.replace(make(Call(query, (), {}, path)), is_listed=False)
            except InvalidArgument:
                continue  # it needs arguments


def _of_bytes(command: Any) -> Step:
    data = contiguous_bytes(command)
    if data is None:
        raise InvalidArgument(f"check(): {command!r} is not a valid command; this store takes bytes")
    return Step(data, f"store.apply({data!r})", command="apply")


def _of_object(store: Replicated) -> Callable[[Any], Step]:
    kind = type(store)

    def step(command: Any) -> Step:
        if isinstance(command, Method):
            command = Call(command, (), {})
        elif isinstance(command, tuple) and command and isinstance(command[0], Method):
            command = Call(command[0], command[1:], {})
        if not isinstance(command, Call):
            raise InvalidArgument(f"check(): {command!r} is not a valid call; {_CALL_HINT}")
        written = [*map(repr, command.arguments), *(f"{name}={value!r}" for name, value in command.named.items())]
        called = f"({', '.join(written)})"
        if command.path is not None:
            return _of_part(interface_of(kind), command, command.path, called)
        method = getattr(kind, command.method.__name__, None)
        if not isinstance(method, Method) or command.method.owner not in kind.__mro__:
            raise InvalidArgument(f"check(): {command.method!r} is not a method of {kind.__name__}")
        data = signature_of(method).write(command.arguments, command.named)
        text = f"{kind.__name__.lower()}.{method.__name__}{called}"
        if isinstance(method, Query):
            return Step(data, text, method.__name__)
        entry = _prefix(method) + interface_of(kind).beginning(method.name) + data
        return Step(entry, text, command=f"{kind.__name__}.{method.__name__}")

    return step


def _of_part(interface: Interface, command: Call[Any], path: Path, called: str) -> Step:
    target, name, signature = path.look_up(interface, command.method)
    if signature is None:
        raise InvalidArgument(f"check(): {path} has no {command.method!r}")
    way = "".join(f".{part.attribute}{'' if part.key is None else f'[{key!r}]'}" for part, key in target.steps)
    text = f"{interface.cls.__name__.lower()}{way}.{command.method.__name__}{called}"
    data = signature.write(command.arguments, command.named)
    if isinstance(command.method, Query):
        return Step(data, text, name, path.data)
    beginning = _prefix(command.method) + beginning_of(target.part.kind, interface.version, name)
    return Step(beginning + data + path.data, text, command=f"{target.part.cls.__name__}.{command.method.__name__}")


def _prefix(method: Method[Any, Any, Any]) -> bytes:
    """Lets a check call `Timed.pass_time` as the leader does."""
    return prefix_for(method.formats if isinstance(method, Command) else None, NEWEST_FORMAT)
