"""What a Python program sees: the public names of the package, and what may be reached from them.

A name is the way to it: `raftify_ffi.Raft.members.add` is a method of what the property `members` gives, and `Raft.leadership().__aenter__`
one of what that call returns. So the classes in between may be renamed and moved.
"""

import ast
import enum
import functools
import importlib
import inspect
import pkgutil
import re
import sys
import textwrap
import typing
from collections.abc import Awaitable, Coroutine, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType, UnionType
from typing import Any, Final

PACKAGE: Final = "raftify_ffi"
#: Of the names with underscores, those that stand for syntax.
SYNTAX: Final = re.compile(
    "__(init|aenter|aexit|aiter|anext|await|bool|call|contains|delitem|enter|exit|getitem|iter|len|next|setitem)__"
)
#: Without an underscore, and yet only parts of the package call them.
INTERNAL: Final = frozenset(
    f"{PACKAGE}.{name}"
    for name in (
        "Config.to_native",
        *(f"Raft.events().{name}" for name in ("CAPACITY", "begin", "end", "limit", "loop", "put")),
        *(f"RaftServiceClient.{name}" for name in ("close_hard", "completed_with", "forked", "on_record")),
        # Applications get these handles from `kit.Shared`. Their constructors take private types.
        *(f"kit.{name}.__init__" for name in ("Barrier", "Group", "Lease", "Partition", "ReadWriteLock")),
        *(f"kit.{name}.__init__" for name in ("Counter", "Dict", "Limiter", "Set", "Transaction")),
        *(f"kit.{name}.__init__" for name in ("Job", "Queue", "Timers", "Channel", "Subscription")),
    )
)


class Gone(LookupError):
    """Nothing has this name."""


@dataclass(frozen=True)
class Attribute:
    """A member of which there is no more to say than that it can be read."""


@dataclass(frozen=True)
class Constant:
    """A member of an enumeration, or a plain value of a class."""

    value: object


def is_public(name: str) -> bool:
    return not name.startswith("_") or SYNTAX.fullmatch(name) is not None


def is_ours(kind: object) -> bool:
    return inspect.isclass(kind) and kind.__module__.partition(".")[0] == PACKAGE


@functools.cache
def public_modules() -> dict[str, ModuleType]:
    package = importlib.import_module(PACKAGE)
    here = Path(package.__path__[0])
    names = [
        f"{PACKAGE}.{found.name}"
        for found in pkgutil.iter_modules(package.__path__)
        # The library beside them looks like a module, too.
        if is_public(found.name) and (found.ispkg or (here / f"{found.name}.py").exists())
    ]
    return {name: importlib.import_module(name) for name in (PACKAGE, *names)}


@functools.cache
def exported() -> dict[str, Any]:
    """What the public modules offer, by its full name."""
    return {
        f"{module}.{name}": getattr(offers, name)
        for module, offers in public_modules().items()
        for name in (*offers.__all__, "__version__")
        if hasattr(offers, name)
    }


def facts() -> dict[str, str]:
    """The form of every name."""
    found: dict[str, str] = {}
    #: Classes that have a public name, or were reached before.
    known = {thing for thing in exported().values() if inspect.isclass(thing)}
    for name, thing in exported().items():
        found[name] = form(name)
        if inspect.isclass(thing):
            _describe(name, thing, found, known)
    return found


def _describe(name: str, kind: type, found: dict[str, str], known: set[type]) -> None:
    """The members of a class, but for those that it has from another one with a name."""
    inherited = [members(base) for base in kind.__mro__[1:] if base in exported().values()]
    if kind not in exported().values():
        inherited.append({"__init__": members(kind).get("__init__")})  # who is given an object has not made it
    for part, member in members(kind).items():
        inner = f"{name}.{part}"
        if inner in INTERNAL or any(base.get(part) == member for base in inherited):
            continue
        found[inner] = form(inner)
        given = result(member)
        if given is not None and given not in known:
            known.add(given)
            _describe(f"{inner}()" if _is_called(member) else inner, given, found, known)


def look_up(name: str) -> Any:
    """What has this name now; `Gone` if nothing has."""
    outer = max((module for module in public_modules() if name.startswith(f"{module}.")), key=len)
    first, *parts = name.removeprefix(f"{outer}.").split(".")
    thing = getattr(public_modules()[outer], first, None)
    for part in parts:
        kind = thing if inspect.isclass(thing) else result(thing)
        thing = None if kind is None else members(kind).get(part.removesuffix("()"))
    if thing is None:
        raise Gone(name)
    return thing


# ---- members ---------------------------------------------------------------------------------------------------------------------------


