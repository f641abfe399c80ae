"""Reaches the C functions of the SQLite that `sqlite3` uses, for settings that the module does not offer."""

import ctypes
import sqlite3
import sys


def sqlite_library() -> ctypes.CDLL:
    return ctypes.CDLL(getattr(sys.modules["_sqlite3"], "__file__", None))


def handle_of(db: sqlite3.Connection) -> ctypes.c_void_p:
    """Returns the `sqlite3 *` of a connection, which CPython keeps in the object's first field."""
    return ctypes.c_void_p.from_address(id(db) + object.__basicsize__)
