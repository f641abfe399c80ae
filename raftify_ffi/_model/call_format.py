"""The encoding of a command or query, as described in docs/reference/call-format.md."""

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec import msgpack


class EncodedCall(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A command in the log, or a query sent to a node. The arguments are still encoded."""

    cls: str
    version: int
    name: str
    arguments: msgspec.Raw
    #: The names and keys that lead to a part. Empty if the call is for the whole state.
    path: msgspec.Raw = msgspec.Raw(b"")


read_call: Final = msgpack.Decoder(EncodedCall).decode

#: In the arguments of a datastore's call, the key of the caller's note about its release. No parameter has this name.
NOTE_KEY: Final = "$caller"
#: The first entry in the arguments of a call that has time zones, or asks for them in its result.
ZONES_ENTRY: Final = msgpack.encode("$zones") + msgpack.encode(True)

#: Precedes a command that may use the headroom above a quota, followed by one byte: the percentage that it may use.
_HEADROOM_PREFIX: Final = b"\xc1headroom"
#: A call of the library's query `expecting`, up to its arguments.
_EXPECTING_PREFIX: Final = b"\x94" + b"".join(map(msgpack.encode, ("raftify", 1, "expecting")))
_read_expecting: Final = msgpack.Decoder(tuple[list[str], msgspec.Raw]).decode


def map_header(size: int) -> bytes:
    return bytes([0x80 + size]) if size < 16 else b"\xde" + size.to_bytes(2, "big")


def headroom_prefix(percent: int) -> bytes:
    return _HEADROOM_PREFIX + bytes((percent,))


def split_headroom(entry: bytes) -> tuple[int, bytes]:
    """Returns the percentage of the headroom that a command may use, and its call."""
    length = len(_HEADROOM_PREFIX)
    if len(entry) > length and entry.startswith(_HEADROOM_PREFIX):
        return min(entry[length], 100), entry[length + 1 :]
    return 0, entry


def expecting(fields: Iterable[str], query: bytes) -> bytes:
    """Wraps the query of a part, so that the node refuses it if a migration has removed one of these result fields."""
    return _EXPECTING_PREFIX + msgpack.encode((sorted(fields), msgspec.Raw(query)))


def split_expected(data: bytes) -> tuple[list[str], bytes]:
    """Returns the result fields that a query expects, and its call."""
    if not data.startswith(_EXPECTING_PREFIX):
        return [], data
    fields, query = _read_expecting(data[len(_EXPECTING_PREFIX) :])
    return fields, bytes(query)


def name_of_call(data: bytes, otherwise: str = "(raw bytes)") -> str:
    """Returns the names of the class and method being called, for messages."""
    try:
        _, data = split_expected(data)
        call = read_call(split_headroom(data)[1])
    except ValueError, RecursionError, msgspec.MsgspecError:
        return otherwise
    return f"{call.cls}.{call.name}"


def is_call(entry: bytes) -> bool:
    """Returns whether a command is an encoded method call."""
    try:
        read_call(split_headroom(entry)[1])
    except ValueError, RecursionError, msgspec.MsgspecError:
        return False
    return True
