"""`StoredState`: reads the fields and rows of a serialized state (docs/internals/objects-format.md, "States").

It keeps only the positions of the state's pieces in memory, and reads one piece at a time.
"""

import os
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import cached_property
from typing import IO, Any, Final, NamedTuple

import msgspec
from msgspec import msgpack

from .._classes.snapshot.framing import DATASTORE_KEY, ROW, ROW_HEADER_BYTES, head_if_any
from .._context.moment import Moment
from .._datastore.kit.routing import is_kit_command
from .._datastore.state.contents import Contents
from .._datastore.state.log_entries import ENTRY_PREFIX, Entry, decode_entry
from .._datastore.state.schema import Schema, decode_schema, encode_schema
from .._datastore.state.snapshots import AlarmRow, FieldRow, KitChunk, SchemaRow, TableRows, decode_row, load_alarms
from .._errors import CorruptData, WrongDirectory
from .._model.store import Applied
from .._values.json.untyped import decode_untyped
from .._values.types.additions import Default, fill
from .log_changes import LogChanges
from .stored_field import Row, StoredField

_read_piece: Final = msgpack.Decoder(tuple[str, msgspec.Raw] | None).decode

#: The library's own parts. Each has one of its fields here, because a class of the application may have the same name.
_LIBRARY_PARTS: Final = {
    "Alarms": "passed",
    "Channels": "buffer_bytes",
    "Counters": "numbers",
    "Dicts": "gone",
    "Leases": "claims",
    "Limits": "most",
    "PrefixQuotas": "changed_at",
    "Queues": "last_place",
    "Sets": "members",
}


class TableSize(NamedTuple):
    rows: int
    #: That of the encoded keys and rows.
    size: int


def open_state(file: IO[bytes], source: str) -> StoredState:
    """`source` names the file in errors. Raises `WrongDirectory` unless the file has the state of a class."""
    end = file.seek(0, os.SEEK_END)
    file.seek(0)
    start = file.read(ROW_HEADER_BYTES)
    if start.startswith(ROW):
        start += file.read(min(int.from_bytes(start[1:], "big"), end))

    if not start:
        raise WrongDirectory(f"{source} has no state yet; use a later backup")
    if (head := head_if_any(start)) is None:
        raise WrongDirectory(
            f"{source} does not hold the state of a replicated class, so it has no tables; for SQL, use "
            "`raftify_cli sql` or `raftify_cli snapshot export`"
        )
    reader = _DatastoreState if head.get(DATASTORE_KEY) else _ObjectState
    return reader(file, source, head, len(start))


