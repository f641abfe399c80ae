"""The relays between the nodes of a test cluster."""

import gc
import socket
from contextlib import ExitStack

from raftify_ffi.testing._links import Links


def test_closing_leaks_no_socket_that_is_being_accepted() -> None:
    """A leaked socket emits a `ResourceWarning`, which fails the test."""
    with socket.create_server(("127.0.0.1", 0)) as node:
        for _ in range(10):
            links = Links({1: node.getsockname()[1]})
            with ExitStack() as peers:
                peers.callback(links.close)
                for _ in range(4):
                    peers.enter_context(socket.create_connection(links._sockets[1].getsockname()))
    gc.collect()
