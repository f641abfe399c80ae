"""A value of each public class that can be pickled.

To record a release, run this file with that release on the path, and save its output as `data/pickles/COMMIT.txt`.
"""

import enum
import functools
import importlib
import inspect
import pickle
from contextlib import suppress
from typing import Any

import raftify_ffi

ADDR = "127.0.0.1:7001"
#: The arguments of the classes that validate them. All others get the name of each required parameter as its value.
ARGUMENTS: dict[str, tuple[Any, ...]] = {
    "BlockingClient": (ADDR,),
    "ClusterJoinTicket": (4, "127.0.0.1:7004", ADDR, {1: ADDR}),
    "Config": (None, "data"),
    "Peer": (ADDR,),
    "Peers": ({1: ADDR},),
    "RaftConfig": (),
    "RaftServiceClient": (ADDR,),
    "Rows": ([(1,)], ["id"], 1),
    "Since": (2,),
    "Slogger": (),
    "SqliteStore": ("/data/app.db",),
}

if hasattr(raftify_ffi, "Timed"):

    class Reminders(raftify_ffi.Timed):
        fired: list[str]

        def __init__(self) -> None:
            super().__init__()
            self.fired = []

        @raftify_ffi.command
        def remind(self, name: str, seconds: float) -> None:
            self.raft.random.random()
            self.alarms.set_early(name, seconds)

        def on_alarm(self, name: str) -> None:
            self.fired.append(name)


def reminders() -> Any:
    # The recordings of all releases name the class by this top-level module.
    value = importlib.import_module("pickled_values").Reminders()
    value.remind("late", 20)
    value.remind("early", 10)
    return value


def value_of(cls: type[Any]) -> Any:
    """Returns None for a class that is not a value, such as a handle or a node."""
    if issubclass(cls, enum.Enum):
        return next(iter(cls))
    if cls.__name__ == "BlockingDatabase":
        return cls(raftify_ffi.BlockingClient(ADDR))
    if cls.__name__ in ARGUMENTS:
        return cls(*ARGUMENTS[cls.__name__])
    if not (issubclass(cls, (tuple, BaseException)) or hasattr(cls, "__dataclass_fields__")):
        return None
    if issubclass(cls, BaseException):
        return cls("text")
    required = [one.name for one in inspect.signature(cls).parameters.values() if one.default is one.empty]
    return cls(**{name: name for name in required})


@functools.cache
def values() -> dict[str, Any]:
    found = {}
    for package in ("raftify_ffi", "raftify_ffi.compat", "raftify_ffi.dbapi", "raftify_ffi.kit"):
        with suppress(ModuleNotFoundError):
            module = importlib.import_module(package)
            for name in module.__all__:
                if isinstance(cls := getattr(module, name), type) and (value := value_of(cls)) is not None:
                    found[f"{package}.{name}"] = value
    return found


if __name__ == "__main__":
    seen = set()
    for name, value in (values() | ({"reminders": reminders()} if hasattr(raftify_ffi, "Timed") else {})).items():
        with suppress(TypeError, AttributeError):  # the first release could not pickle a client
            if (data := pickle.dumps(value, 4)) not in seen:
                seen.add(data)
                print(name, data.hex())
