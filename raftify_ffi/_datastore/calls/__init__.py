"""Lets callers and nodes of different releases call each other. Start with `across_releases.py`."""
