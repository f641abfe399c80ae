"""Streams snapshots between a store and the library's files.

Disk I/O runs on worker threads. The store's iterators run on the home loop, like the rest of the store.
"""

import asyncio
import time
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from typing import Any, Final

from .._errors import Closed
from .._ffi.node import NativeNode, ReadBuffer
from .._model.store import contiguous_bytes
from .._util.allocator import check_headroom
from .._util.threads import in_thread

CHUNK_BYTES: Final = 1 << 20
#: How long a store's iterator may run before yielding to the event loop, in seconds.
YIELD_INTERVAL_S: Final = 0.01

Chunks = bytes | Iterator[Any] | AsyncIterator[Any]


def captured(data: object) -> Chunks:
    """Freezes the result of `snapshot`. A mutable buffer is copied now; an iterator is consumed later."""
    buffer = contiguous_bytes(data)
    if buffer is not None:
        return buffer
    if isinstance(data, AsyncIterable):
        return data.__aiter__()
    if isinstance(data, Iterable) and not isinstance(data, (str, dict)):
        return iter(data)
    raise TypeError(
        f"snapshot must return bytes, a contiguous buffer or an iterator of those, not {type(data).__name__}"
    )


def _chunk(part: object) -> bytes:
    data = contiguous_bytes(part)
    if data is None:
        raise TypeError(
            f"the iterator that snapshot returns must yield bytes or contiguous buffers, not {type(part).__name__}"
        )
    return data


async def close(chunks: Chunks) -> None:
    """Closes a store's iterator, so that it releases its resources now rather than when garbage collected."""
    if isinstance(chunks, AsyncIterator):
        aclose = getattr(chunks, "aclose", None)
        if aclose is not None:
            await aclose()
    elif not isinstance(chunks, bytes):
        end = getattr(chunks, "close", None)
        if end is not None:
            end()


async def write(node: NativeNode, request: int, chunks: Chunks) -> None:
    """Writes all chunks to the library in order. Small ones are coalesced, since a store may yield single records."""
    if isinstance(chunks, bytes):
        whole = chunks
        await in_thread(lambda: node.snapshot_write(request, whole, CHUNK_BYTES))
        return
    gathered = bytearray()
    begun = time.monotonic()

    async def pass_on(least: int) -> None:
        nonlocal gathered, begun
        if len(gathered) >= least and gathered:
            data, gathered = bytes(gathered), bytearray()
            await in_thread(lambda: node.snapshot_write(request, data, CHUNK_BYTES))
        elif time.monotonic() - begun < YIELD_INTERVAL_S:
            return
        else:
            # An async iterator that never suspends would also block the event loop.
            await asyncio.sleep(0)
        begun = time.monotonic()

    if isinstance(chunks, AsyncIterator):
        async for part in chunks:
            gathered += _chunk(part)
            await pass_on(CHUNK_BYTES)
    else:
        for part in chunks:
            gathered += _chunk(part)
            await pass_on(CHUNK_BYTES)
    await pass_on(1)


async def joined(chunks: Chunks, max_bytes: int) -> bytes | None:
    """Returns a whole snapshot, or None if it is longer than `max_bytes`."""
    if isinstance(chunks, bytes):
        return chunks if len(chunks) <= max_bytes else None
    data, end = bytearray(), object()
    try:
        while len(data) <= max_bytes:
            if (part := await anext(chunks, end) if isinstance(chunks, AsyncIterator) else next(chunks, end)) is end:
                return bytes(data)
            data += _chunk(part)
            await asyncio.sleep(0)
        return None
    finally:
        await close(chunks)


class Reader:
    """The iterator passed to `restore_chunks`. It yields the snapshot in checksum-verified chunks, supports both
    sync and async iteration, and is valid only during that call.
    """

    def __init__(self, node: NativeNode, request: int) -> None:
        self._node = node
        self._request = request
        #: Whether a read has failed because the node is stopping.
        self.is_closed = False
        self._offset = 0
        self._buffer = ReadBuffer(CHUNK_BYTES)

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        try:
            chunk = self._node.restore_read(self._request, self._offset, self._buffer)
        except Closed:
            self.is_closed = True
            raise
        if not chunk:
            raise StopIteration
        self._offset += len(chunk)
        return chunk

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._read_async()

    async def _read_async(self) -> AsyncIterator[bytes]:
        while True:
            check_headroom()
            chunk = await in_thread(lambda: next(self, b""))
            if not chunk:
                return
            yield chunk
