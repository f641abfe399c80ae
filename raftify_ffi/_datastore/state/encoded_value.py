"""The value of a field that is not a table, while it is stored as bytes and decoded on first use."""

import operator
from typing import Any, Final

from ..._context.moment import RUNNING
from ..rows.row_type import RowType

_MISSING: Final[Any] = object()


class EncodedValue:
    __slots__ = ("_data", "_declared", "_value")

    def __init__(self, declared: RowType, data: bytes) -> None:
        self._declared, self._data, self._value = declared, data, _MISSING

    def value(self) -> Any:
        value = self._value
        if value is _MISSING:
            value = self._value = self._declared.decode(self._data)
        elif self._declared.has_unknown_fields and RUNNING.used_records is not None:
            RUNNING.used_records.add(self._declared.stored_type, self._data)
        if self._declared.has_unknown_fields and RUNNING.changes is not None:
            RUNNING.changes.after_field_read(self._declared, self._data, value)
        return value

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy is the decoded value."""
        return operator.getitem, ([self.value()], 0)

    def __repr__(self) -> str:
        return repr(self.value())
