"""The fixture `failure`, which runs a failover test twice: with a killed node, and with a silent one.

A killed node closes its connections, so its clients notice immediately. A silent one, like a machine that has lost
power, keeps them open and replies to nothing.

In the silent case, nothing but the client's own failover may end a wait for a node of `raft_cluster`: its relay answers
the keepalive pings, and default deadlines are longer than any test. So a call that waits for the node hangs, or raises
at the deadline that the test has given it. A stopped process has no relay, so there the keepalive works as in production.
"""

from typing import Any

import pytest

from raftify_ffi._client import client_caller
from raftify_ffi._model import watch
from raftify_ffi.kit._queues import consumer
from support.faults.silent_links import PingAnsweringLinks, SilencingLinks
from support.harness import LoopNode
from support.running.processes import Process

_NEVER_S = 86_400.0

#: Runs the silent case of a test in the gate too.
silent_in_gate = pytest.mark.parametrize("failure", ["killed", "silent"], indirect=True)


class Failure:
    """Makes nodes fail in one of the two ways."""

    def __init__(self, is_silent: bool) -> None:
        self.is_silent = is_silent

    def fail_process(self, process: Process) -> None:
        """Kills or pauses a process, without waiting for the failover. To restart a paused one, kill it first."""
        if self.is_silent:
            process.pause()
        else:
            process.kill()

    async def fail(self, node: LoopNode[Any]) -> None:
        """Makes a node of `raft_cluster` fail, without waiting for the failover. `restart` brings it back."""
        if not self.is_silent:
            return await node.kill(settle=False)
        _links_of(node).silent |= {node.id}
        await node.raft.close(timeout=0)

    async def restart(self, node: LoopNode[Any]) -> None:
        links = _links_of(node)
        await links.drop(node.id)
        links.silent -= {node.id}
        await node.start()


def _links_of(node: LoopNode[Any]) -> SilencingLinks:
    links = node._cluster._links
    if not isinstance(links, SilencingLinks):  # the cluster was started without the fixture
        links.__class__ = SilencingLinks
    return links


@pytest.fixture(params=["killed", pytest.param("silent", marks=pytest.mark.deep)])
def failure(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Failure:
    if request.param == "silent":
        monkeypatch.setattr("raftify_ffi.testing._cluster.Links", PingAnsweringLinks)
        monkeypatch.setattr(client_caller, "_DEFAULT_TIMEOUT_S", _NEVER_S)
        monkeypatch.setattr(watch, "_LONG_POLL_S", _NEVER_S)
        monkeypatch.setattr(consumer, "MIN_WAIT_S", _NEVER_S)
        monkeypatch.setattr(consumer, "WAIT_S", _NEVER_S)
    return Failure(request.param == "silent")
