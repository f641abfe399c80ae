"""This process's read-only connections to a node's file.

All of them are closed before a fork, because a child must not inherit SQLite's state for the file
(`sqlite/src/storage/locks.rs`). The locks here are real ones under gevent too, and nothing switches greenlets under them.
"""

import os
import sys
from _thread import RLock
from collections.abc import Callable
from typing import Final

from msgspec import msgpack

from ..._errors import Refused
from ..format import FileDescription
from ..node.files import closing_on_error
from ..node.pages.library import Stopped
from ..node.pages.native import Reader, open_local_reader

_MAX_IDLE_READERS: Final = 16

#: Held while a connection is opened or closed, and during a fork.
_opening: Final = RLock()
_open_readers: Final[set[LocalReader]] = set()


class LocalReader(Reader):
    """A connection that fails the queries that need the node's own functions. It never calls back into Python."""

    def __init__(self, file: FileDescription) -> None:
        #: Held while it runs a query.
        self.lock = RLock()
        self.is_closed = False
        with _opening:
            super().__init__(open_local_reader(file))
            self._is_pooled = False
            _open_readers.add(self)
            with closing_on_error(self):
                for definition in file.definitions:
                    self.withhold(*definition)

    def start_closing(self) -> None:
        """Interrupts the running query, and fails any later one. Thread-safe."""
        with _opening:
            self.is_closed = True
            super().close()

    def close(self) -> None:
        self.start_closing()
        with self.lock:
            _open_readers.discard(self)


class ReaderPool:
    """The idle connections to one opening of the file. They hold no read transaction. Thread-safe."""

    def __init__(self, description: bytes) -> None:
        self.description = description
        self.file = msgpack.decode(description, type=FileDescription)
        self._idle: list[LocalReader] = []
        self._is_closed = False

    def run[T](self, work: Callable[[LocalReader], T]) -> T:
        """Runs `work` with a connection of its own."""
        reader, is_intact = self._take(), False
        try:
            with reader.lock:
                result = work(reader)
            is_intact = True
            return result
        except Refused, Stopped:
            is_intact = True
            raise
        finally:
            if is_intact and not (reader.has_more_rows or reader.is_closed) and len(self._idle) < _MAX_IDLE_READERS:
                self._idle.append(reader)
                if self._is_closed:
                    self.close_idle()
            else:
                reader.close()

    def _take(self) -> LocalReader:
        while (reader := self._pop()) is not None:
            if not reader.is_closed:
                return reader
            reader.close()
        return LocalReader(self.file)

    def _pop(self) -> LocalReader | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def close_idle(self) -> None:
        while (reader := self._pop()) is not None:
            reader.close()

    def close(self) -> None:
        """Running queries may finish."""
        self._is_closed = True
        self.close_idle()


def _before_fork() -> None:
    _opening.acquire()
    for reader in list(_open_readers):
        reader.close()


os.register_at_fork(before=_before_fork, after_in_parent=_opening.release, after_in_child=_opening.release)


def forks_without_hooks() -> bool:
    """Returns whether this is uWSGI's master, whose workers could not use a file that it has open."""
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and hasattr(uwsgi, "worker_id") and not uwsgi.worker_id()
