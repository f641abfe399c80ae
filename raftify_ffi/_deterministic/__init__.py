"""Deterministic classes: the log has their calls, and every node runs their commands. Start with `machine.py`."""
