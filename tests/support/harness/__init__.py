"""The tests' clusters. `tests/README.md` explains how to use them.

- `profile.py`: the settings that nodes and clients share.
- `settled.py`: the definition of a settled cluster.
- `loop.py`: the back end for nodes in the test's event loop. `rafts.py` runs plain `Raft` objects there.
- `process_cluster.py`: the back end for processes. `programs.py` has what they run, and `remote.py` observes them.
- `plugin.py`: fails a test on a traceback or an exit, and adds `reports.py`'s statuses and the logs to a failure.
"""

from .loop import LoopCluster, LoopNode, wait_settled
from .process_cluster import ProcessCluster, ProcessNode
from .profile import QUICK_ELECTIONS, SLOW_ELECTIONS, STABLE_LEADER, free_addrs, process_settings, quick_config, url_of
from .programs import Launch, Program, peer_list, script, serve
from .rafts import elect, nodes_at, nodes_in_one_loop, one_node, running, wait_for_repair
from .remote import wait_settled_at

__all__ = [
    "QUICK_ELECTIONS",
    "SLOW_ELECTIONS",
    "STABLE_LEADER",
    "Launch",
    "LoopCluster",
    "LoopNode",
    "ProcessCluster",
    "ProcessNode",
    "Program",
    "elect",
    "free_addrs",
    "nodes_at",
    "nodes_in_one_loop",
    "one_node",
    "peer_list",
    "process_settings",
    "quick_config",
    "running",
    "script",
    "serve",
    "url_of",
    "wait_for_repair",
    "wait_settled",
    "wait_settled_at",
]
