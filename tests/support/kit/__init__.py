"""Helpers for the tests of the kit and its adapters."""
