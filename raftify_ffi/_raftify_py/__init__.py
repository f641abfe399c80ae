"""Code that exists only for the programs of raftify-py."""
