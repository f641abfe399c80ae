"""Replicates SQL as the pages that the leader's writes have changed."""
