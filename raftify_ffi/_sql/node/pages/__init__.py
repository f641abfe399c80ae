"""Replicates SQL as the pages that the leader's writes have changed.

- `database.py` applies entries, and takes snapshots and digests. `file.py` tracks the open file.
- `leader.py` runs writes within the limits of `space.py`, and `reader.py` runs queries.
- `native.py` is the binding of the bundled SQLite. `library.py` calls it, and `functions.py` is called back by it.
"""
