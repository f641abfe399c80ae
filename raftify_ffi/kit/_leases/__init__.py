"""Locks, elections, groups, barriers and partitions, which are all built on leases."""

from .state import Claimant, Holder

# Pickles of earlier releases look for these classes here.
__all__ = ["Claimant", "Holder"]
