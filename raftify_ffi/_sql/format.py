"""The MessagePack encoding of commands, queries and answers. Commands are stored in logs, so these formats
must stay readable forever.

    command   [[sql, parameters, parameters, …], …]   statements of one transaction, each with one row of
                                                      parameters for each time that it runs
    answer    [[columns, rows, rowcount], …]          one for each statement
    query     [sql, parameters, seconds]
    answer    [columns, rows]

Parameters are an array, or a map if they are named. The first statement of a command is a flag (`flags.py`), which says
whether it comes from one caller or batches several. In library format 2, each answer to such a command has `lastrowid`
as a fourth item. A command without a flag, as in old logs, gets three.

In format 2, the log holds an `Entry` in place of the command, and interactive transactions send a `Request`. A
connection's query is a `SessionQuery`, and another query cancels SQL by its id. All of these start with a byte that
MessagePack never uses.

A `Request` or `SessionQuery` with a `RequestHeader` accepts its result in batches. Each batch is an answer with some of
the rows. All but the last follow a `BatchHeader`, so a small result looks the same as from a node that
replicates statements, which ignores the header. Headers are maps, and readers skip the fields that they do not know.

If a transaction's `Begin` has `total_changes`, the leader puts `Counters` before the last batch of each result, and in the
`data` of each error of a statement.

A barrier is a trivial `SessionQuery` whose header asks for a `BarrierReply` in place of the rows.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import msgpack

from .._errors import Refused
from .._model.wrong_cluster import unreadable_result

#: The types that SQLite supports.
Value = None | int | float | str | bytes
Parameters = Sequence[Value] | Mapping[str, Value]
#: The kind, the name and the number of arguments of a function or a collation.
Definition = tuple[str, str, int]

VALUE_TYPES: Final = frozenset((type(None), int, float, str, bytes))
MIN_INTEGER: Final = -(1 << 63)
MAX_ROW_ID: Final = (1 << 63) - 1

#: The answer to a command without statements.
NO_RESULTS: Final = b"\x90"
_ENTRY_PREFIX: Final = b"\xc1E"
REQUEST_PREFIX: Final = b"\xc1T"
_FETCH_PREFIX: Final = b"\xc1F"
#: Followed by the length of a `BatchHeader` in two bytes, the header, and an answer.
_BATCH_PREFIX: Final = b"\xc1B"
#: Likewise for `Counters`.
_COUNTERS_PREFIX: Final = b"\xc1C"
_BARRIER_REPLY_PREFIX: Final = b"\xc1L"
#: The size of a batch of rows. A larger row is a batch of its own.
BATCH_BYTES: Final = 1 << 20
#: Followed by the id of a transaction or a `SessionQuery`.
CANCEL_PREFIX: Final = b"\xc1X"
ID_BYTES: Final = 16
#: Starts the reply to a `BEGIN` that has asked for a token. The token and the answer follow.
TOKEN_PREFIX: Final = b"\xc1K"
TOKEN_BYTES: Final = 8
#: On a slow link, a statement or a result of this size can hold up the heartbeats behind it.
LARGE_MESSAGE_BYTES: Final = 32 << 10

#: The library's own table, which holds the applied index in a database that replicates statements.
OWN_TABLE: Final = "_raftify"

COMMAND: Final = msgpack.Decoder(list[list[Any]])


class Call(msgspec.Struct, array_like=True):
    """A command as the leader ran it."""

    command: bytes
    #: The value of `'now'`, and the seed of `random()`.
    time: float
    seed: int
    #: Whether it ended with an error, after which its interactive transaction went on.
    fails: bool = False

    def statements(self) -> list[list[Any]]:
        """Decodes the command, which the leader has validated."""
        return COMMAND.decode(self.command)


class Entry(msgspec.Struct, array_like=True):
    """A transaction that has succeeded on the leader."""

    calls: list[Call]
    #: The checksum of its results.
    check: int
    #: The leader's limit on the size of a value, which some SQL functions can observe.
    max_value_bytes: int
    foreign_keys: bool = True
    #: Whether it must not share an SQLite transaction with other entries.
    is_alone: bool = False
    is_interactive: bool = False
    #: The value of `last_insert_rowid()` at its start.
    last_row_id: int = 0
    #: Whether the leader's own statements left `changes()` and `last_insert_rowid()` intact. Old entries lack
    #: this field.
    keeps_counters: bool = False


class Action(enum.IntEnum):
    #: Takes the write lock, and may carry the first command. The answer is `NO_RESULTS` if the leader has not run that
    #: command.
    BEGIN = 1
    RUN = 2
    COMMIT = 3
    ROLLBACK = 4
    #: Tells the leader that the client is alive.
    HEARTBEAT = 5
    #: Releases the lock, and runs a command as its own transaction before any other writer.
    WRITE = 6


class Begin(msgspec.Struct, array_like=True):
    """The options of an interactive transaction."""

    foreign_keys: bool = True
    last_row_id: Annotated[int, msgspec.Meta(ge=MIN_INTEGER, le=MAX_ROW_ID)] = 0
    #: The log index of the state that it has already read. It cannot begin if the data has changed since.
    read_index: int | None = None
    #: The host and the process id of the client.
    client: str = ""
    #: Where `total_changes()` starts. It also asks for `Counters`.
    total_changes: Annotated[int, msgspec.Meta(ge=MIN_INTEGER, le=MAX_ROW_ID)] | None = None


class Counters(NamedTuple):
    """The values of `changes()`, `total_changes()` and `last_insert_rowid()` after a command."""

    #: None until a statement of the transaction has set it.
    changes: int | None
    total_changes: int
    last_row_id: int


class BatchHeader(msgspec.Struct):
    """Says that a result continues after this batch. The client sends it back to get the next one."""

    #: Identifies one run of the statement, so that the batches of two runs are never mixed.
    cursor: bytes
    #: The position of the batch, from 0.
    number: int


class Termination(msgspec.Struct):
    """An operator's request to end a transaction. The reply is the description of its client, in UTF-8."""

    #: The name that the leader's status gives the transaction.
    name: str
    #: The host and the process id of the operator, for the leader's log.
    operator: str


