"""The node's side of SQL. `pages/` replicates pages, and `legacy/` also builds on the other modules.

- `open_database.py` is the interface of both, and `limits.py` limits their writes.
- `write_lock.py` decides which writer may run, with `slow_clients.py`. `leader.py` carries its decisions out.
- `lock_holder.py` has the open transaction, which operators see and end through `lock_monitor.py`.
- `queries.py` schedules queries, `watches.py` finds the watched ones that a write affects, and `workers.py` has threads.
- `transfers.py` sends results in batches, and `backlog.py` keeps waiting queries from blocking them.
"""
