"""Renders log entries in a human-readable form. It does not need the class that defines the command."""

from typing import Any

import msgspec
from msgspec import msgpack

from .._classes.definition.zoned_calls import plain_arguments
from .._classes.snapshot.framing import ROW, head_of
from .._formats import INTERNAL_PREFIX
from .._model.call_format import read_call, split_headroom


def shown(entry: bytes) -> dict[str, Any] | None:
    """Returns a readable form of an entry, or None if the entry does not belong to a `Replicated` class."""
    try:
        if entry.startswith(ROW):
            head = head_of(entry)
            return {"state": head["class"], "version": head["version"]}
        call = read_call(split_headroom(entry)[1].removeprefix(INTERNAL_PREFIX))
        arguments = msgpack.decode(plain_arguments(bytes(call.arguments)))
        path = {"at": msgpack.decode(call.path)} if bytes(call.path) else {}
    except ValueError, LookupError, TypeError, RecursionError, msgspec.MsgspecError:
        return None
    if not isinstance(arguments, dict):
        return None
    return {"call": f"{call.cls}.{call.name}", **path, "arguments": arguments}
