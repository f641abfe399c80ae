"""`DelayedLinks`: proxies on loopback that give every connection a round-trip time."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from functools import partial


class DelayedLinks:
    def __init__(self) -> None:
        #: The round-trip time in seconds. It can be changed while connections are open.
        self.seconds = 0.0

    @contextlib.contextmanager
    def forwarding(self, ports: dict[int, int]) -> Iterator[None]:
        """Forwards each port to the one that it maps to, on a thread of its own."""
        loop, is_ready, stop = asyncio.new_event_loop(), threading.Event(), asyncio.Event()
        thread = threading.Thread(target=loop.run_until_complete, args=[self._serve(ports, is_ready, stop)])
        thread.start()
        try:
            is_ready.wait()
            yield
        finally:
            loop.call_soon_threadsafe(stop.set)
            thread.join()
            loop.close()

    async def _serve(self, ports: dict[int, int], is_ready: threading.Event, stop: asyncio.Event) -> None:
        try:
            servers = [await asyncio.start_server(partial(self._link, to), "127.0.0.1", at) for at, to in ports.items()]
        finally:
            is_ready.set()
        await stop.wait()
        for server in servers:
            server.close()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    async def _link(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(self._carry(reader, far_writer), self._carry(far_reader, writer))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop, due = asyncio.get_running_loop(), 0.0

        def deliver(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                due = max(due + 1e-6, loop.time() + self.seconds / 2)  # equal times could be reordered
                loop.call_at(due, deliver, data)
            await asyncio.sleep(due - loop.time())
