"""How the versions of a `Replicated` class relate to each other.

- `history.py`: which calls the active version accepts.
- `results.py` and `result_fields.py`: results for callers of another version.
- `class_checks.py`: what a version's hash does not cover.
- `preflight.py`: what is checked before an activation is proposed. `sources.py`: syntax trees.
- `moved_zones.py`: which activations must wait until tables keep time zones.
- `schema.py`: the differences between two schemas, and what to write for them.
- `declarations.py`: the annotations as the application has written them, for that advice.
"""
