"""The library's handlers for process exit and for forks.

Python orders such handlers by the time of their registration, and most of our modules are imported on first use. So the
package reserves its place when it is imported: an application's later handlers can still use clients at exit, and can
create new ones in a forked child.
"""

import atexit
import os
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

_exit_handlers: Final = ExitStack()
_fork_handlers: Final[list[Callable[[], None]]] = []
_is_forked = False


def at_exit(handler: Callable[[], None]) -> None:
    """Runs `handler` at exit, before any handler that was registered earlier."""
    _exit_handlers.callback(handler)


def after_fork_in_child(handler: Callable[[], None]) -> None:
    _fork_handlers.append(handler)


def is_forked() -> bool:
    """Whether this process was forked after the package had been imported."""
    return _is_forked


def _run_fork_handlers() -> None:
    global _is_forked
    _is_forked = True
    for handler in _fork_handlers:
        handler()


def register() -> None:
    atexit.register(_exit_handlers.close)
    os.register_at_fork(after_in_child=_run_fork_handlers)
