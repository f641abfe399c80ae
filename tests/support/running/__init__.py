"""Runs processes, the CLI and the manual's code."""
