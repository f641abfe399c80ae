"""Types and argument names that only exist for programs written against raftify-py."""
