"""A counter behind a connection that loses answers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from raftify_ffi import Raft, RaftServiceClient
from support.harness import free_addrs, quick_config


class Counter:
    """A store in which every command adds one and is answered with the sum. `raise` raises."""

    def __init__(self) -> None:
        self.sum = 0
        self.added = asyncio.Event()

    def apply(self, command: bytes) -> bytes:
        self.sum += 1
        self.added.set()
        if command == b"raise":
            raise ValueError(f"at {self.sum}")
        return str(self.sum).encode()

    def snapshot(self) -> bytes:
        return str(self.sum).encode()

    def restore(self, snapshot: bytes) -> None:
        self.sum = int(snapshot)


class LossyWay:
    """A connection to a node on which answers are lost. `lose(n)` lets n commands through, and
    breaks the connection when their answers would come.

    With `shut`, no connection gets through after that, until `open` is called.
    """

    def __init__(self, addr: str, store: Counter) -> None:
        self._addr = addr
        self._store = store
        self._losses = 0
        self._shuts = False
        self._is_shut = False
        self.addr = ""

    def lose(self, times: int, *, shut: bool = False) -> None:
        self._losses, self._shuts = times, shut
        self._store.added.clear()

    def open(self) -> None:
        self._is_shut = False

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_shut:
            return writer.close()
        host, port = self._addr.rsplit(":", 1)
        try:
            there_reader, there_writer = await asyncio.open_connection(host, int(port))
        except OSError:  # the node has stopped
            return writer.close()

        async def to_node() -> None:
            while data := await reader.read(1 << 16):
                there_writer.write(data)
                await there_writer.drain()

        async def to_client() -> None:
            while data := await there_reader.read(1 << 16):
                if not self._losses or not self._store.added.is_set():
                    writer.write(data)
                    await writer.drain()
                    continue
                # The node's next data would be the answer to the command, so the connection breaks
                # instead.
                self._losses -= 1
                self._is_shut = self._shuts
                self._store.added.clear()
                return

        ways = [asyncio.create_task(to_node()), asyncio.create_task(to_client())]
        await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        for way in ways:
            way.cancel()
        await asyncio.gather(*ways, return_exceptions=True)
        for end in (writer, there_writer):
            end.close()

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[LossyWay]:
        server = await asyncio.start_server(self._carry, "127.0.0.1", 0)
        self.addr = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            yield self
        finally:
            server.close()


@asynccontextmanager
async def behind_a_lossy_way(
    directory: Path, *, session: bool = True, **settings: Any
) -> AsyncIterator[tuple[RaftServiceClient, Counter, LossyWay]]:
    """A client of a cluster of one node."""
    store = Counter()
    # The node names the way as its address, so that the client finds no other.
    listen_addr = free_addrs(1)[0]
    async with (
        LossyWay(listen_addr, store).listening() as way,
        Raft.build(1, way.addr, store, quick_config(directory, listen_addr=listen_addr, **settings)) as raft,
        RaftServiceClient.connect(way.addr, session=session) as client,
    ):
        await raft.wait_for(leader=True, timeout=30)
        yield client, store, way
