"""A DB-API 2.0 (PEP 249) driver for a cluster of `SqliteStore`s. It behaves like `sqlite3`, and raises its exceptions.

Example:
    ```python
    db = dbapi.connect("raftify://ann:7001?node=bob:7001&node=eve:7001")
    with db:
        db.execute("INSERT INTO stock VALUES (?, ?)", ("chair", 4))
    db.close()
    ```
"""

from datetime import datetime as Timestamp
from sqlite3 import (
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    Binary,
    DatabaseError,
    DataError,
    Date,
    DateFromTicks,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Row,
    Time,
    TimeFromTicks,
    TimestampFromTicks,
    Warning,
    register_adapter,
    register_converter,
    sqlite_version,
    sqlite_version_info,
)

from ._connection import LEGACY_TRANSACTION_CONTROL, Connection, Cursor, connect

apilevel = "2.0"
#: Threads may share the module and connections, but not cursors.
threadsafety = 2
paramstyle = "qmark"

# PEP 249's type objects. No column compares equal to them, because SQLite's values have types and its results do not.
STRING, BINARY, NUMBER, DATETIME, ROWID = str, bytes, float, Timestamp, int

__all__ = [
    "BINARY", "DATETIME", "LEGACY_TRANSACTION_CONTROL", "NUMBER", "PARSE_COLNAMES", "PARSE_DECLTYPES", "ROWID",
    "STRING", "Binary", "Connection", "Cursor", "DataError", "DatabaseError", "Date", "DateFromTicks", "Error",
    "IntegrityError", "InterfaceError", "InternalError", "NotSupportedError", "OperationalError", "ProgrammingError",
    "Row", "Time", "TimeFromTicks", "Timestamp", "TimestampFromTicks", "Warning", "apilevel", "connect", "paramstyle",
    "register_adapter", "register_converter", "sqlite_version", "sqlite_version_info", "threadsafety",
]  # fmt: skip
