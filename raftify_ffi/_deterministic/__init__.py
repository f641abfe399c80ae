"""Deterministic classes, whose commands every node runs."""
