"""Compares the releases of an application (S29, changed code).

- `fingerprint.py`, `application.py`, `code_walk.py` and `python_quirks.py`: hashes of command bodies.
- `code_hashes.py`: their comparison. `comparison.py`: all differences between two releases.
- `_node/changed_code.py` and `_node/release_gate.py`: what a node does about those.
"""
