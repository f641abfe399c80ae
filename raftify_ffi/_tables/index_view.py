"""What a table knows about its indexes. Only datastores have any, so `_datastore/indexes/` implements these."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Any, Protocol

type Prefix = tuple[Any, ...] | str | bytes | None


class IndexView[K, V](ABC):
    """The rows of a table in the order of an index, as `Table.by` returns them. Rows with equal values sort by key.

    `None` sorts first and NaN last, but `start` and `stop` exclude both. They raise `TypeError` instead of comparing a naive
    datetime with an aware one. In a command, a lookup sees the command's own changes, and returns the same objects as the
    table does.
    """

    __slots__ = ()

    @abstractmethod
    def get(self, *values: Any) -> V | None:
        """Returns the row that has these values, or None. The index must be `Unique`.

        Args:
            values: One for each field of the index. If any is None, so is the result.

        Raises:
            UniqueViolation: Several rows have these values, because they are older than the index.
        """

    @abstractmethod
    def scan(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: Prefix = None,
        reverse: bool = False,
        after: tuple[Any, ...] | None = None,
    ) -> Iterator[tuple[K, V]]:
        """Yields keys and rows. It costs only the rows that you consume, and yields none twice, even if you change them.

        To page in either direction, repeat the scan with the same arguments, and describe the last row that you saw in
        `after`.

        Args:
            start: The lowest values to include, also in reverse. This is a tuple for the first fields of the index, or
                just the value of the first one.
            stop: The lowest values to exclude, in the same form.
            prefix: Includes only the rows whose first fields equal the items of this tuple, or whose first field
                starts with this string or bytes.
            reverse: Starts at the highest values.
            after: A row's value for each field of the index, and then its key. Includes only the rows that follow it in the
                direction of the scan. It need not exist.

        Example:
            ```python
            @query
            def page(self, after: tuple[str, datetime, int] | None = None) -> list[tuple[int, Ticket]]:
                tickets = self.tickets.by("status", "opened")
                return list(islice(tickets.scan(prefix=("open",), reverse=True, after=after), 100))
            ```
        """

    @abstractmethod
    def scan_keys(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: Prefix = None,
        reverse: bool = False,
        after: tuple[Any, ...] | None = None,
    ) -> Iterator[K]:
        """Like `scan`, but yields only the keys of the rows. It decodes no rows, so a command holds none."""

    @abstractmethod
    def count(self, start: Any = None, stop: Any = None, *, prefix: Prefix = None) -> int:
        """Returns the number of rows that `scan` would yield. It decodes neither rows nor keys."""


class FieldIndexes(Protocol):
    """The indexes that a class declares for one of its tables."""

    def view(self, table: Any, fields: tuple[str, ...]) -> IndexView[Any, Any]:
        """Raises `TypeError` if no index has these fields."""
