"""The functions of the standard library whose results differ between nodes, and what to call instead."""

from __future__ import annotations

import datetime
import os
import random
import secrets
import time
import types
import uuid
from typing import Any, Final, NamedTuple

from ..._replicated.random import EntryRandom
from .names import class_of, is_a

_NOW: Final = "Use self.raft.now instead"
_DATETIME: Final = "Use datetime.fromtimestamp(self.raft.now, timezone.utc) instead"
_RANDOM: Final = "Use self.raft.random instead"
_SECRET: Final = (
    "Create the value in the caller, and pass it as an argument. If it need not be secret, use self.raft.random"
)

_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "thread_time", "clock_gettime")
#: These read the clock if they get fewer arguments than this.
_TIME_CONVERSIONS: Final = {"gmtime": 1, "localtime": 1, "ctime": 1, "asctime": 1, "strftime": 2}
_SECRETS: Final = ("token_bytes", "token_hex", "token_urlsafe", "randbelow", "randbits", "choice")
_EQUIVALENT_DRAWS: Final = {
    "choices": "`[self.raft.random.choice(options) for _ in range(k)]`, or for weights self.raft.random.random(),",
    "uniform": "`a + (b - a) * self.raft.random.random()`",
    "getrandbits": "`self.raft.random.randrange(2**k)`",
}
_METHODS_THAT_DRAW_NOTHING: Final = ("seed", "setstate", "getstate")


class Source(NamedTuple):
    name: str
    advice: str
    #: The call is deterministic if it has this many arguments.
    safe_argument_count: int | None = None
    #: The generator that it draws from, if a command could seed that.
    generator: random.Random | None = None
    is_counter: bool = False

    @property
    def problem(self) -> str:
        if self.is_counter:
            return f"uses the counter {self.name}, which is not part of the state, so a restart resets it"
        return f"calls {self.name}(), which has another result on each node and after each restart"


class Sources:
    def __init__(self) -> None:
        #: Each function is kept with its description, so that its id stays unique.
        self._by_id: dict[int, tuple[object, Source]] = {}
        for name in _CLOCKS:
            self._add(time, name, _NOW)
            self._add(time, f"{name}_ns", f"{_NOW}, which is in seconds")
        for name, count in _TIME_CONVERSIONS.items():
            self._add(time, name, _DATETIME, count)

        for name in ("uuid1", "uuid4", "uuid6", "uuid7"):
            self._add(uuid, name, "Use self.raft.random.uuid4() instead, or pass the id as an argument if it is secret")
        for name in _SECRETS:
            self._add(secrets, name, _SECRET)
        self._add(os, "urandom", _SECRET)
        self._add(os, "getrandom", _SECRET)
        self._add(random, "SystemRandom", _SECRET)
        self._add(random, "Random", _RANDOM, 1)

    def _add(self, module: types.ModuleType, name: str, advice: str, safe_argument_count: int | None = None) -> None:
        function = getattr(module, name, None)
        if function is not None:
            self._by_id[id(function)] = function, Source(f"{module.__name__}.{name}", advice, safe_argument_count)

    def find(self, function: Any) -> Source | None:
        if id(function) in self._by_id:
            return self._by_id[id(function)][1]
        if not is_a(function, (types.BuiltinFunctionType, types.MethodType)):
            return None

        owner, name = function.__self__, getattr(function, "__name__", "")
        if is_a(owner, type) and issubclass(owner, datetime.date) and name in ("now", "utcnow", "today"):
            return Source(f"{owner.__name__}.{name}", _DATETIME)
        if is_a(owner, random.SystemRandom):
            return Source(f"random.SystemRandom.{name}", _SECRET)
        if is_a(owner, random.Random) and name not in _METHODS_THAT_DRAW_NOTHING:
            return Source(f"random.{name}", _advice_for_draw(name), generator=owner)
        return None


def _advice_for_draw(name: str) -> str:
    """`self.raft.random` has only some methods of `random.Random`."""
    if hasattr(EntryRandom, name):
        return f"Use self.raft.random.{name}() instead"
    if name in _EQUIVALENT_DRAWS:
        return f"Use {_EQUIVALENT_DRAWS[name]} instead"
    return f"self.raft.random has no {name}(), so compute the value from self.raft.random.random(), or pass it as an argument"


def salted_hash(argument: Any) -> Source | None:
    """Recognises `hash` of a str or bytes, unless the process has a fixed seed for it."""
    is_salted = os.environ.get("PYTHONHASHSEED", "") in ("", "random")
    if is_salted and class_of(argument) in (str, bytes):
        return Source("hash", "Use zlib.crc32 or hashlib.sha256 of the encoded text instead")
    return None


def generator_seeded_by(function: Any) -> random.Random | None:
    """Returns the generator if this is its method `seed` or `setstate`."""
    is_seeding = is_a(function, types.MethodType) and getattr(function, "__name__", "") in ("seed", "setstate")
    return function.__self__ if is_seeding and is_a(function.__self__, random.Random) else None
