"""Compares the primitives of `raftify_ffi.kit` with the servers commonly used for the same tasks: etcd with its
client aetcd, and Redis with redis-py."""
