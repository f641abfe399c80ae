"""Answers the library's queries for stored values. Each reads a bounded part of the state, and decodes no rows."""

from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec import msgpack

from .._classes.admin_calls import (
    MAX_PAGE_ROWS,
    NO_INDEX,
    GetField,
    GetRow,
    ListFields,
    Listing,
    Page,
    PagedCall,
    Read,
    ScanIndex,
    ScanRows,
    no_field,
    no_table,
)
from .._classes.definition.interface import Interface
from .._classes.definition.signature import wrong_call
from .._errors import Refused
from .._formats import ADMIN_PREFIX
from .._tables.index_markers import quoted
from .admin_source import Source, StoredIndex, StoredTable
from .view import QuerySource

#: A page ends with the row that reaches this size.
_MAX_PAGE_BYTES: Final = 256 << 10

_decode_read: Final = msgpack.Decoder(Read).decode

#: The position of a row in a scan, its key and the row.
_Found = tuple[bytes, bytes, bytes]


def answer_admin_query(source: QuerySource, data: bytes) -> bytes:
    """The data must start with `ADMIN_PREFIX`."""
    try:
        call = _decode_read(memoryview(data)[len(ADMIN_PREFIX) :])
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise wrong_call(f"the library has no such query for admins: {error}") from None

    interface = source.interface
    if not source.has_begun:
        raise Refused(f"{interface.name} has no state yet; retry the query", code="raftify.no_state")
    return msgpack.encode(_answer(interface, source.admin_source(), call))


def _answer(interface: Interface, source: Source, call: Read) -> Listing | Page | bytes | None:
    if isinstance(call, ListFields):
        fields = [source.describe(name) for name in source.is_table]
        return Listing(interface.name, interface.version, source.kind, fields, source.retired)
    if isinstance(call, GetField):
        return _field(interface.name, source, call.name)

    tables = [name for name, is_table in source.is_table.items() if is_table]
    if call.table not in tables:
        raise no_table(interface.name, call.table, tables)
    table = source.table(call.table)

    if isinstance(call, GetRow):
        row = table.rows.get(call.key)
        return None if row is None else table.completed(row)
    if isinstance(call, ScanRows):
        return _page(_scan_rows(table, call), call.limit)
    return _page(_scan_index(f"{interface.name}.{call.table}", table, call), call.limit)


def _field(class_name: str, source: Source, name: str) -> bytes:
    fields = [one for one, is_table in source.is_table.items() if not is_table]
    if name not in fields:
        raise no_field(class_name, name, fields)
    return source.value(name)


# ---- scans -----------------------------------------------------------------------------------------------------------


def _page(found: Iterator[_Found], limit: int) -> Page:
    rows: list[tuple[bytes, bytes]] = []
    size, last = 0, None
    for position, key, row in found:
        if len(rows) >= min(limit, MAX_PAGE_ROWS) or size >= _MAX_PAGE_BYTES:
            return Page(rows, last)
        rows.append((key, row))
        size, last = size + len(key) + len(row), position
    return Page(rows, None)


def _remaining(call: PagedCall, low: bytes, high: bytes | None) -> tuple[bytes, bytes | None]:
    """Returns the part of a range of positions that follows the cursor."""
    if call.cursor is None:
        return low, high
    if call.reverse:
        return low, call.cursor if high is None else min(high, call.cursor)
    return max(low, call.cursor + b"\0"), high


def _scan_rows(table: StoredTable, call: ScanRows) -> Iterator[_Found]:
    low, high = _remaining(call, call.low, call.high)
    return ((key, key, table.completed(row)) for key, row in table.rows.scan(low, high, call.reverse))


def _scan_index(where: str, table: StoredTable, call: ScanIndex) -> Iterator[_Found]:
    index = _index_of(where, table, tuple(call.fields))
    for entry, key in index.scan(where, call, *_remaining(call, b"", None)):
        row = table.rows.get(key)
        assert row is not None
        yield entry, key, row


def _index_of(where: str, table: StoredTable, fields: tuple[str, ...]) -> StoredIndex:
    indexes = table.indexes
    if fields not in indexes:
        advice = f"use {' or '.join(map(quoted, indexes))}" if indexes else "scan it by key"
        raise Refused(f"{where} has no index on {quoted(fields):.200} on this node; {advice}", code=NO_INDEX)

    if (failure := indexes[fields].failure) is not None:
        text = (
            f"the index of {where} on {quoted(fields)} lacks some rows: {failure}. Scan the table by "
            "key, and replace or delete them"
        )
        raise Refused(text, code=NO_INDEX)
    return indexes[fields]
