"""The bridges of this process, one for each event loop that has nodes or clients. A bridge is made with
the first node or client of its loop, and ends with the last. At the exit of the program all of them
are ended, and in a forked child they are given up."""

from __future__ import annotations

import asyncio
import atexit
import os

from .._ffi.library import lib
from .._util.threads import EXIT_TIMEOUT, forget_all, join_all
from .bridge import Bridge
from .completions import TOKENS

_bridges: dict[asyncio.AbstractEventLoop, Bridge] = {}
#: Whether this process ever had a bridge.
_used = False


def bridge_of_running_loop() -> Bridge:
    """Returns the bridge of the running event loop, and makes it if there is none. Raises
    `RuntimeError` on a thread without a running event loop."""
    global _used
    loop = asyncio.get_running_loop()
    reap_closed_loops()
    bridge = _bridges.get(loop)
    if bridge is None:
        bridge = _bridges[loop] = Bridge(loop, lambda: _bridges.pop(loop, None))
        _used = True
    return bridge


def reap_closed_loops() -> None:
    """Closes the nodes and clients whose event loop was closed under them."""
    for loop, bridge in list(_bridges.items()):
        if loop.is_closed():
            bridge.reap()


def _at_exit() -> None:
    """Closes all nodes and clients at once at the exit of the program. Nothing is applied any more,
    and no thread may return from the library into an interpreter that is being finalized."""
    for bridge in list(_bridges.values()):
        bridge.abandon()
    join_all(EXIT_TIMEOUT)


def _after_fork_in_child() -> None:
    if not _used:
        return
    lib.raftify_after_fork_in_child()
    TOKENS.after_fork_in_child()
    for bridge in list(_bridges.values()):
        bridge.forked()
    # This also keeps `_at_exit` from closing anything: the nodes are the parent's.
    _bridges.clear()
    forget_all()


atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
