"""Compares a release with the recorded schema, and stores the result of a migration. Start with `compatibility.py`."""
