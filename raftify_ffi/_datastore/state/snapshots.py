"""Writes and reads the state of a datastore (docs/internals/objects-format.md, "Datastores").

It has the framing and the head of other classes' states, but its rows need no class to be read.
"""

import copy
from collections.abc import AsyncIterable, AsyncIterator, Iterator
from itertools import chain, islice
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._classes.snapshot.framing import DATASTORE_KEY, MAGIC, ROW, ROW_HEADER_BYTES, Pacer, first_row_length, row
from ..._classes.timed import Alarms
from ..._context.moment import Moment
from ..._tables.byte_table import ByteTable
from ..._tables.field import PIECE_ENTRIES, pieces
from ..._util.allocator import check_headroom
from ..._util.collector import without_collections
from ..kit.interface import KitReading
from ..kit.slot import KitSlot
from .contents import Contents
from .log_entries import AlarmFailure, Turn
from .schema import Schema, decode_schema


class _Row(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    pass


class SchemaRow(_Row, tag="schema"):
    data: bytes


class FieldRow(_Row, tag="field"):
    name: str
    data: bytes


class TableRows(_Row, tag="rows"):
    table: str
    rows: dict[bytes, bytes]


class _Clock(_Row, tag="clock"):
    passed: float
    term: int
    told: float
    shortest: float


class _FreshAlarms(_Row, tag="fresh"):
    alarms: dict[str, tuple[int, float]]


class _AlarmTimes(_Row, tag="times"):
    alarms: dict[str, float]


class _RunningAttempts(_Row, tag="running"):
    alarms: dict[str, Turn]


class _AlarmFailures(_Row, tag="failures"):
    alarms: dict[str, AlarmFailure]


class KitChunk(_Row, tag="kit"):
    """The next bytes of the kit's own state."""

    data: bytes


AlarmRow = _Clock | _FreshAlarms | _AlarmTimes

END_ROW: Final = row(msgpack.encode(None))
decode_row: Final = msgpack.Decoder(
    KitChunk | SchemaRow | FieldRow | TableRows | AlarmRow | _RunningAttempts | _AlarmFailures | None
).decode


# ---- writing ---------------------------------------------------------------------------------------------------------


def capture(contents: Contents, format: int, facts: dict[str, Any]) -> Iterator[bytes]:
    """Copies the state immediately, and encodes it as the iterator is consumed. `facts` are the keys of the head.

    The rows of the kit and `END_ROW` must follow.
    """
    alarms, attempts = contents.alarms, contents.attempts
    first_rows = [
        [MAGIC, format, {**facts, "fields": {}, "commands": {}, DATASTORE_KEY: True}],
        SchemaRow(contents.encoded_schema),
        *(FieldRow(name, data) for name, data in sorted(contents.fields.items())),
        _Clock(alarms.passed, alarms.term, alarms.told, alarms.shortest),
    ]
    tables = {name: copy.copy(table) for name, table in contents.tables.items()}
    alarm_rows = chain(
        map(_FreshAlarms, _in_pieces(alarms.fresh.copy())),
        map(_AlarmTimes, _in_pieces(alarms.times.copy())),
        map(_RunningAttempts, _in_pieces(attempts.running.copy())),
        map(_AlarmFailures, _in_pieces(attempts.failures.copy())),
    )
    values = _values(chain(first_rows, alarm_rows), tables)
    return (row(msgpack.encode(value)) for value in values)


def _values(first_rows: Iterator[Any], tables: dict[str, ByteTable]) -> Iterator[Any]:
    yield from first_rows
    for name in sorted(tables):
        steps = ((key, data, len(key) + len(data)) for key, data in tables.pop(name).scan())
        yield from (TableRows(name, piece) for piece in pieces(steps) if piece)


def _in_pieces(alarms: dict[str, Any]) -> Iterator[dict[str, Any]]:
    items = iter(alarms.items())
    while piece := dict(islice(items, PIECE_ENTRIES)):
        yield piece


async def with_kit(rows: Iterator[bytes], kit: AsyncIterator[bytes] | None) -> AsyncIterator[bytes]:
    """Yields a whole state in short steps."""
    pacer = Pacer()
    for chunk in rows:
        yield chunk
        await pacer.rest()

    if kit is not None:
        async for chunk in kit:
            yield row(msgpack.encode(KitChunk(chunk)))
    yield END_ROW


# ---- reading ---------------------------------------------------------------------------------------------------------


def first_schema(start: bytes, rest: Iterator[bytes]) -> Schema:
    """Reads only as many chunks as the schema of a state needs. `start` must have the whole head."""
    data = start[first_row_length(start) :]
    while (length := first_row_length(data)) is None:
        if (chunk := next(rest, None)) is None:
            raise ValueError("the state of the datastore is incomplete")
        data += chunk

    value = decode_row(data[ROW_HEADER_BYTES:length])
    if not isinstance(value, SchemaRow):
        raise ValueError("the state of the datastore does not start with its schema")
    return decode_schema(value.data)


def load_alarms(alarms: Alarms, value: AlarmRow) -> None:
    if isinstance(value, _Clock):
        vars(alarms).update(msgspec.structs.asdict(value))
    elif isinstance(value, _FreshAlarms):
        alarms.fresh.update(value.alarms)
    else:
        alarms.times.update(value.alarms)


class ContentsReader:
    """Parses a state from chunks of any size. It skips the head, which the caller has checked."""

    def __init__(self, moment: Moment, kit: KitSlot) -> None:
        self._moment = moment
        self._kit = kit
        #: None unless the state has the kit's.
        self.kit_reading: KitReading | None = None
        self._buffer = bytearray()
        self._contents: Contents | None = None
        self._has_head = False
        self._has_ended = False

    def read(self, data: bytes) -> Contents:
        """Reads a whole state in a single step."""
        for _ in self._take(data):
            pass
        return self._result()

    async def read_chunks(self, chunks: AsyncIterable[bytes]) -> Contents:
        """Reads a whole state in short steps. Raises `MemoryError` shortly before the process runs out."""
        pacer = Pacer()
        async for chunk in chunks:
            for _ in self._take(chunk):
                check_headroom()
                await pacer.rest()
        return self._result()

    def _take(self, chunk: bytes) -> Iterator[None]:
        self._buffer += chunk
        while (length := first_row_length(self._buffer)) is not None:
            if self._has_ended or not self._buffer.startswith(ROW):
                raise ValueError("the state of the datastore has unexpected data")
            data = self._buffer[ROW_HEADER_BYTES:length]
            del self._buffer[:length]

            if self._has_head:
                yield from self._add(decode_row(data))
            self._has_head = True
            yield

    def _add(self, value: Any) -> Iterator[None]:
        contents = self._contents
        if isinstance(value, SchemaRow) and contents is None:
            self._contents = Contents(value.data, self._moment)
        elif contents is None:
            raise ValueError("the state of the datastore does not start with its schema")
        elif isinstance(value, TableRows) and value.table in contents.tables:
            contents.tables[value.table].extend(value.rows.items())
        elif isinstance(value, FieldRow):
            contents.set_field(value.name, value.data)
        elif isinstance(value, AlarmRow):
            load_alarms(contents.alarms, value)
        elif isinstance(value, _RunningAttempts):
            for name, turn in value.alarms.items():
                contents.attempts.start(name, turn)
        elif isinstance(value, _AlarmFailures):
            for name, failure in value.alarms.items():
                contents.attempts.add_failure(name, failure)
        elif isinstance(value, KitChunk):
            self.kit_reading = self.kit_reading or self._kit.load().new_reading()
            yield from without_collections(self.kit_reading.take(value.data))
        elif value is None:
            self._has_ended = True
            yield from contents.alarms._finish_loading()
        else:
            raise ValueError("the state of the datastore has a row that its schema does not list")

    def _result(self) -> Contents:
        contents = self._contents
        if contents is None or self._buffer or not self._has_ended:
            raise ValueError("the state of the datastore is incomplete")
        if contents.fields.keys() != {one.name for one in contents.schema.fields if not one.is_table}:
            raise ValueError("the fields of the datastore's state do not match its schema")
        return contents
