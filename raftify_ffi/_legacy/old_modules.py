"""Lets `pickle` load values pickled by earlier releases, which refer to their classes by old private module names."""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType
from typing import Any, Final

#: The modules of earlier releases that defined value types, and the modules that define them now.
MOVED: Final = {
    "_config": "_model.config",
    "_events": "_model.events",
    "_loggers": "_legacy.loggers",
    "_members": "_model.members",
    "_peers": "_model.peers",
    "_raft_config": "_model.raft_config",
    "_sql": "kit._sqlite",
    "_sql._format": "kit._sqlite.format",
    "_status": "_model.status",
    "_store": "_model.store",
    "_ticket": "_model.ticket",
    "_tls": "_model.tls",
    "_types": "_legacy.messages",
    "kit._dict_handles": "kit._dicts.handles",
    "kit._keeper": "kit._common.errors",
    "kit._queue_handles": "kit._queues.handles",
}


class _MovedModule(ModuleType):
    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # tools that scan `sys.modules` must not trigger an import
            raise AttributeError(name)
        return getattr(import_module(f"raftify_ffi.{MOVED[self.__name__.partition('.')[2]]}"), name)


def register() -> None:
    for name in MOVED:
        sys.modules[f"raftify_ffi.{name}"] = _MovedModule(f"raftify_ffi.{name}")
