"""What the serialized states of all classes share: a sequence of rows, each a MessagePack `bin 32` value, of which the
first is the head (docs/internals/objects-format.md, "States").
"""

import asyncio
import time
from collections.abc import AsyncIterable, AsyncIterator
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._errors import FormatTooNew, WrongDirectory
from ..._formats import NEWEST_FORMAT

#: The first byte of every row.
ROW: Final = b"\xc6"
ROW_HEADER_BYTES: Final = 5

MAGIC: Final = "raftify"
#: The key that marks the head of a datastore's state.
DATASTORE_KEY: Final = "datastore"
#: The keys that the head of a state always has.
_REQUIRED_HEAD_KEYS: Final = frozenset(("class", "version", "fields", "commands", "index", "time"))

#: How many seconds snapshot work may run before it yields to the event loop.
_YIELD_INTERVAL_S: Final = 0.004


def row(value: bytes) -> bytes:
    return ROW + len(value).to_bytes(4, "big") + value


def head_of(state: bytes) -> dict[str, Any]:
    """Parses the head of a serialized state, and adds its library format under `format`. Raises `ValueError` if the
    bytes are not a state, and `FormatTooNew` for a state from a later release.
    """
    read = msgpack.decode(state[5 : 5 + int.from_bytes(state[1:5], "big")])
    if not (isinstance(read, list) and len(read) >= 2 and read[0] == MAGIC and isinstance(read[1], int)):
        raise ValueError("the data does not start with a state header")
    if read[1] > NEWEST_FORMAT:
        raise FormatTooNew(
            f"the state was written by a newer release of raftify_ffi (format {read[1]}; this release supports up to "
            f"{NEWEST_FORMAT}); upgrade raftify_ffi"
        )
    if len(read) != 3 or not isinstance(read[2], dict) or not read[2].keys() >= _REQUIRED_HEAD_KEYS:
        raise ValueError("the state header is incomplete")
    return {**read[2], "format": max(read[1], 1)}


def first_row_length(data: bytes | bytearray) -> int | None:
    """Returns None unless the data has a whole row."""
    length = ROW_HEADER_BYTES + int.from_bytes(data[1:ROW_HEADER_BYTES], "big")
    return length if length <= len(data) else None


def head_if_any(data: bytes) -> dict[str, Any] | None:
    """Returns None unless the data starts with the head of a class's state. Raises `FormatTooNew`."""
    try:
        return head_of(data) if data.startswith(ROW) else None
    except ValueError, msgspec.MsgspecError:
        return None


def is_head_incomplete(start: bytes) -> bool:
    """Whether more data could make this the start of a state."""
    return first_row_length(start) is None and start[:1] in (b"", ROW)


async def peek_start(chunks: AsyncIterable[bytes]) -> tuple[bytes, AsyncIterator[bytes]]:
    """Returns enough of the data for `head_if_any`, and all of the chunks."""
    rest, start = aiter(chunks), b""
    while is_head_incomplete(start):
        if (chunk := await anext(rest, None)) is None:
            break
        start += chunk

    async def all_chunks() -> AsyncIterator[bytes]:
        yield start
        while (chunk := await anext(rest, None)) is not None:
            yield chunk

    return start, all_chunks()


def foreign_state_error(cls: type[Any]) -> WrongDirectory:
    return WrongDirectory(
        "the stored state was not written by a Replicated class, but this node's store is "
        f"{cls.__name__}; use another log_dir, or run the store that wrote the state"
    )


class Pacer:
    """Lets other tasks run during long work on the event loop."""

    def __init__(self) -> None:
        self._rested_at = time.monotonic()

    async def rest(self) -> None:
        if time.monotonic() - self._rested_at > _YIELD_INTERVAL_S:
            await asyncio.sleep(0)
            self._rested_at = time.monotonic()
