"""Passes events from the session's thread to a thread that waits for them, or to Celery's event loop."""

import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property


class Inbox:
    """The callbacks that the consuming thread has yet to run, and a socket that is readable when there are new ones."""

    def __init__(self) -> None:
        self.events: deque[Callable[[], bool]] = deque()

    @cached_property
    def _sockets(self) -> tuple[socket.socket, socket.socket]:
        reader, writer = socket.socketpair()
        writer.setblocking(False)
        return reader, writer

    def open(self) -> None:
        """Creates the sockets, which only consumers need. Call it before another thread can post."""
        self.fileno()

    def fileno(self) -> int:
        return self._sockets[0].fileno()

    def post(self, *events: Callable[[], bool]) -> None:
        """Adds events, each of which returns whether it has delivered a message. Without any, it only wakes the
        consuming thread."""
        self.events.extend(events)
        with suppress(OSError):  # it is closed, or full of earlier wake-ups
            self._sockets[1].send(b"\0")

    def wait(self, timeout: float | None) -> bool:
        """Waits for a `post`, and returns whether there was one."""
        reader = self._sockets[0]
        reader.settimeout(timeout)
        try:
            reader.recv(4096)
        except TimeoutError, BlockingIOError:
            return False
        return True

    def close(self) -> None:
        for end in vars(self).get("_sockets", ()):
            end.close()