class RequestHeader(msgspec.Struct, omit_defaults=True):
    """The options of a request, such as how to send its result."""

    #: A node sends no more than `BATCH_BYTES`, whatever this asks for.
    batch_bytes: Annotated[int, msgspec.Meta(ge=1)]
    #: In place of a statement, asks for the batch that follows this one.
    after: BatchHeader | None = None
    #: In a heartbeat, says that the application has read rows of a large result since the last one, so it is not idle.
    is_reading: bool = False
    #: In a heartbeat, says that other writers wait in the client itself, where the leader cannot see them.
    has_waiters: bool = False
    #: In `BEGIN`, says that it replays a transaction that a change of leader has interrupted.
    is_replay: bool = False
    #: In `ROLLBACK`, names another client's transaction to end.
    termination: Termination | None = None
    #: In a query, asks for a `BarrierReply`. A node that replicates statements ignores it.
    is_barrier: bool = False


class FileDescription(msgspec.Struct):
    """What an application needs to read a node's file as the node would."""

    #: The node's address in its cluster, and the kernel that it runs on.
    addr: str
    host: str
    path: bytes
    device: int
    inode: int
    #: Changes whenever the node opens the file. Its write-ahead log may have been replaced in between.
    opening: bytes
    #: What `on_connect` and extensions may have defined.
    definitions: list[Definition]
    max_write_memory: int
    max_write_bytes: int
    max_value_bytes: int
    max_result_bytes: int
    max_wal_bytes: int
    #: The disk space that temporary files leave free.
    reserve_bytes: int
    #: What `on_connect` has defined. None if the node does not tell it apart from `definitions`.
    defined: list[Definition] | None = None


class BarrierReply(msgspec.Struct):
    """The state of a node's file, once that includes all writes that were acknowledged before the barrier."""

    #: The index in the file's stamp. It does not follow the entries that change no page.
    applied: int
    schema_cookie: int
    #: A `FileDescription`. It stays encoded, because it rarely changes.
    description: bytes


