"""Locks, elections, groups, barriers and partitions, which are all built on leases."""

from ..._util.lazy_exports import export_lazily

# Pickles of earlier releases look for these names here.
export_lazily(__name__, {"state": ("Claimant", "Holder")})
