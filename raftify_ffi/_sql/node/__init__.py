"""The node's side of SQL. `pages/` replicates pages, and `legacy/` also builds on the other modules.

- `open_database.py` is the interface of both. `write_lock.py` orders the leader's writers, and `limits.py` limits them.
- `lock_holder.py` has the open transaction, which operators can see and end.
- `queries.py` schedules queries, `watches.py` finds the watched ones that a write affects, and `workers.py` has threads.
- `transfers.py` sends results in batches, and `backlog.py` keeps waiting queries from blocking them.
"""