class Request(msgspec.Struct, array_like=True):
    """One step of an interactive transaction. Only the leader sees it."""

    id: bytes
    number: int
    action: Action
    command: bytes
    begin: Begin | None = None
    #: What the reply to `BEGIN` contained, as proof that the client has received it. An empty token in `BEGIN` asks for
    #: one.
    token: bytes | None = None
    header: RequestHeader | None = None

    @property
    def is_autocommit(self) -> bool:
        """Whether it begins, runs and commits a transaction. A leader rejects that rather than wait for the lock or for
        slow SQL."""
        return self.action is Action.COMMIT and self.begin is not None


class SessionQuery(msgspec.Struct, array_like=True):
    """A query that can be cancelled. In a read transaction, its answer has a log index as a third item."""

    id: bytes
    sql: str
    #: They stay encoded, because decoding can multiply their size.
    parameters: msgspec.Raw
    seconds: float | None
    #: Whether it belongs to the read transaction with this id, and the log index of that transaction's first read.
    in_transaction: bool = False
    read_index: int | None = None
    #: In the first read, an index that the snapshot is known to include. A node's file can record a lower one.
    known_index: int = 0
    header: RequestHeader | None = None


class Fetch(msgspec.Struct, array_like=True):
    """Asks the node that ran the `SessionQuery` with this id for its next batch."""

    id: bytes
    seconds: float | None
    header: RequestHeader


_ENTRY: Final = msgpack.Decoder(Entry)
_REQUEST: Final = msgpack.Decoder(Request)
_FETCH: Final = msgpack.Decoder(Fetch)
_BATCH_HEADER: Final = msgpack.Decoder(BatchHeader)
_COUNTERS: Final = msgpack.Decoder(Counters)
_BARRIER_REPLY: Final = msgpack.Decoder(BarrierReply)


class Rows(list[tuple[Any, ...]]):
    """The rows that a statement returned: a list of tuples.

    `columns` has the names of the columns. `rowcount` is the number of rows that the statement inserted,
    updated or deleted. `lastrowid` is the rowid of the last row that it inserted, or None if it inserted none or ran
    through `executemany`.
    """

    __slots__ = ("columns", "lastrowid", "rowcount")

    def __init__(
        self,
        rows: Iterable[tuple[Any, ...]] = (),
        columns: Sequence[str] = (),
        rowcount: int = 0,
        lastrowid: int | None = None,
    ) -> None:
        if rows:
            super().__init__(rows)
        self.columns = tuple(columns)
        self.rowcount = rowcount
        self.lastrowid = lastrowid

    def dicts(self) -> list[dict[str, Any]]:
        """Returns the rows as dicts, keyed by column name. If several columns share a name, the first keeps it and
        the others are numbered, as in an SQLite subquery: `id`, `id:1`, `id:2`."""
        keys: list[str] = []
        for name in self.columns:
            key, number = name, 0
            while key in keys or (number and key in self.columns):
                number += 1
                key = f"{name}:{number}"
            keys.append(key)
        return [dict(zip(keys, row)) for row in self]

    def __reduce__(self) -> tuple[Any, ...]:
        return Rows, (list(self), self.columns, self.rowcount, self.lastrowid)


# ---- used by clients -------------------------------------------------------------------------------------------------


def write_request(
    id: bytes,
    number: int,
    action: Action,
    command: bytes = b"",
    begin: Begin | None = None,
    token: bytes | None = None,
    header: RequestHeader | None = None,
) -> bytes:
    return REQUEST_PREFIX + msgpack.encode(Request(id, number, action, command, begin, token, header))


def split_token(reply: bytes) -> tuple[bytes | None, bytes]:
    """Returns the token in the reply to `BEGIN`, if there is one, and the answer."""
    if not reply.startswith(TOKEN_PREFIX):
        return None, reply
    end = len(TOKEN_PREFIX) + TOKEN_BYTES
    return reply[len(TOKEN_PREFIX) : end], reply[end:]