class StoredState(ABC):
    """The state of any class. Its `fields` leave out the kit and the alarms."""

    def __init__(self, file: IO[bytes], source: str, head: dict[str, Any], offset: int) -> None:
        """The pieces begin at `offset`."""
        self._file, self._source = file, source
        self._end = file.seek(0, os.SEEK_END)
        #: The offsets of each field's pieces.
        self._pieces: dict[str, list[int]] = defaultdict(list)

        self._head = head
        self.class_name: str = head["class"]
        self.version: int = head["version"]
        #: The names of the library's parts in a class that is not a datastore.
        self.library_parts = _library_parts(head["fields"])
        #: Whether a datastore's cluster has used the kit, which includes its jobs.
        self.has_kit = False
        self.fields = _own_fields(head["fields"], self.library_parts)
        self._row_defaults = msgspec.convert(head.get("row_defaults", {}), dict[str, list[Default]])
        while self._note_piece(data := self._read(offset), offset):
            offset += ROW_HEADER_BYTES + len(data)
        self.fields = {name: field for name, field in self.fields.items() if self._is_readable(field)}

    @property
    @abstractmethod
    def kind(self) -> str:
        """The kind of class, as admins see it."""

    @abstractmethod
    def is_command(self, entry: bytes) -> bool:
        """Whether a node with this state would apply a log entry."""

    @abstractmethod
    def apply_log(self, commands: Iterable[tuple[bytes, Applied]], stack: ExitStack) -> int | None:
        """Includes these entries until `stack` closes, and returns their number. None if that needs the class."""

    # ---- opening -----------------------------------------------------------------------------------------------------

    @abstractmethod
    def _note_piece(self, data: bytes, offset: int) -> bool:
        """Returns False for the end of the state."""

    def _read(self, offset: int) -> bytes:
        self._file.seek(offset)
        header = self._file.read(ROW_HEADER_BYTES)
        length = int.from_bytes(header[1:], "big")
        if not header.startswith(ROW) or offset + ROW_HEADER_BYTES + length > self._end:
            raise CorruptData(f"{self._source}: the state of {self.class_name} is incomplete; use another copy")
        return self._file.read(length)

    def _is_readable(self, field: StoredField) -> bool:
        if not field.is_table:
            return field.name in self._pieces  # otherwise it is a part without fields

        # A class can inherit a table from the kit. Its rows start with a position, so they are not MessagePack.
        first = next(self.rows(field), None)
        return first is None or len(first.data) == 1 or first.data[0] >= 0x80

    # ---- reading -----------------------------------------------------------------------------------------------------

    @abstractmethod
    def value(self, field: StoredField) -> Any:
        """Returns the value of a field that is not a table, as JSON."""

    @abstractmethod
    def _size_of_value(self, field: StoredField) -> int: ...

    def alarms(self) -> Iterator[tuple[str, float]]:
        """Yields the pending alarms of a datastore, each with the seconds that remain."""
        return iter(())

    def _decoded_piece(self, offset: int) -> Any:
        """In every kind of state, a piece's last item has the contents."""
        return decode_untyped(self._read(offset))[-1]

    def rows(
        self, field: StoredField, low: bytes = b"", high: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[Row]:
        """Yields the rows from the key `low` to before `high`. Within a dict of parts, it does so for each part in turn."""
        in_order: Any = reversed if reverse else iter
        defaults = self._row_defaults.get(field.name, [])

        for offset in in_order(self._pieces[field.name]):
            tables: list[tuple[tuple[Any, ...], Any]] = [((), self._decoded_piece(offset))]
            for form in field.part_keys:
                tables = [((*at, form.show(key)), inner) for at, parts in tables for key, inner in parts.items()]

            for at, table in in_order(tables):
                for key, data in in_order(table.items()):
                    if low <= key and (high is None or key < high):
                        yield Row(key, fill(data, defaults), at)

    def size_of(self, field: StoredField) -> TableSize:
        """Reads the whole field. One that is not a table has no rows."""
        if field.is_table:
            rows = size = 0
            for row in self.rows(field):
                rows += 1
                size += len(row.key) + len(row.data)
            return TableSize(rows, size)

        return TableSize(0, self._size_of_value(field))


class _ObjectState(StoredState):
    """The state of a deterministic or an atomic class."""

    @property
    def kind(self) -> str:
        return "atomic" if self._head.get("atomic") else "deterministic"

    def is_command(self, entry: bytes) -> bool:
        return not entry.startswith(ROW)  # a node rejects a second initial state

    def apply_log(self, commands: Iterable[tuple[bytes, Applied]], stack: ExitStack) -> None:
        return None

    def _note_piece(self, data: bytes, offset: int) -> bool:
        piece = _read_piece(data)
        if piece is not None:
            self._pieces[piece[0]].append(offset)
        return piece is not None

    def value(self, field: StoredField) -> Any:
        first, *others = self._pieces[field.name]
        value = self._decoded_piece(first)
        for offset in others:
            _join(value, self._decoded_piece(offset))
        return field.value.show(value)

    def _size_of_value(self, field: StoredField) -> int:
        pieces = (_read_piece(self._read(offset)) for offset in self._pieces[field.name])
        return sum(len(piece[1]) for piece in pieces if piece is not None)


class _DatastoreState(StoredState):
    _changes: LogChanges | None = None
    #: The encoded defaults of the fields that a log may have added.
    _defaults: Mapping[str, bytes] = {}

    def __init__(self, file: IO[bytes], source: str, head: dict[str, Any], offset: int) -> None:
        self._alarm_pieces: list[int] = []
        super().__init__(file, source, head, offset)

    @property
    def kind(self) -> str:
        return "datastore"

    def is_command(self, entry: bytes) -> bool:
        return entry.startswith(ENTRY_PREFIX) or is_kit_command(entry)  # a node rejects a call that no leader has run

    def apply_log(self, commands: Iterable[tuple[bytes, Applied]], stack: ExitStack) -> int:
        changes = stack.enter_context(closing(LogChanges()))
        count = 0
        for data, applied in commands:
            count += 1
            if not data.startswith(ENTRY_PREFIX):
                self.has_kit = True
                continue

            entry = decode_entry(data)
            changes.apply(entry)
            self.has_kit |= bool(entry.jobs)
            if entry.alarms:
                self._apply_alarm_steps(entry, applied)

        self._changes = changes
        if changes.schema is not None:
            self._use_schema(changes.schema)
        return count

    def _note_piece(self, data: bytes, offset: int) -> bool:
        piece = decode_row(data)
        if isinstance(piece, SchemaRow):
            self._use_schema(piece.data)
        elif isinstance(piece, TableRows):
            self._pieces[piece.table].append(offset)
        elif isinstance(piece, FieldRow):
            self._pieces[piece.name].append(offset)
        elif isinstance(piece, AlarmRow):
            self._alarm_pieces.append(offset)
        elif isinstance(piece, KitChunk):
            self.has_kit = True
        return piece is not None

    def _use_schema(self, encoded: bytes) -> None:
        fields = decode_schema(encoded).fields
        self.fields = {one.name: StoredField(one.name, one.type) for one in fields}
        self._defaults = {one.name: one.default for one in fields if one.default is not None}

    def value(self, field: StoredField) -> Any:
        return field.value.to_json(self._encoded_value(field.name))

    def _size_of_value(self, field: StoredField) -> int:
        return len(self._encoded_value(field.name))

    def _encoded_value(self, name: str) -> bytes:
        if self._changes is not None and name in self._changes.fields:
            return self._changes.fields[name]
        for offset in self._pieces[name]:
            return bytes(decode_row(self._read(offset)).data)
        return self._defaults[name]

    def rows(
        self, field: StoredField, low: bytes = b"", high: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[Row]:
        rows = super().rows(field, low, high, reverse=reverse)
        if self._changes is None or field.name not in self._changes.changed_tables:
            return rows
        pairs = (row[:2] for row in rows)
        return (Row(*pair) for pair in self._changes.applied_to(pairs, field.name, low, high, reverse))

    # ---- alarms ------------------------------------------------------------------------------------------------------

    @cached_property
    def _with_alarms(self) -> Contents:
        """Contents that have only the alarms."""
        contents = Contents(encode_schema(Schema([])), Moment())
        for offset in self._alarm_pieces:
            load_alarms(contents.alarms, decode_row(self._read(offset)))
        for _ in contents.alarms._finish_loading():
            pass
        return contents

    def _apply_alarm_steps(self, entry: Entry, applied: Applied) -> None:
        moment = self._with_alarms.alarms.raft
        moment.index, moment._term = applied.index, applied.term
        self._with_alarms.apply(Entry(entry.command, b"", [], {}, entry.alarms))

    def alarms(self) -> Iterator[tuple[str, float]]:
        alarms = self._with_alarms.alarms
        yield from ((name, max(time - alarms.passed, 0.0)) for name, time in alarms.times.items())
        yield from ((name, max(0.0, seconds)) for name, (_, seconds) in alarms.fresh.items())


def _parts(texts: dict[str, str]) -> set[str]:
    """Takes the types in a head, which also lists each part with the name of its class."""
    return {name.rpartition(".")[0] for name in texts} & texts.keys()


def _library_parts(texts: dict[str, str]) -> list[str]:
    return sorted(name for name in _parts(texts) if _is_library_part(name, texts))


def _own_fields(texts: dict[str, str], library_parts: list[str]) -> dict[str, StoredField]:
    parts, prefixes = _parts(texts), tuple(f"{name}." for name in library_parts)
    return {
        name: StoredField(name, texts[name]) for name in texts if name not in parts and not name.startswith(prefixes)
    }


def _is_library_part(name: str, texts: dict[str, str]) -> bool:
    class_name = texts[name].rstrip("]").rpartition(" ")[2]  # also in `dict[str, Dicts]`
    return class_name in _LIBRARY_PARTS and f"{name}.{_LIBRARY_PARTS[class_name]}" in texts


def _join(container: Any, more: Any) -> None:
    """Adds the next piece of a value. A key that an earlier piece has continues its container."""
    if isinstance(container, list):
        container.extend(more)
        return
    for key, value in more.items():
        if key in container:
            _join(container[key], value)
        else:
            container[key] = value
