"""Helpers for the tests of the clients and the CLI."""
