"""`SqliteStore`: an SQLite database that is the same on every node.

- `store.py`: the store, as a node uses it. `database.py`: what programs call.
- `scripts.py`: the statements of an SQL script.
- `calls.py`: sends what many tasks write at the same time as one command.
- `format.py`: the bytes of commands, queries and answers. They are in logs, and never change.
- `commands.py`: runs commands, many in one transaction. `statements.py`: the statements of one.
  `rules.py`: what they may do. `functions.py`: SQL functions that come to the same on every node.
  `row_ids.py`: the one row id that is refused.
- `file.py`: the file and the connection that writes to it. `checkpoints.py`: its write-ahead log.
  `syncs.py`: has the disk write it bit by bit.
- `copies.py`: snapshots. `queries.py`: queries.
"""

from __future__ import annotations

from .database import BlockingDatabase, Database
from .format import Rows
from .store import SqliteStore

__all__ = ["BlockingDatabase", "Database", "Rows", "SqliteStore"]
