"""A relay in front of a node that can reset a client's connections, and leaves those between nodes alone."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress


class ResettingRelay:
    def __init__(self, target: str) -> None:
        self.addr = ""
        self._target = target
        self._connections: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[ResettingRelay]:
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.addr = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            yield self
        finally:
            server.close()
            await self.reset_connections()

    async def reset_connections(self) -> None:
        """Ends the open connections on both sides. Bytes in flight are lost."""
        connections, self._connections = self._connections, set()
        for connection in connections:
            connection.cancel()
        await asyncio.gather(*connections, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = asyncio.create_task(self._carry(reader, writer))
        connection.add_done_callback(lambda _: writer.transport.abort())
        self._connections.add(connection)

    async def _carry(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        host, _, port = self._target.rpartition(":")
        from_node, to_node = await asyncio.open_connection(host, int(port))
        try:
            await asyncio.gather(_copy(from_client, to_node), _copy(from_node, to_client))
        finally:
            to_node.transport.abort()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
    writer.close()
