"""Requests to a node's monitoring port."""

import contextlib
import http.client

from support.polling import TIMEOUT, eventually


def request(addr: str, path: str, method: str = "GET", host: str | None = None) -> tuple[int, str]:
    """Returns the status and the body."""
    with contextlib.closing(http.client.HTTPConnection(addr, timeout=TIMEOUT)) as connection:
        connection.request(method, path, headers={} if host is None else {"Host": host})
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


def wait_for_status(addr: str, path: str, status: int, part: str = "") -> str:
    """Returns the first body that comes with this status and contains `part`. The port may not be open yet."""

    def answer() -> list[str]:
        with contextlib.suppress(ConnectionError):
            found, body = request(addr, path)
            return [body] if found == status and part in body else []
        return []

    return str(eventually(f"{path} returns {status} with {part!r}", answer)[0])
