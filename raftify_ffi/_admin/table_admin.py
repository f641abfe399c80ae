"""`TableAdmin`: makes the library's calls for stored rows, through a client."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate, chain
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
    Preview,
    Repair,
    RowChange,
    SetAlarms,
    SetField,
    SetRow,
    UpsertRows,
    not_a_datastore,
)
from .._errors import OLDER_RELEASE, ApplyError, InvalidArgument, Refused
from .._ffi.timeouts import DEFAULT, Timeout
from .._formats import ADMIN_PREFIX

#: An upsert has only one row if that alone is larger.
MAX_UPSERT_BYTES: Final = 256 << 10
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
                "the node cannot show its tables, because its state machine is not a class; for a database, use "
                f"`raftify_cli sql`. It answered: {error}"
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
        is_text_prefix: bool = False,
        after: Sequence[bytes] = (),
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
            is_text_prefix=is_text_prefix,
            after=tuple(after),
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

    async def set(self, table: str, key: bytes, row: bytes, *, dry_run: bool = False) -> RowChange:
        return msgpack.decode(await self._propose(SetRow(table, key, row, dry_run=dry_run)), type=RowChange)

    async def merge(self, table: str, key: bytes, fields: dict[str, bytes], *, dry_run: bool = False) -> RowChange:
        """Replaces some fields of an existing row, by their stored names."""
        return msgpack.decode(await self._propose(MergeFields(table, key, fields, dry_run=dry_run)), type=RowChange)

    async def delete(self, table: str, key: bytes) -> RowChange:
        return msgpack.decode(await self._propose(DeleteRow(table, key)), type=RowChange)

    async def set_field(self, name: str, value: bytes, *, restores: bool = False, dry_run: bool = False) -> RowChange:
        """Replaces a field that is not a table."""
        return msgpack.decode(await self._propose(SetField(name, value, restores, dry_run=dry_run)), type=RowChange)

    async def set_alarms(self, alarms: dict[str, float], *, dry_run: bool = False) -> None:
        await self._propose(SetAlarms(alarms, dry_run=dry_run))

    async def upsert(
        self,
        table: str,
        rows: Sequence[tuple[bytes, bytes]],
        *,
        replaces: bool = True,
        restores: bool = False,
        merges: bool = False,
        sharing: Iterable[bytes] = (),
    ) -> int:
        """Stores the first of these keys and rows in one short command, and returns their number, which is at least 1.

        It stops before a row that is rejected, unless that is the first. So a `Refused` always concerns the first row.
        """
        call = UpsertRows(table, _first_rows(rows), replaces, restores, merges, frozenset(sharing))
        return msgpack.decode(await self._propose(call), type=int)

    async def preview(
        self, table: str, rows: Sequence[tuple[bytes, bytes]], *, restores: bool = False, merges: bool = False
    ) -> Preview:
        """The dry run of `upsert`."""
        call = UpsertRows(table, _first_rows(rows), restores=restores, merges=merges, dry_run=True)
        return msgpack.decode(await self._propose(call), type=Preview)

    async def _propose(self, call: Repair) -> bytes:
        """Asks first what the cluster runs, because a state machine for bytes would apply any command."""
        listing = self._listing
        if listing is None or listing.kind != "datastore":
            listing = await self.listing()
        if listing.kind != "datastore":
            raise not_a_datastore(listing.class_name)

        try:
            return await self._client.propose(ADMIN_PREFIX + msgpack.encode(call), timeout=self._timeout)
        except Refused as error:
            if error.code != "raftify.wrong_call":
                raise
            text = (
                "the leader runs an earlier release of raftify_ffi, which cannot fill in and check rows; upgrade it, or "
                "hand the leadership to an upgraded node with `raftify_cli leader transfer`"
            )
            raise Refused(text, code=OLDER_RELEASE).of_the_library() from error


def _first_rows(rows: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Returns as many as one command takes."""
    sizes = accumulate(map(len, chain.from_iterable(rows[:MAX_UPSERTED_ROWS])))
    return list(rows[: max(bisect_right(list(sizes), MAX_UPSERT_BYTES) // 2, 1)])
