"""The transactions of a datastore: the check of its assigned fields, and its commands without a node."""

import functools
import sys
from collections.abc import Callable
from typing import Any

from ..._classes.definition.layout import Layout
from ..._classes.definition.transactions import Transactions
from ..._tables.changes import RowLimit
from ..rows.row_type import field_types
from ..state.contents import apply_change
from .draft import Draft


class DatastoreTransactions(Transactions):
    def __init__(self, class_name: str, layout: Layout) -> None:
        super().__init__(layout)
        self._field_types = field_types(class_name, layout)

    def run[T](
        self, where: str, state: Any, method: Callable[[Any, Any], T], argument: Any, limit: RowLimit | None = None
    ) -> T:
        """Runs a command of an object without a node, and applies its changes. Only a leader limits their memory."""
        draft = Draft(state, self.check_fields, sys.maxsize)
        try:
            result = draft.run(where, method, argument)
            changes = [(rows.committed, rows.change()) for rows in draft.tables.values() if rows.field is not None]
            attributes = draft.attributes.copy()
        finally:
            draft.close()

        for table, change in changes:
            if change is not None:
                apply_change(table, change)
        draft.attributes.update(attributes)
        state.raft._jobs += draft.jobs
        return result

    def _problem_of(self, name: str, value: Any, format: int) -> str:
        """A value must decode to an identical one. Encoding it checks the constraints, because that has the previous value."""
        problem = super()._problem_of(name, value, format)
        if problem and name in self._field_types and self._field_types[name].restores_exactly(value):
            return ""
        return problem


@functools.lru_cache(maxsize=256)
def datastore_transactions(class_name: str, layout: Layout) -> DatastoreTransactions:
    return DatastoreTransactions(class_name, layout)
