"""Compares the states of a cluster's nodes, whatever elections and pauses get in the way."""

from contextlib import suppress
from typing import Any

from raftify_ffi import RaftError
from support.harness import LoopCluster
from support.polling import until


async def compare_all(cluster: LoopCluster[Any]) -> None:
    """Returns once every node has hashed its whole state, and all are equal."""

    async def has_compared_all() -> bool:
        leader = await cluster.wait_settled()
        with suppress(RaftError):
            result = await leader.raft.verify()
            return not result.differences and len(result.last.compared) == len(cluster.nodes)
        return False

    await until(has_compared_all)
