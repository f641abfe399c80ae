"""The transaction of a datastore's `upgrade`, which tells at which row it has failed.

The row becomes part of the activation's outcome. That of a deterministic class must stay as it is in earlier releases.
"""

from collections.abc import Callable
from typing import Any

from ..._tables.changes import Changes
from ..._tables.field import TableBackedMapping
from ..._util.blame import blame_row


class TracedChanges(Changes):
    _last_row: tuple[TableBackedMapping[Any, Any], bytes] | None = None

    def read(self, table: TableBackedMapping[Any, Any], key: bytes, data: bytes) -> Any:
        self._last_row = table, key
        return super().read(table, key, data)

    def write(self, table: TableBackedMapping[Any, Any], key: bytes, value: Any) -> None:
        self._last_row = table, key
        super().write(table, key, value)

    def run[T](self, call: Callable[[], T]) -> T:
        try:
            return call()
        except Exception as error:
            if self._last_row is not None:
                self.note_failed_row(*self._last_row, error)
            raise

    @staticmethod
    def note_failed_row(table: TableBackedMapping[Any, Any], key: bytes, error: Exception) -> None:
        blame_row(table._type.where + table.label(key), error)
