"""Tracks the watched queries of a `Replicated` class, and which of their results a command may have changed.

A watch waits for the result of its query to change. By default, the engine reruns every watched query after each batch
of commands. The kit's classes can do better: they list the queries that they track (`_NAMED_CHANGES`), and their
commands report which ones they changed (`Moment._changes`). Only those queries are then rerun. The last argument of a
query in `_PREFIX_QUERIES` is a prefix of keys. Commands report it for each length in `Moment._prefix_lengths`.

Invariants:
- A query is registered from before it runs until a change is reported for it, so no change is missed.
- A command is assumed to change every result unless a part has reported all its changes. This covers commands of the
  root class, of parts in a dict and of subclasses of kit classes, and any command that raises something other than
  `Refused`.
"""

import struct
from collections.abc import Callable
from typing import Any, Final

import msgspec

from .._classes.definition.interface import Interface
from .._classes.definition.part_paths import PartMethod, Recent, ResolvedPath
from .._classes.definition.replicated import signature_of
from .._classes.definition.state_id import unwrap_query
from .._context.moment import Moment
from .._model.call_format import read_call

#: The maximum number of registered queries. It exceeds a node's limit on concurrent watches.
_MAX_QUERIES: Final = 20_000
#: Longer prefixes are registered by their start, which limits the lengths that a command must report.
_MAX_PREFIX_CHARS: Final = 64

#: Identifies a query whose changes are reported: the part, the query's name and its arguments.
Key = tuple[Any, ...]


class Watched:
    """Indexes one node's watched queries by the changes that affect them. Only used on the node's home loop."""

    def __init__(self, active_interface: Callable[[], Interface], moment: Moment) -> None:
        self._active_interface = active_interface
        self._moment = moment
        #: The engine's latest token for each encoded query: for queries whose changes are reported, and for all others.
        self._by_key: dict[Key, dict[bytes, int]] = {}
        self._others: dict[bytes, int] = {}
        self._count = 0
        #: Caches the keys of recent queries, by their bytes.
        self._keys = Recent()
        #: The tokens of the queries that this batch reported as changed, and how many of its commands reported changes.
        self._changed: list[int] = []
        self._commands = 0
        #: Whether queries were dropped from the index without being reported as changed.
        self._forgot = False

    def add(self, token: int, data: bytes) -> None:
        """Registers a query from the engine. Called before the query runs."""
        if self._count >= _MAX_QUERIES:
            self.forget()
        if self._moment._changed is None:
            self._moment._changed = set()
        key = self._keys.get(data, self)
        if key is self:
            key = self._key_of(data)
            self._keys.keep(data, key, len(data))
        same = self._others if key is None else self._by_key.setdefault(key, {})
        self._count += data not in same
        same[data] = token

    def _key_of(self, data: bytes) -> Key | None:
        """Returns the query's key, or None if its changes are not reported."""
        try:
            asked = read_call(unwrap_query(data) or data)
            if not bytes(asked.path):
                return None
            target = ResolvedPath(self._active_interface(), asked.path)
            if asked.cls != target.part.kind or asked.name not in (target.named or ()):
                return None
            arguments = signature_of(getattr(target.part.cls, asked.name)).values(asked.arguments)
            if asked.name in getattr(target.part.cls, "_PREFIX_QUERIES", ()):
                arguments = (*arguments[:-1], arguments[-1][:_MAX_PREFIX_CHARS])
                self._moment._prefix_lengths.add(len(arguments[-1]))
            key = (target.name, asked.name, *arguments)
            hash(key)
        except TypeError, ValueError, RecursionError, msgspec.MsgspecError:
            return None  # the query can only fail
        return key

    def forget(self) -> None:
        """Clears the index. The engine reruns all queries after the next batch."""
        self._by_key.clear()
        self._others.clear()
        self._keys.clear()
        self._moment._prefix_lengths.clear()
        self._count, self._moment._changed, self._forgot = 0, None, True

    def ran(self, method: object) -> None:
        """Collects the changes that a command reported. Called after each command while queries are registered."""
        changed = self._moment._changed
        assert changed is not None
        if type(method) is PartMethod and method.target.named is not None and () not in changed:
            self._commands += 1
            for what in changed:
                key = (method.target.name, *what)
                if what[-1] is ...:
                    for other in [one for one in self._by_key if one[:2] == key[:2]]:
                        self._report(other)
                elif key in self._by_key:
                    self._report(key)
        changed.clear()

    def _report(self, key: Key) -> None:
        tokens = self._by_key.pop(key).values()
        self._changed += tokens
        self._count -= len(tokens)

    def listed_changes(self, commands: int) -> bytes | None:
        """Like `changed_by`, but lists the queries if it can, so that another store's queries need not run again."""
        if self._commands < commands:
            for key in list(self._by_key):
                self._report(key)
        return self.changed_by(0)

    def changed_by(self, commands: int) -> bytes | None:
        """Returns the tokens of the queries that a batch of `commands` commands may have changed, packed for the
        engine. None means all queries.
        """
        known, tokens = self._commands, self._changed
        self._commands, self._changed = 0, []
        if self._forgot or known < commands:
            if self._count:
                self.forget()
            self._forgot = False
            return None
        if self._others:
            tokens += self._others.values()
            self._count -= len(self._others)
            self._others = {}
        return struct.pack(f"<{len(tokens)}Q", *tokens)
