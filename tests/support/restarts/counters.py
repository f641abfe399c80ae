"""An `Increment` for each state machine, which uses only the calls that its program offers."""

import itertools
import json
import socket
import uuid
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from raftify_ffi import connect_blocking
from support.polling import TIMEOUT, eventually

from .nodes import LocalNode, Node

_TIMEOUT_OPTION = f"--timeout={TIMEOUT}"


def _call(node: Node, method: str, *arguments: object) -> Any:
    return node.cli("call", _TIMEOUT_OPTION, method, *map(str, arguments))


def kit(node: Node) -> int:
    return node.cli("counter", "add", "count")


def sql(node: Node) -> int:
    node.cli("sql", _TIMEOUT_OPTION, "CREATE TABLE IF NOT EXISTS counts (id INTEGER PRIMARY KEY)")
    (row,) = node.cli("sql", _TIMEOUT_OPTION, "INSERT INTO counts DEFAULT VALUES RETURNING id")
    return row["id"]


def counter(node: Node) -> int:
    """The program itself adds one every second, so this counts in millions."""
    return _call(node, "add", 1_000_000) // 1_000_000


def total(node: Node) -> int:
    with connect_blocking(node.addr) as client:
        return int(client.propose(b"1"))


def tutorial(node: Node) -> int:
    count = int(_call(node, "contents").get("count", 0)) + 1
    _call(node, "put", "count", count)
    return count


def desk(node: Node) -> int:
    return _call(node, "open", "coffee")


def hotel(node: Node) -> int:
    return _call(node, "book", "ann")


def visits(node: Node) -> int:
    _call(node, "add", "ann")
    return _call(node, "by_user")["ann"]


def batteries(node: Node) -> int:
    return _call(node, "add", "count")


def orders(node: Node) -> int:
    _call(node, "place", json.dumps({"customer": "ann", "lines": [{"item": "tea", "price": "1"}]}))
    return len(_call(node, "page", "null", 100))


def accounts(node: Node) -> int:
    return _call(node, "deposit", "ann", 1)


def jobs(node: Node) -> int:
    """No worker runs, so every job is still waiting."""
    _call(node, "upload", "cat.jpg")
    return len(node.cli("queue", "jobs", "uploads"))


def locks(node: Node) -> int:
    """The locks are numbered, and a new owner takes the first free one."""
    owner = uuid.uuid4()
    return next(name for name in itertools.count(1) if _call(node, "claim", name, owner, 3600))


def http_store(node: LocalNode) -> int:
    def request(method: str, path: str) -> str | None:
        with closing(HTTPConnection("127.0.0.1", node.client_port, timeout=TIMEOUT)) as connection:
            connection.request(method, path)
            reply = connection.getresponse()
            text = reply.read().decode()
        if reply.status == 404:
            return None
        assert reply.status == 200, text
        return text

    eventually("the web server listens", lambda: _is_listening(node.client_port))
    count = int(request("GET", "/store/count") or 0) + 1
    request("PUT", f"/store/count/{count}")
    return count


def line_protocol(node: LocalNode) -> int:
    """For the key-value store in C and the other languages."""
    with (
        socket.create_connection(("127.0.0.1", node.client_port), TIMEOUT) as connection,
        connection.makefile() as replies,
    ):
        connection.sendall(b"get count\n")
        reply = replies.readline()
        count = 1 if reply == "none\n" else int(reply.removeprefix("value ")) + 1

        connection.sendall(b"put count %d\n" % count)
        reply = replies.readline()
        assert reply.startswith("ok "), reply
    return count


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
