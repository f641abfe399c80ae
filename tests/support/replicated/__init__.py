"""Helpers for the tests of replicated classes."""
