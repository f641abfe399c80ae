"""Runs a store's commands, queries and snapshots on the event loop."""
