"""Compares the primitives of `raftify_ffi.kit` with the servers commonly used for the same tasks: etcd with its
client aetcd, and Redis with redis-py."""

import sys
from pathlib import Path

# The package `support` has what the benchmarks share with the tests.
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
