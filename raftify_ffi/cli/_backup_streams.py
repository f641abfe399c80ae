"""Backups on stdin and stdout. The library reads and writes only files, so both pass through a temporary file."""

import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from . import _progress, _render
from ._exit import CliError, InvalidUsage
from ._temporary import temporary_directory


def write_to_stdout(save: Callable[[str], object]) -> None:
    """Calls `save` with the path of a new file, and copies that file to stdout."""
    if sys.__stdout__ is None or sys.stdout.isatty():
        raise InvalidUsage("a backup is binary data; redirect stdout to a file or pipe, or name a file")
    with _temporary_path() as path:
        save(path)
        size = os.path.getsize(path)
        # The file is deleted while it is open, so a process killed during the copy leaves no data behind.
        backup = open(path, "rb")  # noqa: SIM115
    try:
        # A separate buffer keeps Python from retrying a failed write at exit.
        with (
            backup,
            open(sys.stdout.fileno(), "wb", closefd=False) as stdout,
            _progress.polled(lambda: f"writing to stdout: {backup.tell() / size:.0%} of {_render.size_text(size)}"),
        ):
            shutil.copyfileobj(backup, stdout)
    except OSError as error:
        # A closed pipe is harmless for other commands, but here it truncates the backup.
        raise CliError(f"stdout: {error.strerror}; the backup is incomplete, so discard it and retry") from error


@contextmanager
def as_file(file: str) -> Iterator[str]:
    """Yields the path of a backup: `file` itself, or a temporary copy of stdin if `file` is `-`."""
    if file != "-":
        yield file
        return
    if sys.stdin is None or sys.stdin.isatty():
        raise InvalidUsage("- reads the backup from stdin; pipe it in, or write ./- for a file named -")
    with _temporary_path() as path:
        try:
            with open(path, "wb") as copy, _progress.polled(lambda: f"reading stdin: {_render.size_text(copy.tell())}"):
                shutil.copyfileobj(sys.stdin.buffer, copy)
        except OSError as error:
            raise CliError(f"cannot copy stdin to {path}: {error.strerror}; set TMPDIR, or name a file") from error
        if not os.path.getsize(path):
            raise InvalidUsage("stdin is empty; pipe a backup in, or write ./- for a file named -")
        yield path


@contextmanager
def _temporary_path() -> Iterator[str]:
    with temporary_directory() as directory:
        yield os.path.join(directory, "backup")
