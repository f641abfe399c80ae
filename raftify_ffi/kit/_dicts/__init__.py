"""Shared dicts."""
