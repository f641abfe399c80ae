"""Runs commands on the leader, and turns each into a log entry or a rejection. Start with `batch.py`."""
