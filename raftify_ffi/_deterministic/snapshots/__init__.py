"""Writes the application's object to a snapshot, and restores it. Start with `object_snapshots.py`."""
