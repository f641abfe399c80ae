"""Code that only exists for compatibility with raftify-py and with earlier releases."""
