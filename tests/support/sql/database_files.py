"""Opens the database file of a node that runs in the test's process."""

import sqlite3
import sys
from pathlib import Path

from support.plugins.skips import not_applicable


def connect_beside_node(path: Path) -> sqlite3.Connection:
    if sys.platform != "linux":
        not_applicable("only on Linux do two copies of SQLite in one process see each other's locks")
    return sqlite3.connect(path)