@functools.cache
def members(kind: type) -> dict[str, Any]:
    """The public members that classes of ours give it."""
    found: dict[str, Any] = {}
    if issubclass(kind, enum.Enum):
        found = {name: Constant(member.value) for name, member in kind.__members__.items()}
    elif (
        (new := inspect.getattr_static(kind, "__new__"))
        and "__init__" not in _own(kind)
        and inspect.isfunction(_function(new))
    ):
        found["__init__"] = _function(new)  # of a class whose objects are complete before `__init__`
    for base in filter(is_ours, kind.__mro__):
        for name, member in _own(base).items():
            # What makes it a coroutine is said where it is given: "await".
            if (
                is_public(name)
                and not inspect.isclass(member)
                and not (issubclass(base, Coroutine) and hasattr(Coroutine, name))
            ):
                found.setdefault(name, member)
    if getattr(kind, "_is_protocol", False):
        found.pop("__init__", None)  # of `Protocol`
    return dict(sorted(found.items()))


@functools.cache
def _own(kind: type) -> dict[str, Any]:
    """What the class itself defines: methods, constants, and the attributes that it declares or its methods assign."""
    attributes = dict.fromkeys([*inspect.get_annotations(kind), *_assigned(kind)], Attribute())
    methods = {
        name: Constant(member) if isinstance(member, (bool, int, float, str, bytes)) else member
        for name, member in vars(kind).items()
    }
    return {**methods, **attributes}


def _assigned(kind: type) -> Iterator[str]:
    try:
        source = textwrap.dedent(inspect.getsource(kind))
    except OSError, TypeError:
        return
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(value=ast.Name("self"), attr=name, ctx=ast.Store()):
                yield name


def _function(member: object) -> Any:
    return member.__func__ if isinstance(member, (classmethod, staticmethod)) else member


def _is_called(member: object) -> bool:
    return inspect.isfunction(_function(member))


def must_be_written(kind: type) -> set[str]:
    """Methods that a program's own class has to have."""
    if getattr(kind, "_is_protocol", False):
        return set(members(kind))
    return set(getattr(kind, "__abstractmethods__", ()))


@functools.cache
def _all_names() -> dict[str, Any]:
    exported()  # imports the modules that are loaded on first use
    ours = [module for name, module in sys.modules.items() if name.partition(".")[0] == PACKAGE]
    return {name: value for module in ours for name, value in vars(module).items()}


def evaluated(annotation: Any, names: dict[str, Any]) -> Any:
    """Evaluates an annotation with a module's names. Those imported only for type checkers come from other modules."""
    return eval(annotation, _all_names(), names) if isinstance(annotation, str) else annotation


def result_annotation(member: object) -> Any:
    function: Any = member.fget if isinstance(member, property) else _function(member)
    return evaluated(getattr(function, "__annotations__", {}).get("return"), getattr(function, "__globals__", {}))


def result(member: object) -> type | None:
    """The class of ours that a method or property gives, by its annotation."""
    annotation = result_annotation(member)
    if typing.get_origin(annotation) in (typing.Union, UnionType):
        annotation = next((kind for kind in typing.get_args(annotation) if kind is not type(None)), None)
    kind = typing.get_origin(annotation) or annotation
    return kind if is_ours(kind) else None


# ---- forms -----------------------------------------------------------------------------------------------------------------------------


@functools.cache
def form(name: str) -> str:
    """What has this name, in words by which two versions can be compared; `Gone` if nothing has."""
    thing = look_up(name)
    if inspect.isclass(thing):
        needed = f" abstract {', '.join(sorted(must_be_written(thing)))}" if must_be_written(thing) else ""
        return f"class ({', '.join(dict.fromkeys(_bases(thing)))}){needed}"
    if isinstance(thing, Constant):
        return f"= {thing.value!r}"
    if not _is_called(thing):
        return "attribute"
    bound = name not in exported() and not isinstance(thing, staticmethod)
    return f"{'await ' if _is_awaited(thing) else ''}{_call(_function(thing), skip_first=bound)}"


def _bases(kind: type) -> Iterator[str]:
    """Names of the classes that it derives from; in place of one without a public name, those of that one's."""
    for base in kind.__bases__:
        if is_ours(base) and base not in exported().values():
            yield from _bases(base)
        elif base is enum.StrEnum:
            yield from ("str", "Enum")
        elif base is not object and base.__module__ not in ("abc", "typing"):
            yield base.__name__


def _is_awaited(thing: Any) -> bool:
    kind = result(thing)
    return inspect.iscoroutinefunction(_function(thing)) or (kind is not None and issubclass(kind, Awaitable))


class _Default:
    """A default as one would write it."""

    def __init__(self, value: object) -> None:
        text = repr(value)
        if text.startswith("<"):
            text = f"{type(value).__name__}.{value.name}" if isinstance(value, enum.Enum) else "..."
        self.text = text

    def __repr__(self) -> str:
        return self.text


def _call(function: Any, skip_first: bool) -> str:
    """Its parameters as in a definition, without annotations."""
    parameters = [
        parameter.replace(
            annotation=parameter.empty,
            default=parameter.empty if parameter.default is parameter.empty else _Default(parameter.default),
        )
        for parameter in inspect.signature(function).parameters.values()
    ]
    return str(inspect.Signature(parameters[skip_first:]))
