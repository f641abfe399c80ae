"""Locks, elections, groups, barriers and partitions, which are all built on leases."""
