"""The functions of the standard library whose results differ between nodes, and what to call instead."""

import ast
import datetime
import os
import random
import secrets
import time
import types
import uuid
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from . import replacements
from .names import class_of, is_a

_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "thread_time", "clock_gettime")
_METHODS_THAT_DRAW_NOTHING: Final = ("seed", "setstate", "getstate")


class Source(NamedTuple):
    """What makes the nodes differ at one place in the code."""

    name: str
    #: What the command does there, such as "calls time.time(), which …".
    problem: str
    advice: str
    #: Whether only a method of a `Replicated` class can follow the advice.
    needs_context: bool = True
    #: False if it is still a mistake when only the leader runs the command.
    suits_datastore: bool = True


class _Advice(NamedTuple):
    #: `{}` stands for the replacement.
    text: str
    #: For a call that has no replacement.
    otherwise: str


_CLOCK: Final = _Advice("Use {} instead", "Compute the value from self.raft.now")
_LOCAL_CLOCK: Final = _CLOCK._replace(text="Use {} instead, which is in UTC. For another time zone, name it explicitly")
_DRAW: Final = _Advice("Use {} instead", "Compute the value from self.raft.random.random(), or pass it as an argument")
_ID: Final = _DRAW._replace(text="Use {} instead, or pass the id as an argument if it is secret")
_SECRET: Final = _Advice(
    "Create the value in the caller, and pass it as an argument. If it need not be secret, use {} instead",
    "Create the value in the caller, and pass it as an argument. If it need not be secret, draw it from self.raft.random",
)
_GENERATOR: Final = _DRAW._replace(
    otherwise="Draw from self.raft.random, which has random, randint, randrange, choice, sample, shuffle and randbytes"
)
_HASH: Final = _Advice("Use {} instead", "Compute a checksum with zlib or hashlib")


class UnstableFunction(NamedTuple):
    name: str
    advice: _Advice
    #: The forms of its replacement (`replacements.py`).
    forms: Sequence[str] = ()
    #: The call is deterministic if it has this many arguments.
    safe_argument_count: int | None = None
    #: The generator that it draws from, if a command could seed that.
    generator: random.Random | None = None

    def source_at(self, call: ast.Call) -> Source:
        problem = f"calls {self.name}(), which has another result on each node and after each restart"
        replacement = replacements.replacement_for(call, self.forms)
        advice = self.advice.otherwise if replacement is None else self.advice.text.format(replacement)
        return Source(self.name, problem, advice)


class UnstableFunctions:
    def __init__(self) -> None:
        #: Each function is kept with its description, so that its id stays unique.
        self._by_id: dict[int, tuple[object, UnstableFunction]] = {}
        for name in _CLOCKS:
            self._add(time, name, _CLOCK, replacements.SECONDS)
            self._add(time, f"{name}_ns", _CLOCK, replacements.NANOSECONDS)
        for name, forms in replacements.TIME_CONVERSIONS.items():
            advice = _CLOCK if name == "gmtime" else _LOCAL_CLOCK
            self._add(time, name, advice, forms, safe_argument_count=2 if name == "strftime" else 1)

        for name in ("uuid1", "uuid4", "uuid6", "uuid7"):
            self._add(uuid, name, _ID, replacements.UUID)
        for name, forms in replacements.SECRETS.items():
            self._add(secrets, name, _SECRET, forms)
        self._add(os, "urandom", _SECRET, replacements.BYTES)
        self._add(os, "getrandom", _SECRET, replacements.BYTES)
        self._add(random, "SystemRandom", _SECRET)
        self._add(random, "Random", _GENERATOR, safe_argument_count=1)

    def _add(
        self,
        module: types.ModuleType,
        name: str,
        advice: _Advice,
        forms: Sequence[str] = (),
        safe_argument_count: int | None = None,
    ) -> None:
        function = getattr(module, name, None)
        if function is not None:
            description = UnstableFunction(f"{module.__name__}.{name}", advice, forms, safe_argument_count)
            self._by_id[id(function)] = function, description

    def find(self, function: Any, call: ast.Call) -> UnstableFunction | None:
        if id(function) in self._by_id:
            return self._by_id[id(function)][1]
        if not is_a(function, (types.BuiltinFunctionType, types.MethodType)):
            return None

        owner, name = function.__self__, getattr(function, "__name__", "")
        if is_a(owner, type) and issubclass(owner, datetime.date) and name in ("now", "utcnow", "today"):
            return _calendar_function(owner, name, call)

        forms = replacements.DRAWS.get(name, ())
        if is_a(owner, random.SystemRandom):
            return UnstableFunction(f"random.SystemRandom.{name}", _SECRET, forms)
        if is_a(owner, random.Random) and name not in _METHODS_THAT_DRAW_NOTHING:
            advice = _DRAW if forms else _Advice("", f"self.raft.random has no {name}(). {_DRAW.otherwise}")
            return UnstableFunction(f"random.{name}", advice, forms, generator=owner)
        return None


def _calendar_function(cls: type[datetime.date], name: str, call: ast.Call) -> UnstableFunction:
    full_name = f"{cls.__name__}.{name}"
    if not issubclass(cls, datetime.datetime):
        return UnstableFunction(full_name, _LOCAL_CLOCK, replacements.DATE)

    is_local = name != "utcnow" and not call.args and not call.keywords
    return UnstableFunction(full_name, _LOCAL_CLOCK if is_local else _CLOCK, replacements.DATETIME)


def salted_hash(call: ast.Call, argument: Any) -> Source | None:
    """Recognises `hash` of a str or bytes, unless the process has a fixed seed for it."""
    is_salted = os.environ.get("PYTHONHASHSEED", "") in ("", "random")
    if not is_salted or class_of(argument) not in (str, bytes):
        return None

    forms = replacements.HASH_OF_TEXT if class_of(argument) is str else replacements.HASH_OF_BYTES
    return UnstableFunction("hash", _HASH, forms).source_at(call)._replace(needs_context=False, suits_datastore=False)


def generator_seeded_by(function: Any) -> random.Random | None:
    """Returns the generator if this is its method `seed` or `setstate`."""
    is_seeding = is_a(function, types.MethodType) and getattr(function, "__name__", "") in ("seed", "setstate")
    return function.__self__ if is_seeding and is_a(function.__self__, random.Random) else None
