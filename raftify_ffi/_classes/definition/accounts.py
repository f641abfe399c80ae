"""Connects the containers of a state to its ledger (`_capacity/ledger.py`), and finds the parts that can free memory.

The ledger covers the tables and accounts of the root object and of its parts. Plain fields and dicts of parts are left
to the estimate (`size/`). A library part lists in `_UNMEASURED` the fields that need no estimate, because it charges an
account for them or bounds them. Each base class may have its own list and hooks, because an application's class may
combine several of the kit's.
"""

from collections.abc import Callable, Iterable, Iterator
from operator import is_not
from typing import Any

from ..._capacity.eviction import Evictable, Path, Sweep
from ..._capacity.ledger import Account, Ledger, Measured
from ..._capacity.limits import Prefixes
from .replicated import Replicated, layout_of


def unmeasured(cls: type[Any]) -> set[str]:
    return {name for base in cls.__mro__ for name in vars(base).get("_UNMEASURED", ())}


class _Contents:
    """The parts and containers below an object, and the attributes that hold them."""

    def __init__(self, root: Replicated) -> None:
        self.parts: list[tuple[Path, Replicated]] = []
        self.containers: list[Measured] = []
        self.has_plain_fields = False
        #: For each part and container: the object that holds it, the name of that attribute, and its value.
        self.owners: list[Replicated] = []
        self.names: list[str] = []
        self.values: list[object] = []
        self._add(root, ())

    def _add(self, owner: Replicated, path: Path) -> None:
        self.parts.append((path, owner))
        layout = layout_of(type(owner))
        for name in sorted(layout.attributes - unmeasured(type(owner))):
            value: Any = vars(owner).get(name)
            part = layout.parts.get(name)
            if part is not None and part.key is None:
                if type(value) is part.cls:
                    self._add(value, (*path, name))
                else:
                    self.has_plain_fields = True  # a command has stored something else in place of the part
            elif layout.converts(name) or (name in layout.derived and isinstance(value, Measured)):
                if isinstance(value, Measured):
                    self.containers.append(value)
            else:
                is_small = name in layout.derived or (part is None and layout.fields[name].annotation in (int, float))
                self.has_plain_fields |= not is_small
                continue
            self.owners.append(owner)
            self.names.append(name)
            self.values.append(value)


def containers_in(parts: Iterable[Any]) -> list[Measured]:
    return [container for part in parts if isinstance(part, Replicated) for container in _Contents(part).containers]


def _accounts_of(containers: Iterable[Measured]) -> list[Account]:
    return [account for container in containers for account in container.accounts()]


class StateAccounts:
    """The ledger of one node's state. All members describe the state of the last call to `update`."""

    def __init__(self, state: Replicated) -> None:
        self.ledger = Ledger()
        self._attach(state)

    def update(self, state: Replicated) -> None:
        """Follows a restore, an upgrade, or a command that has replaced a part or a table."""
        known = self._contents
        current = map(dict.get, map(vars, known.owners), known.names)
        if state is not self._state or any(map(is_not, current, known.values)):
            self._attach(state)

    def recount(self, state: Replicated) -> None:
        """Follows an undo, which has changed the accounts without charging them."""
        self.ledger.by_prefix.clear()
        self._attach(state)

    def _attach(self, state: Replicated) -> None:
        self._state, self._contents = state, _Contents(state)
        #: Whether the ledger has the size of the whole state.
        self.is_complete = not self._contents.has_plain_fields
        view: Callable[[Any], Prefixes] | None = getattr(type(state), "__raftify_prefixes__", None)
        self.prefixes = None if view is None else view(state)
        by_prefix = self.prefixes.containers if self.prefixes else ()
        self.ledger.attach(_accounts_of(self._contents.containers), _accounts_of(by_prefix))
        self._evicting, self._hinting = self._hooks("__raftify_evictable__"), self._hooks("__raftify_quota_hints__")
        self._bursting = self._hooks("__raftify_burst_factor__")

    def release_state(self) -> None:
        """Drops all references to the state, without changing its accounts. The application may still use it."""
        self.ledger, self.prefixes = Ledger(), None
        del self._state, self._contents, self._evicting, self._hinting, self._bursting

    def _hooks(self, name: str) -> list[tuple[Path, Replicated, Any]]:
        bases = ((path, part, vars(base)) for path, part in self._contents.parts for base in type(part).__mro__)
        return [(path, part, members[name]) for path, part, members in bases if name in members]

    def evictable(self, start: str, quota: int) -> Iterator[tuple[Path, Evictable | Sweep]]:
        return ((path, found) for path, part, hook in self._evicting for found in hook(part, start, quota))

    def burst_factor(self, quota: int) -> float:
        return max((hook(part, quota) for _, part, hook in self._bursting), default=0)

    def history_bytes(self) -> int:
        """Returns the estimated memory of the bounded data that counts towards no quota."""
        return sum(hook(part) for _, part, hook in self._hooks("__raftify_history_bytes__"))

    def quota_hints(self, start: str, quota: int) -> Iterator[str]:
        return (hint for _, part, hook in self._hinting for hint in hook(part, start, quota))
