"""The watched queries of a node whose store is a class, and which of their answers a command may have changed.

Whoever watches a query waits for the next other answer. The library would ask for all of these answers again
after each batch of commands. The ready parts (`kit`) know more: they list the queries whose changes they name
(`_NAMED_CHANGES`), and their commands name them (`Moment._changes`). Then only those are asked for.

Invariants:
- A query is kept from before it runs until it was named, so no change is left out.
- A command may have changed every answer unless a part has named all that it has changed. So that holds for
  commands of the whole state, of parts that stand in a dict, and of classes that derive from a ready part, and
  for one that has raised anything but `Refused`.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, Final

import msgspec

from .._model.call_format import read_call
from .part_paths import PartMethod, Place, Recent
from .replicated import signature_of

if TYPE_CHECKING:
    from .context import Moment
    from .machine import Machine

#: The most queries that are kept. More than a node lets callers watch at a time.
_MOST: Final = 20_000

#: A query of a part that names its changes: the part, the name of the query, and the arguments.
Key = tuple[Any, ...]


class Watched:
    """The watched queries of one node, by what may change their answers. Used on its home loop only."""

    def __init__(self, machine: Machine, moment: Moment) -> None:
        self._machine = machine
        self._moment = moment
        #: The numbers under which the library has last asked, by the bytes of each query: of queries whose
        #: changes are named, and of others.
        self._by_key: dict[Key, dict[bytes, int]] = {}
        self._others: dict[bytes, int] = {}
        self._count = 0
        #: What was found out about queries that came lately, by their bytes.
        self._keys = Recent()
        #: The numbers of those that the commands of this batch have named, and the number of such commands.
        self._changed: list[int] = []
        self._commands = 0
        #: Whether queries were forgotten that no batch has named.
        self._forgot = False

    def add(self, token: int, data: bytes) -> None:
        """Keeps a query for which the library asks. Called before it runs."""
        if self._count >= _MOST:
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
        """Returns None for a query whose changes nobody names."""
        try:
            asked = read_call(data)
            if not bytes(asked.path):
                return None
            place = Place(self._machine.interface, asked.path)
            if asked.cls != place.part.kind or asked.name not in (place.named or ()):
                return None
            arguments = signature_of(getattr(place.part.cls, asked.name)).values(asked.arguments)
            key = (place.name, asked.name, *arguments)
            hash(key)
        except (TypeError, ValueError, RecursionError, msgspec.MsgspecError):
            return None  # it has no answer but an error
        return key

    def forget(self) -> None:
        """Forgets all queries. The library asks for all of them again after the next batch."""
        self._by_key.clear()
        self._others.clear()
        self._keys.clear()
        self._count, self._moment._changed, self._forgot = 0, None, True

    def ran(self, method: object) -> None:
        """Takes what a command has named. Called when it has ended, while there are queries."""
        changed = self._moment._changed
        assert changed is not None
        if type(method) is PartMethod and method.place.named is not None and () not in changed:
            self._commands += 1
            for what in changed:
                for token in self._by_key.pop((method.place.name, *what), {}).values():
                    self._changed.append(token)
                    self._count -= 1
        changed.clear()

    def changed_by(self, commands: int) -> bytes | None:
        """Returns the numbers of the queries whose answers a batch of so many commands may have changed, as the
        library takes them. None stands for all queries."""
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
