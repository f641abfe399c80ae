"""A client's abandoned command is never applied after a command that was issued later."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient, RaftTimeout
from raftify_ffi._ffi.offline import inspect
from support.harness import one_node
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue


class DelayingProxy:
    """A TCP proxy that can delay what a client sends on its first connection."""

    def __init__(self, target: str) -> None:
        self.addr = ""
        self._target = target
        self._connections: list[tuple[asyncio.StreamWriter, asyncio.StreamWriter]] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._holding = False
        self.held = b""
        self._changed = asyncio.Event()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[DelayingProxy]:
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.addr = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            yield self
        finally:
            server.close()
            for client, node in self._connections:
                client.close()
                node.close()
            await asyncio.gather(*self._tasks)

    def hold(self) -> None:
        self._holding = True

    async def wait_until_held(self, command: bytes, call: asyncio.Future[bytes]) -> None:
        """Waits until the command is among the delayed bytes, or its call has ended."""
        call.add_done_callback(lambda _: self._changed.set())
        while command not in self.held and not call.done():
            self._changed.clear()
            await self._changed.wait()

    def disconnect_client(self) -> None:
        """Breaks the first connection for the client. The node still sees it as open."""
        self._connections[0][0].close()

    def deliver(self, data: bytes) -> None:
        self._holding = False
        self._connections[0][1].write(data)

    async def _accept(self, from_client: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        host, _, port = self._target.rpartition(":")
        from_node, node = await asyncio.open_connection(host, int(port))
        self._connections.append((client, node))
        self._tasks += [asyncio.create_task(self._copy(*way)) for way in ((from_client, node), (from_node, client))]

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(65536):
                if self._holding and writer is self._connections[0][1]:
                    self.held += data
                    self._changed.set()
                elif not writer.is_closing():
                    writer.write(data)


@pytest.mark.parametrize("ended_by", ["cancellation", "deadline"])
async def test_a_delayed_copy_does_not_overwrite_a_later_write(tmp_path: Path, ended_by: str) -> None:
    store = KeyValue()
    async with (
        one_node(tmp_path, store) as raft,
        DelayingProxy(raft.status.addr).running() as proxy,
        RaftServiceClient.connect(proxy.addr, session=True) as client,
    ):
        await client.propose(b"key=first", timeout=TIMEOUT)
        proxy.hold()
        older = asyncio.create_task(client.propose(b"other=older", timeout=TIMEOUT))
        timeout = 0.2 if ended_by == "deadline" else 60
        abandoned = asyncio.create_task(client.propose(b"key=abandoned", timeout=timeout))
        await proxy.wait_until_held(b"key=abandoned", abandoned)
        delayed = proxy.held
        if ended_by == "cancellation":
            abandoned.cancel()
        with suppress(asyncio.CancelledError, RaftTimeout):
            await abandoned
        later = asyncio.create_task(client.propose(b"key=later", timeout=TIMEOUT))
        proxy.disconnect_client()
        await asyncio.gather(older, later)

        first_copy = raft.status.last_index + 1
        proxy.deliver(delayed)
        await raft.wait_for(applied=first_copy, timeout=TIMEOUT)
        await client.propose(b"other=last", timeout=TIMEOUT)
        assert store.data == {"key": "later", "other": "last"}


async def test_a_cancellation_reaches_the_library_before_the_next_command(tmp_path: Path) -> None:
    async with (
        one_node(tmp_path, KeyValue()) as raft,
        DelayingProxy(raft.status.addr).running() as proxy,
        RaftServiceClient.connect(proxy.addr, session=True) as client,
    ):
        await client.propose(b"key=first", timeout=TIMEOUT)
        proxy.hold()
        abandoned = asyncio.create_task(client.propose(b"key=abandoned", timeout=TIMEOUT))
        await proxy.wait_until_held(b"key=abandoned", abandoned)
        # The later command is queued before the cancelled task has run again.
        later = asyncio.create_task(client.propose(b"key=later", timeout=TIMEOUT))
        abandoned.cancel()
        await proxy.wait_until_held(b"key=later", later)
        proxy.deliver(proxy.held)
        await later
    places = [entry["session"] for entry in inspect(tmp_path / "node-1")["entries"] if entry["kind"] == "command"]
    # The entry of the later command tells the cluster to reject every command before it.
    assert {place["first_open"] for place in places if place["sequence"] == 3} == {3}
