"""Hashes a state in slices, for comparison with the other nodes (S25, state digests)."""
