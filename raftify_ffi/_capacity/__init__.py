"""The owner of a node's memory and disk. It knows nothing of the stores that use them.

- `host.py`: what the machine gives this process. `plan.py`: how a node shares that out.
- `admission.py`: whether a node can afford a large command or result. `object_sizes.py`: what its values cost.
- `ledger.py`: the size of a state. `limits.py`: its quotas. `eviction.py`: what gives way to them.
"""
