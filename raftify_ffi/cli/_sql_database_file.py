"""Opens the SQLite database that an import reads, in its last committed state and without changing it."""

import contextlib
import os
import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from . import _render
from ._exit import CliError, ExitCode
from ._sql_source import Source
from ._temporary import temporary_directory

#: The suffixes of the files that make up a database.
_SUFFIXES: Final = ("", "-wal", "-journal")


@contextlib.contextmanager
def open_database(source: Source) -> Iterator[sqlite3.Connection]:
    """Yields a connection in a read transaction. Bytes of text that are not UTF-8 become surrogates."""
    try:
        with contextlib.ExitStack() as stack:
            db = None
            if source.path is not None:
                try:
                    db = stack.enter_context(_reading(source.path, "ro", source.name))
                except sqlite3.OperationalError as error:
                    if "locked" in str(error):
                        raise
            if db is None:
                # SQLite must write to roll back a hot journal, or to index a WAL. It does that in a copy.
                copy = Path(stack.enter_context(temporary_directory()), "import.db")
                _copy(source, copy)
                db = stack.enter_context(_reading(copy, "rw", source.name))
            # The WAL of a file with hard links may be beside any of its names.
            may_lack_wal = source.path is None or source.path.stat().st_nlink > 1
            if may_lack_wal and db.execute("PRAGMA journal_mode").fetchone() == ("wal",):
                _render.line(
                    f"warning: {source.name} is a database in WAL mode, and its -wal file cannot be found this way. If "
                    "that file exists, it holds the latest commits, and the import lacks them. Import the database "
                    "by its original path, or pipe the output of `sqlite3 FILE .dump`",
                    err=True,
                )
            yield db
    except UnicodeEncodeError:
        message = f"{source.name}: the name of a table or column is not valid UTF-8; rename it with the sqlite3 shell"
        raise CliError(message, ExitCode.REJECTED) from None
    except sqlite3.Error as error:
        if "locked" in str(error):
            raise CliError(f"{source.name}: {error}; stop the program that writes to it, and retry") from None
        message = f"{source.name}: {error}; check that the file is complete, with PRAGMA integrity_check"
        raise CliError(message, ExitCode.CORRUPT) from None


@contextlib.contextmanager
def _reading(path: Path, mode: str, name: str) -> Iterator[sqlite3.Connection]:
    with contextlib.closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode={mode}", uri=True)) as db:
        db.text_factory = partial(str, encoding="utf-8", errors="surrogateescape")
        db.execute("BEGIN")  # another process may be writing
        (pages,), (page_size,) = (db.execute(f"PRAGMA {one}").fetchone() for one in ("page_count", "page_size"))
        # SQLite notices a missing page, but reads the missing end of the last one as zeros.
        if (size := path.stat().st_size) % page_size and size < pages * page_size:
            raise CliError(f"{name} is truncated: it ends within a page; copy the file again", ExitCode.CORRUPT)
        yield db


def _copy(source: Source, copy: Path) -> None:
    try:
        if source.path is None:
            with copy.open("wb") as file:
                source.copy_to(file)
            return
        stamps = _stamps(source.path)
        for suffix in stamps:
            shutil.copyfile(f"{source.path}{suffix}", f"{copy}{suffix}")
        if _stamps(source.path) != stamps:
            raise CliError(f"{source.name} changed while it was read; stop the program that writes to it, and retry")
    except OSError as error:
        raise CliError(
            f"{source.name}: cannot copy the database to {tempfile.gettempdir()}: {error}; check the permissions of its "
            "files, or set TMPDIR to a directory with more space"
        ) from None


def _stamps(path: Path) -> dict[str, tuple[int, int]]:
    """Returns the size and modification time of each file of a database, by suffix."""
    found = {suffix: os.stat(f"{path}{suffix}") for suffix in _SUFFIXES if os.path.exists(f"{path}{suffix}")}
    return {suffix: (status.st_size, status.st_mtime_ns) for suffix, status in found.items()}
