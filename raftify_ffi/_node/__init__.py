"""`Raft`: a node, its lifecycle and its background work."""

# Pickles of earlier releases look for these names here.
lazy from .raft import Raft as Raft
lazy from .raft import wait_for_termination as wait_for_termination
