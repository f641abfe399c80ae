"""Compares the releases of an application (S29, changed code).

- `hashing/`: the fingerprint, which has a hash for each command.
- `comparison.py`: all differences between two releases.
- `_node/changed_code.py` and `_node/release_gate.py`: what a node does about those.
"""
