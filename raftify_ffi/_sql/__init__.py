"""`SqliteStore`: a replicated SQLite database.

- Callers: `database.py` and `transactions.py` are the handles, `calls.py` batches concurrent writes, and `scripts.py`
  splits scripts. `attempts.py` sends a transaction's requests, and `replay.py` repeats them on a new leader.
  `write_gate.py` keeps waiting writes from blocking a commit.
- Connections: `sessions.py` emulates one for the DB-API module and the shell, with `pragmas.py` and `like.py`.
  `blocking_sessions.py` runs them on a shared client. `dumps.py` describes a database as SQL.
- `format.py`: the encoding of commands, entries, queries and replies. It is stored in logs, and must never change.
- `store.py`: the store that a node uses. `node_store.py` opens its file as an `open_database.py` of `pages/` or of
  `statements/`, and switches from one to the other.
- `syntax.py` classifies statements, `controls.py` checks those that control a transaction, and `limits.py` limits them.
  `workers.py` has the threads that run them. `regexp.py` implements `REGEXP`.
- `write_lock.py`: the leader's queue of writers. `queries.py`: the threads and transactions of queries.
- `watches.py`: which watched queries a write affects.
"""
