"""The monitoring port of `run` and `raftify_cli serve`: metrics, probes and a read-only status page."""
