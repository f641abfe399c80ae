"""Locks, elections, groups, barriers and partitions, which are all built on leases."""

# Pickles of earlier releases look for these names here.
lazy from .state import Claimant as Claimant
lazy from .state import Holder as Holder
