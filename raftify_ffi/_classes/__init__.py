"""What datastores and deterministic classes share (docs/classes.md). None of it runs a class on a node."""
