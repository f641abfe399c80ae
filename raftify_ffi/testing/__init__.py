"""Test clusters and determinism checks for your state machine (docs/testing.md).

`Cluster` runs several nodes in one process, and can kill them or partition the network. `check` finds commands that
are not deterministic.

Internal modules:

- `_cluster.py`: in-process clusters. `_links.py`: their network links, which can be cut.
- `_alarms.py`: the alarms of a datastore without a node.
- `_states.py`: formats states as text. `_equality.py`: compares a cluster's states.
- `_check.py`: `check`. `_script.py`: its commands and messages. `_replay.py`: the runs in its processes.
  `_trace.py`: traces the lines that a command runs.
- `_rehearsal.py`: `raftify_cli rehearse`. `_programs.py`: locates its releases.
  `_replay_log.py`: replays a log in a process. `_deployment.py`: the checks for a datastore.
- `_process.py`, `_worker.py`: processes with a different environment. `_clock.py`: a shifted clock. `_alone.py`: a
  state machine without a node. `_jobs.py`: the jobs of a datastore without one.
"""

from ._alarms import advance_time, pending_alarms
from ._check import CheckFailed, CheckWarning, check
from ._cluster import Cluster, Node, RaftClusters, quick_config
from ._jobs import jobs_of
from ._ports import free_ports
from ._script import Call, at, call

__all__ = [
    "Call",
    "CheckFailed",
    "CheckWarning",
    "Cluster",
    "Node",
    "RaftClusters",
    "advance_time",
    "at",
    "call",
    "check",
    "free_ports",
    "jobs_of",
    "pending_alarms",
    "quick_config",
]
