"""What a node does for a datastore beyond `_node/classes/`, such as the check of its schema."""
