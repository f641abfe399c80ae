"""Network links between the local nodes of a cluster, which can be cut. Test clusters and the demo use them.

Each node advertises the address of a relay, which forwards bytes to the port that the node really listens on. A
connection between nodes starts with a handshake that identifies both, so the relay knows the two ends of each link.
Connections without a handshake belong to clients, and are never cut.

A cut link behaves like a network that drops every packet: nothing gets through, not even the closing of a connection,
and neither end is notified. Bytes in flight arrive once the link is restored, as if TCP had retransmitted them.

By default a relay accepts connections even while its node is down, so the other nodes notice a death only by their
election timeout. With `refuses`, it stops listening until the node is back, as if there were no relay.

The relays have their own thread and event loop, so a test that blocks its loop does not cut the links.
"""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from .._raftify_py.eraftpb import varint
from .._util.cancel_scope import cancel_all
from ._ports import free_ports

_LOOPBACK_HOST: Final = "127.0.0.1"
#: Enough iterations of the event loop for an accepted socket to reach its callback.
_ACCEPT_ITERATIONS: Final = 3
_READ_BYTES: Final = 1 << 16
#: The handshake is within this many bytes of the start of a connection, after a few hundred bytes of HTTP/2.
_MAX_HANDSHAKE_BYTES: Final = 4096
#: How often a relay that refuses connections checks whether its node is back, in seconds.
_POLL_INTERVAL_S: Final = 0.05


def _address(listening: socket.socket) -> str:
    return f"{_LOOPBACK_HOST}:{listening.getsockname()[1]}"


def _handshake(speaker: int, to: int, addr: str) -> bytes:
    """Returns the bytes that identify a handshake: fields 2 to 4 of `Hello` in the engine's `wire.rs`.

    These fields are adjacent, and hold the ids of both ends and the sender's address.
    """
    name = addr.encode()
    return b"\x10" + varint(speaker) + b"\x18" + varint(to) + b"\x22" + varint(len(name)) + name


