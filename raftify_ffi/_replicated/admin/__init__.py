"""Reads and changes the stored rows of a running cluster, without the application's code (S32, roles).

- `calls.py`: the queries and their results. The commands are in `datastore/repairs.py`.
- `client.py`: makes those calls.
- `reads.py`: answers the queries on a node. `sources.py`: presents the state of any class to it as encoded values.

Each call starts with `ADMIN_PREFIX`, for which the engine requires the admin role. It checks only the first bytes, so a
machine must never look for that prefix within another call.
"""
