"""Reads what a logged transaction has written, without applying it (docs/internals/sql-pages.md)."""

from typing import Final, NamedTuple

import msgspec

from .database import PAGES_PREFIX

#: Where the length of the result is, in a transaction's last entry.
_RESULT_OFFSET: Final = 27


class Note(NamedTuple):
    pages: int
    #: In lower case. Entries of release 0.3.0 name none if they change the schema.
    tables: list[str]
    changes_schema: bool


class _StoredNote(msgspec.Struct, array_like=True):
    pages: int
    tables: list[str] | None
    tables_of_schema_change: list[str] = []


def read_note(entry: bytes) -> Note | None:
    """Returns None unless this is the last entry of a transaction with pages."""
    if not entry.startswith(PAGES_PREFIX):
        return None
    at = _RESULT_OFFSET + 4 + int.from_bytes(entry[_RESULT_OFFSET : _RESULT_OFFSET + 4], "little")
    size = int.from_bytes(entry[at : at + 4], "little")
    try:
        note = msgspec.msgpack.decode(entry[at + 4 : at + 4 + size], type=_StoredNote)
    except ValueError, msgspec.MsgspecError:
        return None
    return Note(note.pages, note.tables or note.tables_of_schema_change, note.tables is None)


def read_checksums(entry: bytes) -> tuple[bytes, bytes] | None:
    """Returns the database's checksum before and after the last entry of a transaction with pages."""
    return (entry[7:15], entry[15:23]) if read_note(entry) else None
