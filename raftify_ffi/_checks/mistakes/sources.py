"""Recognises a call of the clock or of a source of randomness, and says what to use instead.

Functions such as `uuid.uuid4` and `random.choice` need no entry, because they call one of these C functions.
"""

import datetime
import dis
import enum
import functools
import os
import random
import sys
from types import BuiltinFunctionType, FrameType, MethodDescriptorType, MethodType
from typing import Any, Final, NamedTuple


class Advice(enum.Enum):
    CLOCK = "Use self.raft.now instead"
    DATE = "Use datetime.fromtimestamp(self.raft.now, timezone.utc) instead"
    TODAY = "Use datetime.fromtimestamp(self.raft.now, timezone.utc).date() instead"
    DRAW = "Use self.raft.random instead"
    ID = "Use self.raft.random.uuid4() instead, or pass the id as an argument if it is secret"
    SECRET = (
        "Create the value in the caller, and pass it as an argument. If it need not be secret, use self.raft.random"
    )
    HASH = "Compute a checksum with zlib or hashlib instead"


class Source(NamedTuple):
    name: str
    advice: Advice


_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "thread_time", "clock_gettime")
#: By the module and the name of a C function.
_FUNCTIONS: Final = frozendict(
    {
        **{("time", name): Source(f"time.{name}", Advice.CLOCK) for name in _CLOCKS},
        **{("time", f"{name}_ns"): Source(f"time.{name}_ns", Advice.CLOCK) for name in _CLOCKS},
        ("posix", "urandom"): Source("os.urandom", Advice.SECRET),
        ("posix", "getrandom"): Source("os.getrandom", Advice.SECRET),
        ("_uuid", "generate_time_safe"): Source("uuid.uuid1", Advice.ID),
    }
)
#: These functions of `time` read the clock unless they get a time.
_CONVERSIONS: Final = frozenset(("gmtime", "localtime", "ctime", "asctime"))
_CURRENT_DATES: Final = frozenset(("now", "utcnow", "today"))
_DRAWS: Final = frozenset(("random", "getrandbits"))
_NUMPY_NON_DRAWS: Final = frozenset(("get_state", "get_bit_generator", "set_bit_generator"))

SEED_CODE: Final = random.Random.seed.__code__
SETSTATE_CODE: Final = random.Random.setstate.__code__


class Sources:
    """Classifies the calls of one run of a command, without running any code of the application.

    A generator is a source unless this run has seeded it, because a restart resets any state that it had before.
    """

    def __init__(self) -> None:
        self._seeded_ids: set[int] = set()
        self._is_numpy_seeded = False

    def note_seeding(self, frame: FrameType) -> None:
        """Takes a frame of `Random.seed` or `Random.setstate`."""
        arguments = frame.f_locals
        generator_id = id(arguments["self"])
        if frame.f_code is SEED_CODE and arguments["a"] is None:
            self._seeded_ids.discard(generator_id)
        else:
            self._seeded_ids.add(generator_id)

    def find(self, caller: FrameType, function: Any, argument: Any) -> Source | None:
        """`argument` is the first argument of the call, or `sys.monitoring.MISSING`."""
        if type(function) is functools.partial:
            argument = function.args[0] if function.args else argument
            function = function.func
        if type(function) is MethodType:
            function, argument = function.__func__, function.__self__

        kind = type(function)
        if kind is MethodDescriptorType:
            return self._find_method(argument, function.__name__)
        if kind is BuiltinFunctionType and function.__module__ is None:
            return self._find_method(function.__self__, function.__name__)
        if kind is BuiltinFunctionType:
            return _find_function(caller, function.__module__, function.__name__, argument)
        if kind.__name__ == "cython_function_or_method" and function.__module__ == "numpy.random":
            return self._find_numpy_function(function, argument)
        return None

    def _find_method(self, owner: Any, name: str) -> Source | None:
        if name in _DRAWS and issubclass(type(owner), random.Random) and id(owner) not in self._seeded_ids:
            return Source(f"random.{name}", Advice.DRAW)
        if name in _CURRENT_DATES and is_class(owner) and issubclass(owner, datetime.date):
            advice = Advice.DATE if issubclass(owner, datetime.datetime) else Advice.TODAY
            return Source(f"{owner.__name__}.{name}", advice)
        return None

    def _find_numpy_function(self, function: Any, argument: Any) -> Source | None:
        """Most functions of `numpy.random` are bound methods of its global generator."""
        name = function.__name__
        exported = vars(sys.modules["numpy.random"]).get(name)
        is_global_method = type(exported) is MethodType and exported.__self__ is argument
        if not (is_global_method or exported is function) or name in _NUMPY_NON_DRAWS:
            return None

        if name == "default_rng":
            return Source("numpy.random.default_rng", Advice.DRAW) if _is_omitted(argument) else None
        if name in ("seed", "set_state"):
            self._is_numpy_seeded = True  # a call without a seed reaches `os.urandom`
        return None if self._is_numpy_seeded else Source(f"numpy.random.{name}", Advice.DRAW)


def is_class(value: object) -> bool:
    """Unlike `isinstance`, this does not run the `__class__` property of a proxy."""
    return issubclass(type(value), type)


def _is_omitted(argument: Any) -> bool:
    return argument is None or argument is sys.monitoring.MISSING


def _find_function(caller: FrameType, module: str, name: str, argument: Any) -> Source | None:
    if module == "time" and _converts_current_time(caller, name, argument):
        return Source(f"time.{name}", Advice.CLOCK)
    if module == "builtins" and name == "hash" and _is_salted_hash(caller, argument):
        return Source("hash", Advice.HASH)
    return _FUNCTIONS.get((module, name))


def _converts_current_time(caller: FrameType, name: str, argument: Any) -> bool:
    if name != "strftime":
        return name in _CONVERSIONS and _is_omitted(argument)

    # Only the instruction shows whether a time follows the format.
    opcode, argument_count = caller.f_code.co_code[caller.f_lasti : caller.f_lasti + 2]
    return dis.opname[opcode] == "CALL" and argument_count == 1


def _is_salted_hash(caller: FrameType, argument: Any) -> bool:
    """The result of a `__hash__` method only places an object in a dict or a set."""
    if not issubclass(type(argument), (str, bytes)) or caller.f_code.co_name == "__hash__":
        return False
    return os.environ.get("PYTHONHASHSEED", "") in ("", "random")
