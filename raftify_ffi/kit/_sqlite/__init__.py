"""`SqliteStore`: a replicated SQLite database.

- `store.py`: the store that a node uses. `database.py`: the handles that applications use.
- `scripts.py`: splits an SQL script into statements.
- `calls.py`: batches concurrent writes into one command.
- `format.py`: the encoding of commands, queries and replies. It is stored in logs, and must never change.
- `commands.py`: runs commands, many per transaction. `statements.py`: runs the statements of one command. `rules.py`:
  what statements may do. `functions.py`: deterministic SQL functions. `row_ids.py`: rejects the largest row id.
- `file.py`: the file and its write connection. `checkpoints.py`: checkpoints its write-ahead log. `syncs.py`: syncs it
  incrementally.
- `copies.py`: snapshots. `queries.py`: queries.
"""

from __future__ import annotations

from .database import BlockingDatabase, Database
from .format import Rows
from .store import SqliteStore

__all__ = ["BlockingDatabase", "Database", "Rows", "SqliteStore"]
