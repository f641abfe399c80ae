"""The size of an application's plain fields, for the state quota.

- `estimate.py`: the size estimate. `walk.py`: the measurement that corrects it.
"""