def read_barrier_reply(reply: bytes) -> BarrierReply | None:
    """Returns None if the node has run the barrier as an ordinary query."""
    return _BARRIER_REPLY.decode(memoryview(reply)[2:]) if reply.startswith(_BARRIER_REPLY_PREFIX) else None


def write_fetch(fetch: Fetch) -> bytes:
    return _FETCH_PREFIX + msgpack.encode(fetch)


def _split_header[T](reply: bytes, prefix: bytes, decoder: msgpack.Decoder[T]) -> tuple[T, bytes]:
    start = len(prefix) + 2
    end = start + int.from_bytes(reply[start - 2 : start], "big")
    return decoder.decode(reply[start:end]), reply[end:]


def split_batch(reply: bytes) -> tuple[BatchHeader | None, bytes]:
    """Returns the header of a batch, or None for the last one, and its answer."""
    if not reply.startswith(_BATCH_PREFIX):
        return None, reply
    return _split_header(reply, _BATCH_PREFIX, _BATCH_HEADER)


def split_counters(reply: bytes) -> tuple[Counters | None, bytes]:
    """Returns the counters in a reply, if it has any, and the rest of it."""
    if not reply.startswith(_COUNTERS_PREFIX):
        return None, reply
    return _split_header(reply, _COUNTERS_PREFIX, _COUNTERS)


def counters_in(error: BaseException) -> Counters | None:
    """Returns the counters after a failed statement, if its leader has sent them."""
    data = error.data if isinstance(error, Refused) else None
    return Counters(*data["counters"]) if isinstance(data, dict) and "counters" in data else None


def read_answers(answer: bytes, start: int = 0) -> list[Rows]:
    """Decodes the result of each statement, from the one at position `start` on."""
    try:
        answers = msgpack.decode(answer)[start:]
        if answers and len(answers[0]) == 3:
            return [Rows(rows and map(tuple, rows), columns, count) for columns, rows, count in answers]
        return [Rows(rows and map(tuple, rows), columns, count, row_id) for columns, rows, count, row_id in answers]
    except (msgspec.MsgspecError, TypeError, ValueError) as error:
        raise unreadable_result(error) from None


def read_rows(answer: bytes) -> Rows:
    columns, rows = msgpack.decode(answer)
    return Rows(map(tuple, rows), columns)


def read_indexed_rows(answer: bytes) -> tuple[Rows, int]:
    columns, rows, index = msgpack.decode(answer)
    return Rows(map(tuple, rows), columns), index


# ---- used by nodes ---------------------------------------------------------------------------------------------------


def read_request(command: bytes) -> Request | None:
    """Decodes a request of an interactive transaction. Returns None for any other bytes."""
    try:
        return _REQUEST.decode(memoryview(command)[2:]) if command.startswith(REQUEST_PREFIX) else None
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None


def _with_header(prefix: bytes, header: object, answer: bytes) -> bytes:
    encoded = msgpack.encode(header)
    return b"".join((prefix, len(encoded).to_bytes(2, "big"), encoded, answer))


def write_batch(header: BatchHeader, answer: bytes) -> bytes:
    return _with_header(_BATCH_PREFIX, header, answer)


def with_counters(counters: Counters, answer: bytes) -> bytes:
    return _with_header(_COUNTERS_PREFIX, counters, answer)


def write_barrier_reply(reply: BarrierReply) -> bytes:
    return _BARRIER_REPLY_PREFIX + msgpack.encode(reply)


def read_fetch(data: bytes) -> Fetch | None:
    """Decodes a request for the next batch of a query. Returns None for any other bytes."""
    try:
        return _FETCH.decode(memoryview(data)[2:]) if data.startswith(_FETCH_PREFIX) else None
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None


def write_entry(entry: Entry) -> bytes:
    return _ENTRY_PREFIX + msgpack.encode(entry)


def read_entry(data: bytes) -> Entry | None:
    """Decodes an entry. Returns None for any other bytes."""
    try:
        return _ENTRY.decode(memoryview(data)[2:]) if data.startswith(_ENTRY_PREFIX) else None
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None
