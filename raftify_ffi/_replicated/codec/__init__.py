"""Checks type annotations, and encodes and decodes the values of replicated classes."""
