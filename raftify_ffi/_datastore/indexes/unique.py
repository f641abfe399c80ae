"""Checks `Unique` when a command ends, and describes the duplicates that are older than it."""

from collections.abc import Callable, Iterable, Iterator

from ..._errors import UniqueViolation
from ..._tables.byte_table import ByteTable
from ..._tables.changes import Changes
from .index_entries import IndexEntries, TableIndexes


def check_unique(
    where: str,
    rows: ByteTable,
    with_duplicates: list[IndexEntries],
    keys: Iterable[bytes],
    row_before: Callable[[bytes], bytes | None],
) -> None:
    """Raises `UniqueViolation` if a command has given a row a value that another row has too.

    `with_duplicates` comes from `TableIndexes`. `keys` must include all that the command has written. `row_before` returns
    a row as it was before the command.
    """
    for key in keys:
        row, before = rows.get(key), row_before(key)
        for index in with_duplicates if row != before else ():
            value, is_unique = index.value_of(row)
            if value is None or not is_unique or value == index.value_of(before)[0]:
                continue
            if index.is_shared(value):
                text = f"another row of {where} has the same {_listed(index)}, which must be unique; use another value"
                raise violation(text, where, index)


def check_transaction(changes: Changes, name: str, with_duplicates: list[IndexEntries]) -> None:
    """Checks the table in this field, whose changed rows must have been stored."""
    table, old = changes.state.__dict__[name], changes.fields[name]
    writes = changes._tables.get(id(old))

    def row_before(key: bytes) -> bytes | None:
        if writes is not None and key in writes.previous:
            return writes.previous[key]
        untouched: ByteTable = old._data if writes is None or writes.cleared is None else writes.cleared
        return untouched.get(key)

    keys: Iterable[bytes]
    if table is old and writes is not None and writes.cleared is None:
        keys = writes.previous
    else:
        keys = (key for key, _ in table._data.scan())
    check_unique(table.declared.where, table._data, with_duplicates, keys, row_before)


def violation(text: str, where: str, index: IndexEntries) -> UniqueViolation:
    """The text has no values, because it may reach logs."""
    data = {"table": where.rpartition(".")[2], "fields": list(index.definition.fields)}
    return UniqueViolation(text, code="raftify.unique_violation", data=data, committed=False, retryable=False)


def existing_duplicates(where: str, index: IndexEntries) -> UniqueViolation:
    text = (
        f"several rows of {where} have this {_listed(index)}; find them with scan(prefix=…), and change or delete some"
    )
    return violation(text, where, index)


def describe_duplicates(where: str, indexes: TableIndexes) -> Iterator[str]:
    for index in indexes.by_fields.values():
        if count := index.duplicates:
            rows = "1 row" if count == 1 else f"{count:,} rows"
            yield f"{where} has {rows} with a duplicate {_listed(index)}, which must be unique; change or delete them"


def _listed(index: IndexEntries) -> str:
    *first, last = index.definition.fields
    return f"{', '.join(first)} and {last}" if first else last
