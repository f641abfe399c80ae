"""What a node does for a `Replicated` class."""
