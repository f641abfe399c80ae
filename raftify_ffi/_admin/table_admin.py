"""`TableAdmin`: makes the library's calls for stored rows, through a client."""

from collections.abc import Sequence
from typing import Any, Final, Protocol

import msgspec
from msgspec import msgpack

from .._classes.admin_calls import (
    MAX_PAGE_ROWS,
    UNSUPPORTED,
    GetField,
    GetRow,
    ListFields,
    Listing,
    Page,
    Read,
    ScanIndex,
    ScanRows,
)
from .._datastore.admin.repairs import (
    MAX_UPSERTED_ROWS,
    DeleteRow,
    MergeFields,
    Repair,
    RowChange,
    SetField,
    SetRow,
    UpsertRows,
    not_a_datastore,
)
from .._errors import ApplyError, InvalidArgument, Refused
from .._ffi.timeouts import DEFAULT, Timeout
from .._formats import ADMIN_PREFIX

#: An upsert has only one row if that alone is larger.
_MAX_UPSERT_BYTES: Final = 256 << 10
#: The refusals of `ListFields` by a node that knows it.
_LISTING_CODES: Final = ("raftify.no_state", "raftify.given_up")


class Connection(Protocol):
    async def query(self, data: bytes, /, *, timeout: Timeout = DEFAULT) -> bytes: ...

    async def propose(self, data: bytes, /, *, timeout: Timeout = DEFAULT) -> bytes: ...


class TableAdmin:
    """Keys, rows and values are encoded as they are stored. Over TLS, every call needs the admin role.

    No write is applied twice. Give the client a session, so that it can also retry one whose outcome is unknown.
    """

    def __init__(self, client: Connection, *, timeout: Timeout = DEFAULT) -> None:
        self._client = client
        self._timeout = timeout
        self._listing: Listing | None = None

    # ---- reading -----------------------------------------------------------------------------------------------------

    async def listing(self) -> Listing:
        """Describes the class, and each of its tables and other fields."""
        try:
            listing: Listing = await self._ask(ListFields(), Listing)
        except (ApplyError, InvalidArgument, msgspec.MsgspecError) as error:
            if isinstance(error, Refused) and error.code in _LISTING_CODES:
                raise
            text = (
                "the node cannot show its tables; it needs raftify_ffi 0.9.0 or later, and a state machine that is a "
                f"class. Upgrade it, or use `raftify_cli sql` for a database. It answered: {error}"
            )
            raise Refused(text, code=UNSUPPORTED).of_the_library() from error
        self._listing = listing
        return listing

    async def get(self, table: str, key: bytes) -> bytes | None:
        row: bytes | None = await self._ask(GetRow(table, key), bytes | None)
        return row

    async def get_field(self, name: str) -> bytes:
        """Returns a field that is not a table."""
        value: bytes = await self._ask(GetField(name), bytes)
        return value

    async def scan(
        self,
        table: str,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int = MAX_PAGE_ROWS,
        cursor: bytes | None = None,
    ) -> Page:
        """Returns a page of the rows with `low <= key < high`. For the next one, repeat the call with its cursor."""
        call = ScanRows(table=table, low=low, high=high, reverse=reverse, limit=limit, cursor=cursor)
        page: Page = await self._ask(call, Page)
        return page

    async def scan_index(
        self,
        table: str,
        fields: Sequence[str],
        *,
        start: Sequence[bytes] = (),
        stop: Sequence[bytes] = (),
        prefix: Sequence[bytes] = (),
        reverse: bool = False,
        limit: int = MAX_PAGE_ROWS,
        cursor: bytes | None = None,
    ) -> Page:
        """Like `scan`, in the order of an index. Each bound has values for its first fields."""
        call = ScanIndex(
            table=table,
            fields=list(fields),
            start=tuple(start),
            stop=tuple(stop),
            prefix=tuple(prefix),
            reverse=reverse,
            limit=limit,
            cursor=cursor,
        )
        page: Page = await self._ask(call, Page)
        return page

    async def _ask(self, call: Read, result_type: Any) -> Any:
        answer = await self._client.query(ADMIN_PREFIX + msgpack.encode(call), timeout=self._timeout)
        return msgpack.decode(answer, type=result_type)

    # ---- writing -----------------------------------------------------------------------------------------------------

    async def set(self, table: str, key: bytes, row: bytes) -> RowChange:
        return msgpack.decode(await self._propose(SetRow(table, key, row)), type=RowChange)

    async def merge(self, table: str, key: bytes, fields: dict[str, bytes]) -> RowChange:
        """Replaces some fields of an existing row, by their stored names."""
        return msgpack.decode(await self._propose(MergeFields(table, key, fields)), type=RowChange)

    async def delete(self, table: str, key: bytes) -> RowChange:
        return msgpack.decode(await self._propose(DeleteRow(table, key)), type=RowChange)

    async def set_field(self, name: str, value: bytes) -> RowChange:
        """Replaces a field that is not a table."""
        return msgpack.decode(await self._propose(SetField(name, value)), type=RowChange)

    async def upsert(self, table: str, rows: Sequence[tuple[bytes, bytes]]) -> int:
        """Stores the first of these keys and rows in one short command, and returns their number, which is at least 1.

        It stops before a row that is rejected, unless that is the first. So a `Refused` always concerns the first row.
        """
        batch: list[tuple[bytes, bytes]] = []
        size = 0
        for key, row in rows[:MAX_UPSERTED_ROWS]:
            size += len(key) + len(row)
            if batch and size > _MAX_UPSERT_BYTES:
                break
            batch.append((key, row))
        return msgpack.decode(await self._propose(UpsertRows(table, batch)), type=int)

    async def _propose(self, call: Repair) -> bytes:
        """Asks first what the cluster runs, because a state machine for bytes would apply any command."""
        listing = self._listing
        if listing is None or listing.kind != "datastore":
            listing = await self.listing()
        if listing.kind != "datastore":
            raise not_a_datastore(listing.class_name)
        return await self._client.propose(ADMIN_PREFIX + msgpack.encode(call), timeout=self._timeout)
