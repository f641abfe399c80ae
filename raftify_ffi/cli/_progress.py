"""Shows the progress of long commands on stderr."""

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

import click

from . import _render

#: The minimum time between progress lines when stderr is not a terminal.
_LINE_INTERVAL_S: Final = 5.0
_POLL_INTERVAL_S: Final = 0.1


def _is_terminal() -> bool:
    return sys.stderr is not None and sys.stderr.isatty()


def _remember(context: click.Context, _parameter: click.Parameter, value: bool | None) -> None:
    context.meta[__name__] = _is_terminal() if value is None else value


#: For commands that use `polled`.
option = click.option(
    "--progress/--no-progress",
    default=None,
    expose_value=False,
    callback=_remember,
    help="Show progress on stderr. Default: only on a terminal.",
)


class Progress:
    """Shows progress in place on a terminal, and otherwise as occasional lines."""

    def __init__(self) -> None:
        self._width = 0
        self._next_line = 0.0

    def show(self, text: str) -> None:
        text = _render.printable(text)
        if _is_terminal():
            # A line that wraps cannot be overwritten.
            text = text[: (os.get_terminal_size(sys.stderr.fileno()).columns or 80) - 1]
            click.echo(f"\r{text:{self._width}}", nl=False, err=True)
            self._width = len(text)
        elif time.monotonic() >= self._next_line:
            _render.to_stderr(text)
            self._next_line = time.monotonic() + _LINE_INTERVAL_S

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_: object) -> None:
        if self._width:
            click.echo(f"\r{'':{self._width}}\r", nl=False, err=True)


def is_shown() -> bool:
    context = click.get_current_context(silent=True)
    return context is not None and bool(context.meta.get(__name__))


@contextlib.contextmanager
def polled(describe: Callable[[], str]) -> Iterator[None]:
    """Shows `describe()` and the elapsed time while the block runs, which may be one long call into the library."""
    if not is_shown():
        yield
        return
    begun, done = time.monotonic(), threading.Event()

    def poll() -> None:
        # A closed stderr must not fail the work.
        with contextlib.suppress(OSError), Progress() as progress:
            while True:
                progress.show(f"{describe()} [{time.monotonic() - begun:.0f} s]")
                if done.wait(_POLL_INTERVAL_S):
                    return

    thread = threading.Thread(target=poll, name="raftify-progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def bytes_in(path: str) -> int:
    """Returns the size of a file, or of the files below a directory. They may be renamed or deleted meanwhile."""
    sizes = {}
    below = (os.path.join(folder, name) for folder, _, names in os.walk(path) for name in names)
    for file in below if os.path.isdir(path) else [path]:
        with contextlib.suppress(OSError):
            found = os.stat(file)
            sizes[found.st_ino] = found.st_size  # hard links count once
    return sum(sizes.values())
