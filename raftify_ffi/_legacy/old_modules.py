"""Lets `pickle` load values pickled by earlier releases, which refer to their classes by old private module names."""

import sys
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any, Final

#: The modules of earlier releases that pickles name, and the modules that define their contents now.
MOVED: Final = {
    "_blocking": "_client.blocking",
    "_client.abandoned_batches": "_calls.batcher",
    "_client.batcher": "_calls.batcher",
    "_client.routes": "_calls.routes",
    "_client.selections": "_calls.selections",
    "_config": "_model.config",
    "_deserializers": "_legacy.deserializers",
    "_events": "_model.events",
    "_loggers": "_legacy.loggers",
    "_members": "_model.members",
    "_node.caller": "_node.node_caller",
    "_node.run": "_run",
    "_objects": "_replicated",
    "_objects._moment": "_replicated.context",
    "_objects._random": "_replicated.random",
    "_objects._replicated": "_replicated.definition.replicated",
    "_objects._timed": "_replicated.timed",
    "_peers": "_model.peers",
    "_raft_config": "_model.raft_config",
    "_replicated.accounts": "_replicated.definition.accounts",
    "_replicated.arguments": "_replicated.definition.arguments",
    "_replicated.calls": "_calls.calls",
    "_replicated.costs": "_replicated.definition.costs",
    "_replicated.counted_size": "_capacity.ledger",
    "_replicated.description": "_replicated.definition.description",
    "_replicated.layout": "_replicated.definition.layout",
    "_replicated.methods": "_replicated.definition.methods",
    "_replicated.part_paths": "_replicated.definition.part_paths",
    "_replicated.query_calls": "_calls.query_calls",
    "_replicated.query_check": "_replicated.definition.query_check",
    "_replicated.replicated": "_replicated.definition.replicated",
    "_replicated.signature": "_replicated.definition.signature",
    "_replicated.state_id": "_replicated.definition.state_id",
    "_replicated.versions.code_hashes": "_checks.releases.hashing.code_hashes",
    "_replicated.versions.inactive_fields": "_replicated.machine.inactive_fields",
    "_replicated.versions.releases": "_checks.releases.comparison",
    "_sql._database": "_sql.client.database",
    "_sql._format": "_sql.format",
    "_sql._store": "_sql.store",
    "_status": "_model.status",
    "_store": "_model.store",
    "_ticket": "_model.ticket",
    "_tls": "_model.tls",
    "_types": "_legacy.messages",
    "_util.sorted_rows": "_legacy.old_modules",
    "kit._dict_handles": "kit._dicts.handles",
    "kit._dicts.stored": "kit._dicts.calls",
    "kit._keeper": "kit._common.errors",
    "kit._queue_handles": "kit._queues.handles",
    "kit._sqlite": "_sql",
    "kit._sqlite.database": "_sql.client.database",
    "kit._sqlite.format": "_sql.format",
    "kit._sqlite.limits": "_sql.node.limits",
    "kit._sqlite.store": "_sql.store",
    "kit._sqlite.transactions": "_sql.client.transactions",
    "testing._clusters": "testing._cluster",
}


class SortedRows:
    """Receives the index of alarms that release 0.2.0 pickled, which `Alarms` then replaces."""


def _moved_attribute(module: str, name: str) -> Any:
    if name.startswith("__"):  # tools that scan `sys.modules` must not trigger an import
        raise AttributeError(name)
    return getattr(import_module(f"raftify_ffi.{module}"), name)


def register() -> None:
    """Makes the old names importable."""
    for old, new in MOVED.items():
        module = sys.modules.setdefault(f"raftify_ffi.{old}", ModuleType(f"raftify_ffi.{old}"))
        vars(module)["__getattr__"] = partial(_moved_attribute, new)
