"""`Raft`: a node, its lifecycle and its background work."""
