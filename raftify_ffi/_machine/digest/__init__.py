"""State digests of a `Replicated` class.

- `passes.py`: the digest callback.
- `walk.py`: the walk through the state. `values.py`: the canonical form of its values.
"""
