"""The library's queries for stored values, and their results (docs/reference/call-format.md, "Calls for admins")."""

from typing import Annotated, Final, Literal

import msgspec

from .._errors import Refused
from .._values.types.stored_types import Member

MAX_PAGE_ROWS: Final = 1000

NO_TABLE: Final = "raftify.no_table"
NO_INDEX: Final = "raftify.no_index"
UNSUPPORTED: Final = "raftify.unsupported"

ListedKind = Literal["deterministic", "atomic", "datastore"]


class AdminCall(msgspec.Struct, tag_field="call", forbid_unknown_fields=True):
    """Follows `ADMIN_PREFIX`. A node must refuse an option that it does not know, instead of ignoring it."""


class ListFields(AdminCall, tag="list"):
    """The result is a `Listing`."""


class GetField(AdminCall, tag="field"):
    """The result is the encoded value of a field that is not a table, as bytes."""

    name: str


class GetRow(AdminCall, tag="get"):
    """The result is the encoded row as bytes, or None."""

    table: str
    key: bytes


class PagedCall(AdminCall, kw_only=True):
    """The result is a `Page`."""

    table: str
    reverse: bool = False
    limit: Annotated[int, msgspec.Meta(ge=1)] = MAX_PAGE_ROWS
    #: That of the previous page.
    cursor: bytes | None = None


class ScanRows(PagedCall, tag="scan", kw_only=True):
    """Includes the rows with `low <= key < high`."""

    low: bytes = b""
    high: bytes | None = None


class ScanIndex(PagedCall, tag="scan_index", kw_only=True, omit_defaults=True):
    """The bounds are those of `IndexView.scan`. Each has the encoded values of the first fields."""

    fields: list[str]
    start: tuple[bytes, ...] = ()
    stop: tuple[bytes, ...] = ()
    prefix: tuple[bytes, ...] = ()
    #: Whether `prefix` has only the start of the first field's text or bytes.
    is_text_prefix: bool = False
    #: The values of all fields in the last row that the caller has seen, and then its key.
    after: tuple[bytes, ...] = ()


Read = ListFields | GetField | GetRow | ScanRows | ScanIndex


class IndexInfo(msgspec.Struct):
    #: Their names in the class.
    fields: list[str]
    types: list[list[Member]]
    is_unique: bool


class FieldInfo(msgspec.Struct):
    #: A dot refers to a field of a part.
    name: str
    #: For a datastore, its type in the schema, with the names of classes. For another class, the text that the head of a snapshot has for it.
    type: list[Member] | str
    is_table: bool
    rows: int = 0
    #: In bytes, without indexes. None if it is not stored as bytes.
    size: int | None = None
    indexes: list[IndexInfo] = []
    #: False within a dict of parts. The rows and the size are then totals.
    is_readable: bool = True


class Listing(msgspec.Struct):
    class_name: str
    version: int
    kind: ListedKind
    fields: list[FieldInfo]
    #: The entries of the answering release's `retired=`. It need not have stored them.
    retired: list[str] = []


class Page(msgspec.Struct):
    """Each page of a scan may come from a later state."""

    #: The encoded keys and rows.
    rows: list[tuple[bytes, bytes]]
    #: None if no rows follow.
    cursor: bytes | None


def no_table(class_name: str, name: str, tables: list[str]) -> Refused:
    advice = f"use one of {', '.join(tables)}" if tables else "it has no tables"
    return Refused(f"{class_name} has no table {name!r:.100}; {advice}", code=NO_TABLE)


def no_field(class_name: str, name: str, fields: list[str]) -> Refused:
    advice = f"use one of {', '.join(fields)}" if fields else "it has none"
    return Refused(f"{class_name} has no field {name!r:.100} that is not a table; {advice}", code=NO_TABLE)
