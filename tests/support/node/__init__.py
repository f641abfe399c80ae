"""Helpers for the tests of the node, its applier and the bridge."""
