"""The size of an application's plain fields, for the state quota.

- `estimate.py`: the size estimate. `walk.py`: the measurement that corrects it.
- `admission.py`: the leader's verdicts. `command_cost.py`: what a large call costs. `frees_space.py`: the calls that are
  accepted at the quota.
"""
