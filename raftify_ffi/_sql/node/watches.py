"""Tracks which tables each watched query reads, so that a write reruns only the queries that it can affect."""

import hashlib
import struct
from typing import Final

from ..._errors import Refused
from ..commands import read_query
from .queries import MAX_KNOWN_SQL_LENGTH, Queries

#: The index is cleared at this size, which is above a node's limit on concurrent watches.
_MAX_WATCHES: Final = 20_000
#: It is also cleared once it holds this many characters of SQL.
_MAX_SQL_LENGTH: Final = 8 << 20


class Watches:
    """The `WatchIndex` of one node. A query is registered from before it runs until a change is reported for it."""

    def __init__(self) -> None:
        #: The engine's latest token for the hash of each encoded query, by its SQL.
        self._tokens: dict[str, dict[bytes, int]] = {}
        self._count = self._sql_length = 0
        #: The tables written since the last report. None if anything may have changed.
        self._written: set[str] | None = set()
        self.queries: Queries | None = None

    def add(self, token: int, data: bytes) -> None:
        if self._count >= _MAX_WATCHES or self._sql_length > _MAX_SQL_LENGTH:
            self._tokens, self._count, self._sql_length, self._written = {}, 0, 0, None
        try:
            sql = read_query(data).sql
        except Refused:
            return  # a malformed query fails whatever the data is
        if len(sql) > MAX_KNOWN_SQL_LENGTH:
            sql = ""  # its tables are unknown, so every write affects it
        same, key = self._tokens.setdefault(sql, {}), hashlib.blake2b(data, digest_size=16).digest()
        self._sql_length += 0 if same else len(sql)
        self._count += key not in same
        same[key] = token

    def committed(self, tables: set[str] | None) -> None:
        self._written = None if tables is None or self._written is None else self._written | tables

    def changed_by(self, commands: int) -> bytes | None:
        written, self._written = self._written, set()
        if written is None or self.queries is None:
            self._tokens, self._count, self._sql_length = {}, 0, 0
            return None
        if not self._tokens:
            return b""
        tokens: list[int] = []
        for sql in list(self._tokens):
            tables = self.queries.tables_of(sql)
            if tables is None or not written.isdisjoint(tables):
                tokens += self._tokens.pop(sql).values()
                self._sql_length -= len(sql)
        self._count -= len(tokens)
        return struct.pack(f"<{len(tokens)}Q", *tokens)
