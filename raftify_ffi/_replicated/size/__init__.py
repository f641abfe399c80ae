"""The state quota of a `Replicated` class.

- `estimate.py`: the size estimate. `walk.py`: the measurement that corrects it.
- `frees_space.py`: the calls that are accepted at the quota.
"""
