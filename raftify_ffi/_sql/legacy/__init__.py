"""Statement-based replication: the log holds SQL, and every node runs it. This code is frozen.

- `database.py` joins the parts. `leader.py` runs a write before it is logged, and checks it with `commit_check.py`.
  `writer.py` applies entries, and `format1.py` applies format 1 commands. `zeroed_changes.py` reproduces the results of
  a leader of release 0.2.0, and `older_sqlite.py` those of an older SQLite, with the help of `handles.py`.
- `statements.py` runs statements. `rules.py` restricts them, `functions.py` makes them deterministic, and `plans.py`
  decides whether they need a thread. `reader.py` runs queries. `budget.py` measures what SQL uses.
- `file.py`: the file. `checkpoints.py` and `syncs.py`: its write-ahead log and syncs. `copies.py`: snapshots.
  `digests.py` and `digest_rows.py`: digests.
- `sql_text.py` rewrites statements, and `regexp.py` implements `REGEXP`.
- `switch/` checks that a node can switch to pages.
"""
