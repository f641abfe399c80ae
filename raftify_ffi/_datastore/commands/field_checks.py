"""Checks the values that a datastore's command has assigned to the fields that are not tables."""

import functools
from typing import Any

from ..._classes.definition.layout import Layout
from ..._classes.definition.transactions import Transactions
from ..rows.row_type import field_types


class _DatastoreTransactions(Transactions):
    """A value must decode to an identical one. Encoding it checks the constraints, because that has the previous value."""

    def __init__(self, class_name: str, layout: Layout) -> None:
        super().__init__(layout)
        self._field_types = field_types(class_name, layout)

    def _problem_of(self, name: str, value: Any, format: int) -> str:
        problem = super()._problem_of(name, value, format)
        if problem and name in self._field_types and self._field_types[name].restores_exactly(value):
            return ""
        return problem


@functools.lru_cache(maxsize=256)
def datastore_transactions(class_name: str, layout: Layout) -> Transactions:
    return _DatastoreTransactions(class_name, layout)
