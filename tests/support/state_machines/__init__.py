"""Stores and replicated classes that tests of several areas use."""
