"""`SqliteStore`: a replicated SQLite database.

- Callers: `database.py` and `transactions.py` are the handles, `calls.py` batches concurrent writes, and `scripts.py`
  splits scripts. `write_gate.py` keeps waiting writes from blocking a commit.
  `sessions.py` emulates a connection for the DB-API module and the shell, and `dumps.py` describes a
  database as SQL.
- `format.py`: the encoding of commands, entries, queries and replies. It is stored in logs, and must never change.
- `store.py`: the store that a node uses. `leader.py` runs a write before it is logged, within `limits.py`, and checks
  it with `controls.py` and `commit_check.py`. `writer.py` applies entries, and `format1.py` applies format 1 commands.
  `zeroed_changes.py` reproduces the results of a leader of release 0.2.0.
- `statements.py` runs statements. `syntax.py` classifies them, `rules.py` restricts them, `functions.py` makes them
  deterministic, and `plans.py` decides whether they need a thread of `workers.py`. `regexp.py` implements `REGEXP`.
- `file.py`: the file. `checkpoints.py` and `syncs.py`: its write-ahead log and syncs. `copies.py`: snapshots.
- `queries.py`: queries. `watches.py`: which watched queries a write affects.
"""
