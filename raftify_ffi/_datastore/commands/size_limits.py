"""Limits the memory that one command takes on the leader, and the size of its entry."""

import functools
from collections.abc import Callable
from typing import Any, Final

from ..._classes.size.decoding_memory import MAX_RECORD_EXPANSION, value_meter
from ..._errors import Refused
from ..._tables.field import TableType

#: The memory for holding a row, besides its object and two copies of its bytes.
_HELD_ROW_BYTES: Final = 300
#: Measuring a row takes longer than decoding it. So one row is measured for each this many bytes.
_SAMPLE_INTERVAL_BYTES: Final = 4096
#: The memory for each stored byte, until a row of its table has been measured.
_ASSUMED_EXPANSION: Final = 8.0

_PAGING_ADVICE: Final = (
    "page through the table with several calls, each of which handles a limited number of rows and returns the last key, "
    "for scan(after=…)"
)


def entry_too_large(where: str, limit: int) -> Refused:
    return Refused(
        f"{where} was undone, because its changes and its result exceed max_proposal_size ({limit:,} bytes); "
        f"{_PAGING_ADVICE}",
        code="raftify.too_large",
        data={"limit": limit},
    )


def rows_too_large(where: str, limit: int) -> Refused:
    return Refused(
        f"{where} was undone, because the rows that it uses need more than {limit:,} bytes of the leader's "
        f"memory; {_PAGING_ADVICE}",
        code="raftify.too_large",
        data={"limit": limit},
    )


class RowMemory:
    """Estimates the memory of decoded rows from samples. Unlike the count of an atomic class, it may depend on the node."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        # Even at the worst expansion, the rows before the first sample take only a part of the memory.
        self._bytes_until_sample = limit // (8 * MAX_RECORD_EXPANSION)
        self._expansions: dict[TableType, float] = {}
        #: One object may be assigned to many keys.
        self._last_value: object = object()

    def of_row(self, declared: TableType, key: bytes, value: Any, data: bytes) -> int:
        size = len(key) + len(data)
        self._bytes_until_sample -= size
        if self._bytes_until_sample < 0:
            self._bytes_until_sample = _SAMPLE_INTERVAL_BYTES
            self._expansions[declared] = _meter_of(declared)(data) / size

        is_repeated, self._last_value = value is self._last_value, value
        expansion = 0 if is_repeated else self._expansions.get(declared, _ASSUMED_EXPANSION)
        return _HELD_ROW_BYTES + int(size * (2 + expansion))

    def of_object(self, declared: TableType, key: bytes, value: Any) -> int:
        """For a row that is not encoded yet."""
        try:
            data = declared.encode(value)
        except TypeError:  # the command may yet correct it
            return _HELD_ROW_BYTES
        return self.of_row(declared, key, value, data)


@functools.lru_cache(maxsize=256)
def _meter_of(declared: TableType) -> Callable[[bytes], int]:
    return value_meter(declared._value)
