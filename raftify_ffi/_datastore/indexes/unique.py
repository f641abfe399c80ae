"""Checks `Unique` when a command ends, and describes the duplicates that are older than it."""

from collections.abc import Callable, Iterable, Iterator

from ..._errors import UNKNOWN_VALUE, Refused, UniqueViolation
from .index_entries import IndexEntries, TableIndexes


def check_unique(
    where: str,
    row_after: Callable[[bytes], bytes | None],
    with_duplicates: list[IndexEntries],
    keys: Iterable[bytes],
    row_before: Callable[[bytes], bytes | None],
) -> None:
    """Raises `UniqueViolation` if a command has given a row a value that another row has too, and `Refused` if it
    cannot tell.

    `with_duplicates` comes from `TableIndexes`. `keys` must include all that the command has written. The two functions
    return a row as it is now, and as it was before the command.
    """
    for key in keys:
        row, before = row_after(key), row_before(key)
        for index in with_duplicates if row != before else ():
            value, is_unique = index.value_of(row)
            if value is None or not is_unique or value == index.value_of(before)[0]:
                continue
            if index.is_shared(value):
                raise taken_value(where, index)
            if index.failures:
                raise unchecked_value(where, index)


def taken_value(where: str, index: IndexEntries) -> UniqueViolation:
    text = f"another row of {where} has the same {listed_fields(index)}, which must be unique; use another value"
    return violation(text, where, index)


def unchecked_value(where: str, index: IndexEntries) -> Refused:
    """A row that the index lacks may have the same value. Another leader may be able to read it."""
    text = (
        f"the leader cannot check that the {listed_fields(index)} of {where} is unique, because it cannot index a row: "
        f"{index.failures[min(index.failures)]}. Fix that, or delete the row, and retry the call"
    )
    return Refused(text, code=UNKNOWN_VALUE).of_the_library()


def violation(text: str, where: str, index: IndexEntries) -> UniqueViolation:
    """The text has no values, because it may reach logs."""
    data = {"table": where.rpartition(".")[2], "fields": list(index.definition.fields)}
    return UniqueViolation(text, code="raftify.unique_violation", data=data, committed=False, retryable=False)


def existing_duplicates(where: str, index: IndexEntries) -> UniqueViolation:
    text = f"several rows of {where} have this {listed_fields(index)}; find them with scan(prefix=…), and change or delete some"
    return violation(text, where, index)


def describe_duplicates(where: str, indexes: TableIndexes) -> Iterator[str]:
    for index in indexes.by_fields.values():
        if count := index.duplicates:
            rows = "1 row" if count == 1 else f"{count:,} rows"
            yield f"{where} has {rows} with a duplicate {listed_fields(index)}, which must be unique; change or delete them"


def listed_fields(index: IndexEntries) -> str:
    *first, last = index.definition.fields
    return f"{', '.join(first)} and {last}" if first else last
