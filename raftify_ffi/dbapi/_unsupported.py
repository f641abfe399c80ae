"""Rejects the attributes of `sqlite3` that this driver lacks. Python would let you set them, without any effect."""

import sqlite3
from typing import Final, NoReturn

_NEEDS_LOCAL_CONNECTION: Final = (
    *("backup", "blobopen", "deserialize", "enable_load_extension", "getconfig", "getlimit"),
    *("interrupt", "iterdump", "load_extension", "serialize", "set_authorizer", "set_progress_handler"),
    *("set_trace_callback", "setconfig", "setlimit"),
)
_CONNECTION_ATTRIBUTES: Final = ("autocommit", "isolation_level", "text_factory", "total_changes")


class UnsupportedAttribute(sqlite3.NotSupportedError, AttributeError):
    """It is an `AttributeError`, so that `hasattr` returns False."""


class _Rejected:
    """A descriptor that can be neither read nor set."""

    def __init__(self, message: str) -> None:
        self._message = message

    def __get__(self, *_: object) -> NoReturn:
        raise UnsupportedAttribute(self._message)

    def __set__(self, *_: object) -> NoReturn:
        raise UnsupportedAttribute(self._message)


def rejecting_unsupported[C: type](cls: C) -> C:
    """Decorates the connection and the cursor. Applications can still add attributes with other names."""
    for name in _NEEDS_LOCAL_CONNECTION:
        reason = "it needs a local SQLite connection; open a node's file with sqlite3 to read it"
        if name.endswith("load_extension"):
            reason = "SQL runs on the nodes; load the extension there, with `serve --sql --extension`"
        setattr(cls, name, _Rejected(f"{cls.__name__}.{name} is not supported, because {reason}"))
    for name in _CONNECTION_ATTRIBUTES:
        if name not in vars(cls):
            setattr(cls, name, _Rejected(f"{cls.__name__}.{name} does not exist; use cursor.connection.{name}"))
    return cls
