"""A small HTTP server on its own threads, for the monitoring ports and the demo."""

import contextlib
import http.client
import ipaddress
import os
import socket
import socketserver
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import urlsplit

from .._errors import InvalidConfig
from .._ffi.logs import raft_log
from .._model.address import checked_address

#: The colours and basic styles of both pages.
BASE_CSS: Final = Path(__file__).with_name("base.css")
#: Beyond this number the oldest connection is closed, so idle clients can neither exhaust the node's file descriptors
#: nor lock out a probe.
MAX_CONNECTIONS: Final = 64
#: `http.server` alone accepts 6 MB of headers in a request, and needs several times as much memory to parse them.
MAX_HEADER_BYTES: Final = 32 * 1024
_ACCEPT_RETRY_S: Final = 0.1
_CONTENT_TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}

_servers: weakref.WeakSet[Server] = weakref.WeakSet()


def _close_inherited_sockets() -> None:
    """A forked child must not keep the port from a restarted parent."""
    for server in _servers:
        server.socket.close()


os.register_at_fork(after_in_child=_close_inherited_sockets)


@contextlib.contextmanager
def listening_on(addr: str) -> Iterator[tuple[str, int]]:
    """Yields the host and port of the setting `http`, and raises `InvalidConfig` if the block cannot listen there."""
    host, _, port = checked_address(addr, "http").rpartition(":")
    try:
        yield host.strip("[]"), int(port)
    except (OSError, TypeError) as error:  # TypeError means a malformed host name
        reason = getattr(error, "strerror", None) or error
        raise InvalidConfig(
            f"http: cannot listen on {addr}: {reason}; use a free port on an address of this machine",
            field="http",
            value=addr,
        ) from None


class Server(socketserver.ThreadingTCPServer):
    """Unlike `http.server.HTTPServer`, it supports IPv6, limits its connections, and does no reverse DNS lookup."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = MAX_CONNECTIONS

    def __init__(self, host: str, port: int, handler: type[Handler]) -> None:
        if ":" in host:
            self.address_family = socket.AF_INET6
        super().__init__((host, port), handler)
        self.server_port: int = self.server_address[1]
        bound = ipaddress.ip_address(self.socket.getsockname()[0])
        self._is_on_loopback = (getattr(bound, "ipv4_mapped", None) or bound).is_loopback
        self._own_names = {name.lower().removesuffix(".") for name in ("localhost", host, socket.gethostname())}
        #: The open connections, oldest first.
        self._connections: dict[socket.socket, None] = {}
        self._lock = threading.Lock()
        _servers.add(self)

    def accepts_host(self, header: str) -> bool:
        """Checks a request's `Host`. On loopback, only this machine may connect. But a website in a local browser could
        point its own name at 127.0.0.1, and then read the responses (DNS rebinding).

        That does not work with an IP address, so any is accepted, with any port: probes and tunnels send their own.
        """
        if not self._is_on_loopback:
            return True

        try:
            name = (urlsplit(f"//{header}").hostname or "").removesuffix(".")
            if name not in self._own_names:
                ipaddress.ip_address(name)
        except ValueError:
            return False
        return True

    def get_request(self) -> tuple[socket.socket, Any]:
        try:
            connection, peer = self.socket.accept()
        except OSError:
            time.sleep(_ACCEPT_RETRY_S)  # without a free descriptor, the caller would spin
            raise
        with self._lock:
            self._connections[connection] = None
            self._disconnect(keep=MAX_CONNECTIONS)
        return connection, peer

    def _disconnect(self, keep: int) -> None:
        while len(self._connections) > keep:
            oldest = next(iter(self._connections))
            del self._connections[oldest]
            with contextlib.suppress(OSError):
                oldest.shutdown(socket.SHUT_RDWR)  # its thread wakes up and closes it

    def close_request(self, request: Any) -> None:
        with self._lock:
            self._connections.pop(request, None)
        super().close_request(request)

    def server_close(self) -> None:
        super().server_close()
        if self in _servers:  # not if binding failed
            with self._lock:
                self._disconnect(keep=0)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignores connection errors, which are expected when a client leaves during a response."""
        if not isinstance(sys.exc_info()[1], OSError):
            raft_log.exception("cannot answer an HTTP request on port %d", self.server_port)


class _HeaderReader:
    """Reads the headers of one request, up to `MAX_HEADER_BYTES`."""

    def __init__(self, readline: Callable[[int], bytes]) -> None:
        self._readline, self._left = readline, MAX_HEADER_BYTES

    def readline(self, size: int) -> bytes:
        line = self._readline(min(size, self._left + 1))
        self._left -= len(line)
        if self._left < 0:
            raise http.client.HTTPException(f"the headers exceed {MAX_HEADER_BYTES} bytes")  # answered with 431
        return line


class Handler(BaseHTTPRequestHandler):
    server: Server

    def parse_request(self) -> bool:
        """Returns False if it has rejected the request."""
        if not self._parse_within_limit():
            return False

        # A browser always sends the header, but the health checks of some load balancers do not.
        if all(map(self.server.accepts_host, self.headers.get_all("Host", ()))):
            return True
        self.close_connection = True
        text = (
            "this port listens on loopback, so the Host header must be localhost or an IP address; use "
            f"http://localhost:{self.server.server_port}/, or make your proxy send that host\n"
        )
        self.answer(403, text.encode())
        return False

    def _parse_within_limit(self) -> bool:
        stream = self.rfile
        self.rfile = cast(Any, _HeaderReader(stream.readline))
        try:
            return super().parse_request()
        finally:
            self.rfile = stream

    def log_message(self, format: str, *args: Any) -> None:
        """Disables the access log."""

    def version_string(self) -> str:
        return "raftify"

    def answer(self, status: int, body: bytes, kind: str = "text/plain") -> None:
        self.send_response(status)
        self.finish_headers(kind, ("Content-Length", str(len(body))))
        if self.command != "HEAD":
            self.wfile.write(body)

    def answer_with_file(self, path: Path) -> None:
        self.answer(200, path.read_bytes(), _CONTENT_TYPES[path.suffix])

    def finish_headers(self, kind: str, *others: tuple[str, str]) -> None:
        for name, value in (
            ("Content-Type", kind if "charset" in kind else f"{kind}; charset=utf-8"),
            ("Cache-Control", "no-store"),
            ("X-Content-Type-Options", "nosniff"),
            # The page cannot load external resources, and other pages cannot embed it.
            ("Content-Security-Policy", "default-src 'self'; img-src data:; frame-ancestors 'none'"),
            *others,
        ):
            self.send_header(name, value)
        self.end_headers()
