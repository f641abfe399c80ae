"""Splits a connection's `executemany` into requests, because `sqlite3` accepts any number of rows."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from operator import length_hint
from typing import Final

from ..format import Parameters
from .results import Result
from .transactions import SessionTransaction

#: A character takes up to four bytes, so a batch stays below the default `max_proposal_size`.
_MAX_BATCH_CHARS: Final = 2 << 20
#: The most that a number, or the header of a row or a string, takes in a command.
_OVERHEAD_CHARS: Final = 9


async def execute_in_batches(tx: SessionTransaction, sql: str, rows: Sequence[Parameters], timeout: float) -> Result:
    """Runs a statement once for each row of parameters. Each request has its own `timeout`."""
    batches = _batches(rows)
    result = await tx.executemany(sql, next(batches), timeout=timeout)
    for batch in batches:
        part = await tx.executemany(sql, batch, timeout=timeout)
        result.extend(part)
        result.rowcount, result.lastrowid = result.rowcount + part.rowcount, None
    return result


def _batches(rows: Sequence[Parameters]) -> Iterator[Sequence[Parameters]]:
    """Yields at least one batch. A row above the limit is a batch of its own."""
    start = total = 0
    for position, row in enumerate(rows):
        items = [*row, *row.values()] if isinstance(row, Mapping) else row
        size = sum(map(length_hint, items)) + _OVERHEAD_CHARS * (len(items) + 1)
        if total and total + size > _MAX_BATCH_CHARS:
            yield rows[start:position]
            start, total = position, 0
        total += size
    yield rows[start:]
