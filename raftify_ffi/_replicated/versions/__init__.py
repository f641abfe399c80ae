"""Versions of a `Replicated` class.

- `history.py`: which calls the active version accepts. `upgrades.py`: upgrade checks.
- `activation.py`: building the state of the next version.
- `hashes.py`: how members compare their definitions of a version. `class_checks.py`: what the hash does not cover.
- `inactive_fields.py`: added fields before their version is active.
- `fingerprint.py` and `python_quirks.py`: hashes of command bodies. `_node/changed_code.py`: reports about them.
"""
