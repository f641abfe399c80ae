"""Helpers that the `test_faults_calls.py` files share."""

from collections.abc import Awaitable, Callable
from typing import Any

from raftify_ffi import (
    Raft,
)
from support.state_machines.stores import KeyValue

SHORT = 0.5


async def build_new_node(raft: Raft[Any]) -> None:
    ticket = await Raft.request_id(raft.addr, timeout=SHORT)
    Raft.build(ticket.reserved_id, "127.0.0.1:9", KeyValue(), raft.config)


#: The calls that any node accepts.
CALLS: list[tuple[str, Callable[[Raft[Any]], Awaitable[Any]]]] = [
    ("propose", lambda raft: raft.propose(b"a=1", timeout=SHORT)),
    ("propose_many", lambda raft: raft.propose_many([b"a=1", b"b=1"], timeout=SHORT)),
    ("read", lambda raft: raft.read(timeout=SHORT)),
    ("transfer_leader", lambda raft: raft.transfer_leader(timeout=SHORT)),
    ("members.add", lambda raft: raft.members.add(9, "127.0.0.1:9", timeout=SHORT)),
    ("members.remove", lambda raft: raft.members.remove(2, timeout=SHORT)),
    ("leave", lambda raft: raft.leave(timeout=SHORT)),
    ("wait_for", lambda raft: raft.wait_for(leader=True, timeout=SHORT)),
    ("request_id", build_new_node),
]
