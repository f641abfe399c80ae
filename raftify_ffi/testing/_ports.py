"""Allocates free ports for nodes and processes in tests."""

import atexit
import random
import socket
from typing import Final

#: The ports to allocate from. They are below the ephemeral range used for outgoing connections.
_PORT_RANGE: Final = range(20000, 28000)
#: The size of a block of ports. A block belongs to the process that has bound its first port.
_PORTS_PER_BLOCK: Final = 100
#: The first port of each block that this process owns. They stay bound until it exits, so that no other test run on
#: this machine allocates the same ports.
_held: list[socket.socket] = []
_left: list[int] = []


def free_ports(count: int) -> list[int]:
    """Returns `count` unused ports. No other caller gets the same ones, so you can bind them at any later time."""
    found: list[int] = []
    while len(found) < count:
        if not _left:
            _take_block()
        port = _left.pop(0)
        if probe := _bound(port):
            probe.close()
            found.append(port)
    return found


def _give_back() -> None:
    while _held:
        _held.pop().close()


def _bound(port: int) -> socket.socket | None:
    """Binds a socket to the port. Returns None if the port is in use."""
    bound = socket.socket()
    try:
        bound.bind(("127.0.0.1", port))
    except OSError:
        bound.close()
        return None
    return bound


def _take_block() -> None:
    # Pick blocks at random, because peers may still be dialling nodes that have just stopped.
    for first in random.SystemRandom().sample(_PORT_RANGE[::_PORTS_PER_BLOCK], len(_PORT_RANGE) // _PORTS_PER_BLOCK):
        if held := _bound(first):
            if not _held:
                atexit.register(_give_back)
            _held.append(held)
            _left.extend(range(first + 1, first + _PORTS_PER_BLOCK))
            return
    raise OSError(
        f"all ports from {_PORT_RANGE.start} to {_PORT_RANGE.stop} are in use; stop any leftover test processes"
    )
