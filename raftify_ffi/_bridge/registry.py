"""The registry of this process's bridges, one per event loop that has nodes or clients.

A bridge is created with its loop's first node or client, and shut down with the last. All bridges are shut down at
process exit, and discarded in a forked child.
"""

import asyncio

from .._ffi.runtime import report_fork
from .._util.process_hooks import after_fork_in_child, at_exit
from .._util.threads import EXIT_TIMEOUT_S, forget_all, join_all
from .bridge import Bridge
from .completions import TOKENS
from .routing import Source

_bridges: dict[asyncio.AbstractEventLoop, Bridge] = {}
#: Whether this process ever had a bridge.
_used = False


def bridge_of_running_loop() -> Bridge:
    """Returns the running event loop's bridge, creating it if needed. Raises `RuntimeError` if no loop is running."""
    global _used
    loop = asyncio.get_running_loop()
    reap_closed_loops()
    bridge = _bridges.get(loop)
    if bridge is None:
        bridge = _bridges[loop] = Bridge(loop, lambda: _bridges.pop(loop, None))
        _used = True
    return bridge


def nodes_and_clients(loop: asyncio.AbstractEventLoop | None = None) -> list[Source]:
    """Returns the open nodes and clients of one event loop, or of all."""
    return [user for home, bridge in _bridges.copy().items() if loop in (None, home) for user in bridge.users.copy()]


def reap_closed_loops() -> None:
    """Closes the nodes and clients that were left open on a closed event loop."""
    # Unlike `list(items())`, `copy` cannot be interrupted by a garbage collection, which lets other threads run.
    for loop, bridge in _bridges.copy().items():
        if loop.is_closed():
            bridge.reap()


def _at_exit() -> None:
    """Closes all nodes and clients immediately at process exit.

    No more commands are applied, and no thread may return from the library into a finalizing interpreter.
    """
    for bridge in list(_bridges.values()):
        bridge.abandon()
    join_all(EXIT_TIMEOUT_S)


def _after_fork_in_child() -> None:
    if not _used:
        return
    report_fork()
    TOKENS.after_fork_in_child()
    for bridge in list(_bridges.values()):
        bridge.forked()
    # This also stops `_at_exit` from closing the nodes, which belong to the parent.
    _bridges.clear()
    forget_all()


at_exit(_at_exit)
after_fork_in_child(_after_fork_in_child)