class Links:
    """The relays of one cluster. `addrs` holds the addresses that its nodes advertise."""

    def __init__(self, listen_ports: Mapping[int, int], *, refuses: bool = False) -> None:
        self._ports = dict(listen_ports)
        self._refuses = refuses
        self._sockets = {node_id: self._new_socket() for node_id in self._ports}
        self.addrs = {node_id: _address(one) for node_id, one in self._sockets.items()}
        self._servers: dict[int, asyncio.Server] = {}
        #: The active partitions, each mapping node ids to groups. Nodes that a partition does not list form one more
        #: group.
        self._partitions: list[dict[int, int]] = []
        self._loop = asyncio.new_event_loop()
        self._changed = asyncio.Event()
        self._connections: dict[asyncio.Task[None], _Link] = {}
        self._listening = threading.Event()
        self._thread = threading.Thread(target=self._run, name="raftify-test-links", daemon=True)
        self._thread.start()

    def _new_socket(self) -> socket.socket:
        # An outgoing connection could take an ephemeral port while the relay is not listening.
        return socket.create_server((_LOOPBACK_HOST, free_ports(1)[0] if self._refuses else 0))

    # ---- called from other threads -----------------------------------------------------------------------------------

    def add(self, node_id: int, listen_port: int) -> str:
        """Creates a relay for another node, and returns the address that the node should advertise."""

        async def added() -> str:
            self._ports[node_id] = listen_port
            self._sockets[node_id] = self._new_socket()
            self.addrs[node_id] = _address(self._sockets[node_id])
            await self._listen(node_id)
            return self.addrs[node_id]

        self._listening.wait()
        return asyncio.run_coroutine_threadsafe(added(), self._loop).result()

    @contextlib.contextmanager
    def cut(self, groups: Collection[Collection[int]]) -> Iterator[None]:
        """Cuts the links between nodes in different groups while the block runs."""
        partition = {node_id: number for number, group in enumerate(groups) for node_id in group}
        self._partitions.append(partition)
        try:
            yield
        finally:
            # Two partitions may be equal, so remove this one by identity.
            self._partitions = [one for one in self._partitions if one is not partition]
            self._loop.call_soon_threadsafe(self._wake)

    async def drop(self, node_id: int) -> None:
        """Closes the connections of a killed node. Bytes in flight are lost."""

        async def dropped() -> None:
            ended = [task for task, link in self._connections.items() if node_id in (link.to, link.speaker)]
            await cancel_all(ended)

        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(dropped(), self._loop))

    def are_linked(self, one: int, other: int) -> bool:
        return all(partition.get(one) == partition.get(other) for partition in self._partitions)

    def close(self) -> None:
        """Closes all connections and stops the thread."""
        self._listening.wait()
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()

    # ---- on the relay thread -----------------------------------------------------------------------------------------

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            for node_id in self._ports:
                self._loop.run_until_complete(self._listen(node_id))
        finally:
            self._listening.set()
        try:
            self._loop.run_forever()
        finally:
            self._loop.run_until_complete(self._stop_listening(*self._servers))
            for task in self._connections:
                task.cancel()
            self._loop.run_until_complete(asyncio.gather(*self._connections, return_exceptions=True))
            # Transports close their sockets in the next iteration of the event loop.
            self._loop.run_until_complete(asyncio.sleep(0))
            self._loop.close()

    async def _listen(self, node_id: int) -> None:
        def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            link = _Link(node_id)
            task = self._loop.create_task(self._connection(link, reader, writer))
            self._connections[task] = link
            task.add_done_callback(self._connections.pop)
            task.add_done_callback(lambda _: writer.transport.abort())  # also if it is cancelled before it starts

        self._servers[node_id] = await asyncio.start_server(accepted, sock=self._sockets[node_id])

    async def _stop_listening(self, *node_ids: int) -> None:
        """asyncio leaks a connection that it is still accepting when its server is closed."""
        servers = [self._servers.pop(node_id) for node_id in node_ids if node_id in self._servers]
        for server in servers:
            self._loop.remove_reader(server.sockets[0])
        try:
            for _ in range(_ACCEPT_ITERATIONS):
                await asyncio.sleep(0)
        finally:
            for server in servers:
                server.close()

    def _wake(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def _connection(self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            there, back = await asyncio.open_connection(_LOOPBACK_HOST, self._ports[link.to])
            try:
                await asyncio.gather(self._pass_on(link, reader, back, True), self._pass_on(link, there, writer, False))
            finally:
                back.transport.abort()
        except ConnectionRefusedError:  # the node is not running
            if self._refuses and link.to in self._servers:
                writer.transport.abort()
                await self._refuse_while_down(link.to)
        except OSError:
            pass

    async def _refuse_while_down(self, node_id: int) -> None:
        address = self._sockets[node_id].getsockname()
        await self._stop_listening(node_id)
        while node_id not in self._servers:
            await asyncio.sleep(_POLL_INTERVAL_S)
            with contextlib.suppress(OSError):
                _, probe = await asyncio.open_connection(_LOOPBACK_HOST, self._ports[node_id])
                probe.transport.abort()
                self._sockets[node_id] = socket.create_server(address)
                await self._listen(node_id)

    async def _pass_on(
        self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_speaker: bool
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(_READ_BYTES):
                if is_speaker and link.speaker is None and len(link.head) < _MAX_HANDSHAKE_BYTES:
                    link.head += data
                    link.speaker = self._speaker_of(link)
                await self._whole(link)
                writer.write(data)
                await writer.drain()
        await self._whole(link)
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()  # flushes the remaining data

    def _speaker_of(self, link: _Link) -> int | None:
        others = ((speaker, addr) for speaker, addr in self.addrs.items() if speaker != link.to)
        return next((speaker for speaker, addr in others if _handshake(speaker, link.to, addr) in link.head), None)

    async def _whole(self, link: _Link) -> None:
        """Waits while the link is cut."""
        while link.speaker is not None and not self.are_linked(link.speaker, link.to):
            await self._changed.wait()


class _Link:
    """One connection. `speaker` is the node that opened it, once its handshake has been seen."""

    __slots__ = ("head", "speaker", "to")

    def __init__(self, to: int) -> None:
        self.to = to
        self.speaker: int | None = None
        self.head = b""
