"""`NarrowLinks`: proxies that give one node's links to its peers a wrong MTU."""

import asyncio
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, suppress
from pathlib import Path

from raftify_ffi.testing import free_ports
from support.infrastructure.delayed_links import DelayedLinks

from ..services import Service

MTU_BYTES = 1400


def open_files(pid: int) -> set[str]:
    found = set()
    for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
        with suppress(OSError):  # it was closed meanwhile
            found.add(os.readlink(descriptor))
    return found


def socket_name(from_port: int, to_port: int) -> str | None:
    for line in Path("/proc/net/tcp").read_text().splitlines():
        _, local, remote, *others = line.split()
        if local.endswith(f":{from_port:04X}") and remote.endswith(f":{to_port:04X}"):
            return f"socket:[{others[6]}]"
    return None


class NarrowLinks(DelayedLinks):
    def __init__(self, size: int) -> None:
        super().__init__()
        #: The node whose links drop large packets. Its clients are spared.
        self.faulty: int | None = None
        #: Where each node listens, behind its proxy.
        self.listen_ports = dict(enumerate(free_ports(size), start=1))
        #: Nothing else refers to the task of a link that is stuck, so it could be collected.
        self._tasks: list[asyncio.Task[None] | None] = []

    def in_front_of(self, service: Service, peer_ports: dict[int, int]) -> AbstractContextManager[None]:
        self._processes = service.processes
        return self.forwarding({peer_ports[node_id]: port for node_id, port in self.listen_ports.items()})

    def _caller(self, writer: asyncio.StreamWriter) -> int | None:
        """Returns the node that opened this connection, or None for a client."""
        name = socket_name(writer.get_extra_info("peername")[1], writer.get_extra_info("sockname")[1])
        for node_id, process in list(self._processes.items()):
            if name in open_files(process.pid):
                return node_id
        return None

    async def _link(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def is_narrow() -> bool:
            if self.faulty is None or caller is None:
                return False
            return caller == self.faulty or port == self.listen_ports[self.faulty]

        self._tasks.append(asyncio.current_task())
        with suppress(OSError), closing(writer):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(far_writer):
                caller = self._caller(writer)
                await asyncio.gather(relay(reader, far_writer, is_narrow), relay(far_reader, writer, is_narrow))


async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_narrow: Callable[[], bool]) -> None:
    """After a packet that never arrives, TCP delivers nothing more, not even the end of the stream."""
    is_stuck = False
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            if len(data) > MTU_BYTES and is_narrow():
                is_stuck = True
            if not is_stuck and not writer.is_closing():
                writer.write(data)
    if not is_stuck:
        writer.close()
