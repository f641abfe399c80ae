"""Runs a `Replicated` class on a node.

- `machine.py`: the store. `dispatch.py`: finding the command of a log entry.
- `class_facts.py`: what never changes about the class. `bootstrap.py`: its first state.
- `queries.py`: answering queries. `watch_index.py`: the results that a command may have changed.
- `verdicts.py`: which calls the leader accepts. `view.py`: the machine, for queries and verdicts.
- `activation.py`: switching to the next version. `next_state.py`: building its state.
- `slices.py` and `assigned_tables.py`: sharing the event loop meanwhile.
- `inactive_fields.py`: added fields before their version is active.
- `row_defaults.py`: the defaults of a table's older rows.
- `host.py`: what the machine uses of its node, including the hooks for the checks in `_checks/`: `code_checks.py`,
  `checkpoints.py` and `mistake_checks.py`.
"""
