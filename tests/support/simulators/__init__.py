"""Deterministic simulators for the kit and for SQL's write lock."""
