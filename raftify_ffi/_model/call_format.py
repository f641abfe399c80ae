"""The bytes of a command or a query, as docs/internals/objects-format.md describes them."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import msgpack


class EncodedCall(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A command of the log, or a query that is sent to a node. The arguments are not decoded yet."""

    cls: str
    version: int
    name: str
    arguments: msgspec.Raw
    #: The names and keys that lead to a part. Empty if the call is for the whole state.
    path: msgspec.Raw = msgspec.Raw(b"")


read_call: Final = msgpack.Decoder(EncodedCall).decode


def name_of_call(data: bytes, otherwise: str = "of bytes that are no call") -> str:
    """Returns the class and the method that are called, for messages."""
    try:
        call = read_call(data)
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return otherwise
    return f"{call.cls}.{call.name}"
