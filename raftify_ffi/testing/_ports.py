"""Free ports for nodes and programs of tests."""

from __future__ import annotations

import atexit
import random
import socket
from typing import Final

#: The ports that are given out. They lie below those that systems take for outgoing connections.
_PORTS: Final = range(20000, 28000)
#: The size of a block of ports. A block belongs to the process that has its first port bound.
_BLOCK: Final = 100
#: The first ports of this process's blocks. They stay bound as long as it lives, so that no other
#: test run on this machine gives out the same.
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
    """Returns None if another program has the port."""
    bound = socket.socket()
    try:
        bound.bind(("127.0.0.1", port))
    except OSError:
        bound.close()
        return None
    return bound


def _take_block() -> None:
    # The order is random: nodes that ended a moment ago may still be dialled by their peers.
    for first in random.SystemRandom().sample(_PORTS[::_BLOCK], len(_PORTS) // _BLOCK):
        if held := _bound(first):
            if not _held:
                atexit.register(_give_back)
            _held.append(held)
            _left.extend(range(first + 1, first + _BLOCK))
            return
    raise OSError(f"other programs have all ports from {_PORTS.start} to {_PORTS.stop}; end those that are left over")
