"""What a node needs from its database, whether the log carries statements or pages."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

from ..._model.digests import StateDigest
from ..._model.store_interface import Apply, Batch
from .leader import Leader
from .limits import WriteLimits
from .queries import Queries
from .watches import Watches


class StoreSettings(NamedTuple):
    """The arguments of an `SqliteStore`, after it has checked them."""

    path: Path
    limits: WriteLimits
    #: The application's function that defines SQL functions on each new connection.
    on_connect: Callable[[Any], object] | None
    #: The version of Python's SQLite, and the SQLite version of each store version that replicates statements.
    sqlite: str
    versions: dict[int, str]
    skip_schema_check: bool


class OpenDatabase(ABC):
    """The database of a running node. Its methods are those of `Store`."""

    leader: Leader[Any]

    def __init__(self, queries: Queries, watches: Watches) -> None:
        self.queries = watches.queries = queries
        self._watches = watches

    @property
    @abstractmethod
    def applied_index(self) -> int:
        """The index that the file records."""

    @property
    @abstractmethod
    def size_bytes(self) -> int: ...

    @abstractmethod
    def apply(self, batch: Batch) -> Apply | Awaitable[Apply]: ...

    @abstractmethod
    def reached(self, index: int) -> None: ...

    @abstractmethod
    def snapshot(self) -> AsyncIterator[bytes]: ...

    @abstractmethod
    async def digest(self, cursor: bytes) -> StateDigest: ...

    @abstractmethod
    async def _replace_content(self, chunks: Iterable[bytes]) -> None: ...

    @abstractmethod
    async def _close_file(self) -> None: ...

    def interrupt(self) -> None:
        self.leader.is_interrupted = True

    def _committed(self, tables: set[str] | None) -> None:
        """Called with the written tables, or None if anything may have changed."""
        self._watches.committed(tables)
        if tables is None:
            self.queries.schema_changed()

    async def restore(self, chunks: Iterable[bytes]) -> None:
        self.queries.end_transactions()
        self.leader.forget_transaction()
        self._committed(None)
        try:
            await self._replace_content(chunks)
        finally:
            self._committed(None)

    async def close(self) -> None:
        """Closes the file. Running queries continue, unless they were closed."""
        self.queries.end_transactions()
        self._committed(None)
        self.leader.close()
        await self._close_file()
