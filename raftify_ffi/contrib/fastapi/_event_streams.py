"""Ends server-sent event streams when the process is told to stop.

A server waits for its responses before it ends the lifespan, and a stream that follows a watch never finishes. One open page
would keep the process running until its supervisor kills it. A browser reconnects automatically, but only for GET.
The stream that answers a POST is left to finish, because its client would take a part for the whole answer.
"""

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send


class EventStreams:
    """The open event streams of one application."""

    def __init__(self) -> None:
        self._deadlines: set[asyncio.Timeout] = set()
        self._is_stopping = False

    @contextmanager
    def ending_on_signals(self) -> Iterator[None]:
        """ASGI does not tell an application that the shutdown has begun, so this observes the server's signals."""
        loop = asyncio.get_running_loop()
        self._is_stopping = False
        with ExitStack() as stack:
            if threading.current_thread() is threading.main_thread():
                for number in (signal.SIGINT, signal.SIGTERM):
                    stack.enter_context(_observing(number, lambda: loop.call_soon_threadsafe(self._end_all)))
            yield

    def middleware(self, app: ASGIApp) -> ASGIApp:
        async def serve(scope: Scope, receive: Receive, send: Send) -> None:
            if scope.get("method") != "GET":
                await app(scope, receive, send)
                return

            deadline = asyncio.timeout(None)

            async def send_and_track(message: Message) -> None:
                if _ends_response(message):
                    self._spare(deadline)
                await send(message)
                if _starts_event_stream(message):
                    self._track(deadline)

            try:
                async with deadline:
                    await app(scope, receive, send_and_track)
            except TimeoutError:
                if not deadline.expired():
                    raise
                if deadline in self._deadlines:
                    await send({"type": "http.response.body", "body": b""})
            finally:
                self._deadlines.discard(deadline)

        return serve

    def _track(self, deadline: asyncio.Timeout) -> None:
        self._deadlines.add(deadline)
        if self._is_stopping:
            deadline.reschedule(0)

    def _spare(self, deadline: asyncio.Timeout) -> None:
        """The response is complete, but its background tasks may still run."""
        self._deadlines.discard(deadline)
        if not deadline.expired():
            deadline.reschedule(None)

    def _end_all(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            for deadline in self._deadlines:
                deadline.reschedule(0)


def _starts_event_stream(message: Message) -> bool:
    if message["type"] != "http.response.start":
        return False
    return Headers(raw=list(message.get("headers", ()))).get("content-type", "").startswith("text/event-stream")


def _ends_response(message: Message) -> bool:
    return message["type"] == "http.response.body" and not message.get("more_body")


@contextmanager
def _observing(number: signal.Signals, observer: Callable[[], object]) -> Iterator[None]:
    """Calls `observer` before the signal's handler. A signal without a handler stays as it is."""
    handler = signal.getsignal(number)
    if not callable(handler):
        yield
        return

    def observe(number: int, frame: FrameType | None) -> None:
        observer()
        handler(number, frame)

    signal.signal(number, observe)
    try:
        yield
    finally:
        if signal.getsignal(number) is observe:  # after a forced exit, the server has already restored an earlier one
            signal.signal(number, handler)
