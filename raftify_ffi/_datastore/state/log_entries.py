"""The format of a datastore's log entries (docs/internals/objects-format.md, "Datastores")."""

from typing import Final

import msgspec
from msgspec import msgpack
from msgspec.structs import astuple

from ..._formats import INTERNAL_PREFIX

#: Nodes reject the first part from clients, and no call starts with the last byte.
ENTRY_PREFIX: Final = INTERNAL_PREFIX + b"\xc1"


class _Array(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A node must stop at an item that it does not know, instead of skipping a change."""


class TableChange(_Array):
    table: str
    #: Whether all rows are removed first.
    is_cleared: bool
    #: The encoded rows by their encoded keys. None deletes a row.
    rows: dict[bytes, bytes | None]


class SetAlarm(_Array, tag="set"):
    name: str
    seconds: float


class SetEarlyAlarm(_Array, tag="set_early"):
    name: str
    seconds: float


class CancelAlarm(_Array, tag="cancel"):
    name: str


class PassTime(_Array, tag="pass_time"):
    """The arguments of `Alarms.pass_time`."""

    term: int
    at: float
    seen: int


class Turn(msgspec.Struct, array_like=True, forbid_unknown_fields=True, frozen=True):
    """Identifies some attempts to run handlers, which a leader has started together."""

    node: int
    number: int


class AlarmFailure(_Array):
    #: How many attempts in a row have failed, and why the last one has.
    count: int
    text: str
    #: Whether that attempt was cut short, instead of being rejected.
    is_interruption: bool


class StartAttempts(_Array, tag="start"):
    turn: Turn
    names: list[str]


class EndAttempt(_Array, tag="end"):
    name: str


class RetryAlarm(_Array, tag="retry"):
    """Ends the attempt, and sets the alarm again."""

    name: str
    seconds: float
    failure: AlarmFailure


#: What a command can do.
AlarmChange = SetAlarm | SetEarlyAlarm | CancelAlarm
#: What an entry can have. The last three need `ALARM_ATTEMPT_FORMAT`.
AlarmStep = AlarmChange | PassTime | StartAttempts | EndAttempt | RetryAlarm


class Entry(_Array):
    """What one command has done on the leader."""

    #: Its name in the log. Applying does not use it.
    command: str
    result: bytes
    tables: list[TableChange]
    #: The new values of the fields that are not tables.
    fields: dict[str, bytes]
    alarms: list[AlarmStep]
    #: The whole encoded schema, if this entry extends it.
    schema: bytes | None = None
    #: The version of the leader's state. The log does not say otherwise whether a migration has succeeded.
    version: int = 0
    #: The kit's calls that put the command's jobs. An entry without any lacks this item.
    jobs: tuple[bytes, ...] = ()


#: It has room for a typical entry.
_BLANK_ENTRY: Final = ENTRY_PREFIX + bytes(400)
_encode_into: Final = msgpack.Encoder().encode_into
_decode: Final = msgpack.Decoder(Entry).decode


def encode_entry(entry: Entry) -> bytes:
    """Raises `MemoryError` where msgspec's `encode` would crash (`large_values.py`)."""
    buffer = bytearray(_BLANK_ENTRY)
    _encode_into(entry if entry.jobs else astuple(entry)[:-1], buffer, len(ENTRY_PREFIX))
    return buffer.take_bytes()


def decode_entry(data: bytes) -> Entry:
    """The data must start with `ENTRY_PREFIX`."""
    return _decode(memoryview(data)[len(ENTRY_PREFIX) :])
