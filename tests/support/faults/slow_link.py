"""A proxy that can stop reading a node's replies, as a slow client does."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

from raftify_ffi._util.cancel_scope import cancel_all


@asynccontextmanager
async def slow_link(addr, stall_after_bytes=100_000):
    """Yields its `addr`, the event `stalled`, and the event `resumed`, which ends the stall."""
    link, tasks = SimpleNamespace(stalled=asyncio.Event(), resumed=asyncio.Event()), []

    async def copy(reader, writer):
        size = 0
        try:
            with suppress(OSError):
                while data := await reader.read(1 << 16):
                    if (size := size + len(data)) > stall_after_bytes:
                        link.stalled.set()
                        await link.resumed.wait()
                    writer.write(data)
                    await writer.drain()
        finally:
            writer.close()

    async def serve(reader, writer):
        from_node, to_node = await asyncio.open_connection(*addr.split(":"))
        to_node.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        tasks.extend(map(asyncio.create_task, (copy(reader, to_node), copy(from_node, writer))))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        link.addr = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            yield link
        finally:
            await cancel_all(tasks)
