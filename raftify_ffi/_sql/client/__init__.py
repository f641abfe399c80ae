"""The caller's side of SQL.

- `database.py` and `transactions.py` are the handles. `calls.py` batches concurrent writes, and `scripts.py` splits
  scripts. `attempts.py` sends a transaction's requests, and `replay.py` repeats them after a rollback. `write_gate.py`
  keeps waiting writes from blocking a commit.
- `queries.py` receives the batches of a query's result, and `results.py` holds them.
- `sessions.py` emulates a connection for the DB-API module and the shell, with `pragmas.py` and `like.py`.
  `blocking_sessions.py` runs sessions on a shared client.
"""
