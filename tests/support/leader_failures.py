"""The fixture `failure`, which runs a failover test twice: with a killed node, and with a silent one.

A killed node closes its connections, so its clients notice immediately. A silent one, like a machine that has lost
power, keeps them open and replies to nothing.

In the silent case, nothing but the client's own failover may end a wait for that node: keepalives are off, and default
deadlines are longer than any test. So a call that waits for the node hangs, or raises at the deadline that the test
has given it.
"""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import suppress
from typing import Any

import pytest

from raftify_ffi._client import client_caller
from raftify_ffi._model import watch
from raftify_ffi.kit._queues import consumer
from raftify_ffi.testing import Node
from raftify_ffi.testing._links import Links

_NEVER_S = 86_400.0

#: Runs the silent case of a test in the gate too.
silent_in_gate = pytest.mark.parametrize("failure", ["killed", "silent"], indirect=True)


class Failure:
    """Makes nodes fail in one of the two ways."""

    def __init__(self, is_silent: bool) -> None:
        self.is_silent = is_silent

    def fail_process(self, pid: int) -> None:
        """Kills or stops a child process. To restart a stopped one, kill it first."""
        os.kill(pid, signal.SIGSTOP if self.is_silent else signal.SIGKILL)
        with suppress(ChildProcessError):  # asyncio has already reaped it
            os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    async def fail(self, node: Node[Any]) -> None:
        """Makes a node of `raft_cluster` fail. It then counts as not running, and `restart` brings it back."""
        if not self.is_silent:
            return await node.kill()
        _SilencingLinks.of(node).silent.add(node.id)
        await node.raft.close(timeout=0)

    async def restart(self, node: Node[Any]) -> None:
        links = _SilencingLinks.of(node)
        await links.drop(node.id)
        links.silent.discard(node.id)
        await node.start()


class _SilencingLinks(Links):
    """Relays that can hold back everything from and to a node, including its clients' traffic."""

    silent: set[int]

    @classmethod
    def of(cls, node: Node[Any]) -> _SilencingLinks:
        links = node._cluster._links
        if not isinstance(links, cls):
            links.silent = set()
            links.__class__ = cls
        return links

    async def _hold(self, link: Any) -> None:
        if link.to in self.silent or link.speaker in self.silent:
            await asyncio.Event().wait()  # until the connection is dropped

    async def _connection(self, link: Any, *streams: Any) -> None:
        await self._hold(link)
        await super()._connection(link, *streams)

    async def _whole(self, link: Any) -> None:
        await super()._whole(link)
        await self._hold(link)


@pytest.fixture(params=["killed", pytest.param("silent", marks=pytest.mark.deep)])
def failure(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Failure:
    if request.param == "silent":
        monkeypatch.setenv("RAFTIFY_TEST_NO_KEEPALIVE", "1")
        monkeypatch.setattr(client_caller, "_DEFAULT_TIMEOUT_S", _NEVER_S)
        monkeypatch.setattr(watch, "_LONG_POLL_S", _NEVER_S)
        monkeypatch.setattr(consumer, "WAIT_S", _NEVER_S)
    return Failure(request.param == "silent")
