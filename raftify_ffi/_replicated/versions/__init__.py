"""Versions of a `Replicated` class.

- `history.py`: which calls the active version accepts. `upgrades.py`: upgrade checks.
- `activation.py`: building the state of the next version. `carry_over.py`: the fields that a migration keeps.
- `preflight.py`: what is checked before an activation is proposed.
- `row_defaults.py`: the defaults of a table's older rows. `results.py`: results for callers of another version.
- `hashes.py`: how members compare their definitions of a version. `class_checks.py`: what the hash does not cover.
- `inactive_fields.py`: added fields before their version is active.
- `fingerprint.py`, `code_walk.py`, `sources.py` and `python_quirks.py`: hashes of command bodies.
- `code_hashes.py`: their comparison.
- `schema.py` and `releases.py`: the differences between two releases, and what to write for them.
- `_node/changed_code.py` and `_node/release_gate.py`: what a node does about those.
"""
