"""Helpers for the tests of programs that use this library (docs/guides/testing-your-store.md).

- `_cluster.py`: clusters in one process. `_links.py`: their links, which can be cut. `_clusters.py`:
  the value of the pytest fixture.
- `_states.py`: states as text. `_equality.py`: the comparison of a cluster's states.
- `_check.py`: `check`, which finds commands that do not come to the same everywhere. `_script.py`:
  its commands and messages. `_replay.py`: the runs in its processes. `_trace.py`: the lines of a
  command.
- `_rehearsal.py`: `raftify_cli rehearse`. `_recording.py`: the snapshot and the commands of a
  directory. `_session_table.py`: the commands that were sent twice. `_replay_log.py`: the run in a
  process.
- `_process.py`, `_worker.py`: processes with other surroundings. `_clock.py`: another clock.
  `_alone.py`: a state machine without a node.
"""

from __future__ import annotations

from ._check import CheckFailed, check
from ._cluster import Cluster, Node, quick_config
from ._clusters import RaftClusters
from ._ports import free_ports
from ._script import Call, at, call

__all__ = [
    "Call",
    "CheckFailed",
    "Cluster",
    "Node",
    "RaftClusters",
    "at",
    "call",
    "check",
    "free_ports",
    "quick_config",
]
