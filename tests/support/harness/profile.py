"""The settings of the tests' nodes and clients. On a loaded machine, no deadline passes and the leader stays.

A test of a timeout passes its own value.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from raftify_ffi import Config, RaftConfig, testing
from support.polling import TIMEOUT

DEADLINES = dict.fromkeys(["request_timeout", "conf_change_request_timeout", "hung_write", "hung_program"], TIMEOUT)

#: The default `raft_config` of `quick_config`. A stall must last 3 s to start an election.
STABLE_LEADER = RaftConfig(election_tick=100, max_election_tick=130, heartbeat_tick=2)
#: For a test that waits for many elections, and passes whenever they happen. The timeout is 0.3 s.
QUICK_ELECTIONS = RaftConfig(election_tick=10, heartbeat_tick=2)
#: For a test whose leader must not step down while it is cut off. The timeout is 6 s.
SLOW_ELECTIONS = RaftConfig(election_tick=200, heartbeat_tick=2)

default_elections = STABLE_LEADER


def quick_config(log_dir: Path | str, **settings: Any) -> Config:
    """Returns the profile with the short ticks of the public `quick_config`."""
    return testing.quick_config(log_dir, **{**DEADLINES, "raft_config": default_elections, **settings})


def process_settings(nodes: int = 3, **settings: Any) -> dict[str, Any]:
    """Returns the profile for `Config.from_dict` or a TOML file. It keeps the product's tick of 0.1 s."""
    # A single node cannot lose its leadership, but waits for an election timeout at its first start.
    elections = {"election_tick": 30, "max_election_tick": 40} if nodes > 1 else {"election_tick": 10}
    return {**DEADLINES, "raft": elections, **settings}


def url_of(addrs: Iterable[str], prefix: str = "", timeout: float = TIMEOUT) -> str:
    """Returns the URL for a client of these nodes."""
    first, *others = addrs
    path = f"/{prefix}" if prefix else ""
    return f"raftify://{first}{path}?timeout={timeout:g}" + "".join(f"&node={addr}" for addr in others)


def free_addrs(count: int) -> list[str]:
    """Returns addresses that are not in use."""
    return [f"127.0.0.1:{port}" for port in testing.free_ports(count)]
