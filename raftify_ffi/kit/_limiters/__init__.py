"""Cluster-wide rate limits."""
