"""Records the rows that one command reads and writes, for `_deterministic/checks/changed_rows.py`."""

from typing import Any, Final, NamedTuple

from .byte_table import ByteTable
from .field import TableType

_MAX_USES: Final = 128
_MAX_BYTES: Final = 64 << 10


class RowUse(NamedTuple):
    rows: ByteTable
    declared: TableType
    key: bytes
    #: The stored row at that moment, and the command's object for it.
    data: bytes
    value: Any
    is_write: bool

    @property
    def is_current(self) -> bool:
        """Whether the table still has that row."""
        return self.rows.get(self.key) == self.data


class RowLog:
    """Keeps the first uses, up to a number and a size."""

    def __init__(self) -> None:
        self.uses: list[RowUse] = []
        self._size = 0
        #: Whether a write has not been kept.
        self.lacks_writes = False

    def add(self, use: RowUse) -> None:
        if len(self.uses) < _MAX_USES and self._size < _MAX_BYTES:
            self.uses.append(use)
            self._size += len(use.data)
        elif use.is_write:
            self.lacks_writes = True

    def clear(self) -> None:
        self.uses.clear()
        self._size = 0
        self.lacks_writes = False
