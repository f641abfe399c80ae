"""`Source`: how a machine presents the application's fields to admins, as encoded values."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple, Protocol

from .._classes.admin_calls import FieldInfo, ListedKind, ScanIndex
from .._errors import Refused
from .._tables.byte_table import ByteTable

#: The limit of a field that is not a table. Commands wait while it is encoded.
MAX_FIELD_BYTES: Final = 4 << 20


class StoredIndex(Protocol):
    @property
    def failure(self) -> str | None:
        """Why the index lacks some rows, if it does."""

    def scan(self, where: str, call: ScanIndex, low: bytes, high: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Yields the position and the key of each row that the call selects, within this range of positions.

        Raises `Refused` if its bounds do not fit the fields.
        """


class StoredTable(NamedTuple):
    rows: ByteTable
    #: Adds the recorded defaults that the field's type does not have.
    completed: Callable[[bytes], bytes] = bytes
    #: By the names of their fields.
    indexes: Mapping[tuple[str, ...], StoredIndex] = {}


class Source(Protocol):
    kind: ListedKind
    #: The entries of `retired=`, sorted.
    retired: list[str]
    #: Whether each field is a table, by its name.
    is_table: dict[str, bool]

    def describe(self, name: str) -> FieldInfo: ...

    def table(self, name: str) -> StoredTable: ...

    def value(self, name: str) -> bytes:
        """Returns a field that is not a table."""


def field_too_large(where: str) -> Refused:
    text = f"{where} is too large to be read from a running node, because commands would wait for that; read a backup"
    return Refused(text, code="raftify.too_large")
