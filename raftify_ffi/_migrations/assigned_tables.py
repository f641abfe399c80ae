"""Postpones converting the tables that an activation's method assigns (S49, activations).

The method cannot pause. So the field holds a copy that shares the source's pages, until the method
has returned or uses the field again.
"""

import copy
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from .._context.moment import RUNNING, attributes_of
from .._tables.field import TableType
from .._tables.typed import Table


class _Assignment(NamedTuple):
    owner: object
    name: str
    declared: TableType
    rows: Table[Any, Any]


def _can_wait(old: TableType, new: TableType) -> bool:
    """The application's code could depend on what the method changes in the meantime."""
    is_converted = new.cls is Table and not new.shares_rows_of(old)
    return is_converted and old.has_only_data and new.has_only_data


class AssignedTables:
    """The tables that still have the type of their source."""

    def __init__(self) -> None:
        #: By the id of the owner and the name of the field, in the order of assignment.
        self.pending: dict[tuple[int, str], _Assignment] = {}
        #: The objects whose `__dict__` the method may hold, and so read unobserved, by their ids.
        self.exposed: dict[int, object] = {}

    def value_for(self, owner: object, name: str, declared: TableType, value: Any) -> Any:
        """Returns what to store for an assignment to a table's field."""
        source = value.declared if type(value) is Table else None
        if source is None or id(owner) in self.exposed or not _can_wait(source, declared):
            return declared.replacement(attributes_of(owner).get(name), value)

        rows = copy.copy(value)
        self.pending[id(owner), name] = _Assignment(owner, name, declared, rows)
        return rows

    def convert_now(self, owner: object, names: Iterable[str]) -> None:
        for name in sorted(names):
            assignment = self.pending.get((id(owner), name))
            if assignment is None:
                continue
            # Another thread can get here while the method is still assigning the table.
            if RUNNING.on_access is not None or attributes_of(owner).get(name) is assignment.rows:
                for _ in self._convert(assignment):
                    pass

    def convert_all(self) -> Iterator[None]:
        for assignment in list(self.pending.values()):
            yield from self._convert(assignment)
            yield

    def _convert(self, assignment: _Assignment) -> Iterator[None]:
        """After an error it stays pending, so the activation fails even if the method catches that."""
        owner, name, declared, rows = assignment
        table = yield from declared.convert_in_steps(rows)
        del self.pending[id(owner), name]

        attributes = attributes_of(owner)
        if attributes.get(name) is rows:
            attributes[name] = table
