"""A package index on loopback, like a company's mirror."""

import base64
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

USER = "builder"
TOKEN = "token-of-the-test-index"


class _Handler(SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        expected = base64.b64encode(f"{USER}:{TOKEN}".encode()).decode()
        if self.headers["Authorization"] != f"Basic {expected}":
            self.send_error(HTTPStatus.UNAUTHORIZED)
            return

        # Every project's page lists all wheels. Ignoring the host makes this server its own HTTP proxy.
        self.path = "/" + urlsplit(self.path).path.rpartition("/")[2]
        super().do_GET()


@contextmanager
def serving_index(wheels: Path, tls: ssl.SSLContext | None = None) -> Iterator[str]:
    """Serves a directory of wheels to clients that have the token. Yields the address."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_Handler, directory=wheels)) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
