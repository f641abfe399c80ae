"""Three SQL nodes on a thread of their own, and faults that strike at a chosen request of a client's transaction."""

import asyncio
import contextlib
import random
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any

from raftify_ffi import ConnectionFailed, RaftError
from raftify_ffi._client.client_caller import ClientCaller
from raftify_ffi._sql.format import Action, read_request
from raftify_ffi.kit import SqliteStore
from support.harness import LoopCluster, url_of
from support.plugins.leader_failures import Failure
from support.polling import until

#: Elections are slow, so they are rare.
_CLUSTER_FAULTS = ["transfer", "kill", "silence", "partition", *["idle timeout"] * 8]
_CLIENT_FAULTS = ["signal before", "signal after", "deadline", "lost reply"] * 6


class Nodes:
    """The cluster. Its event loop keeps running while the test's own thread blocks or handles a signal."""

    def __init__(self, loop: asyncio.AbstractEventLoop, directory: Path) -> None:
        self._loop = loop
        self.cluster = LoopCluster(
            lambda node_id: SqliteStore(directory / f"{node_id}.db", idle_timeout=600), directory, drain_timeout=0.01
        )

    def start[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    @property
    def url(self) -> str:
        return url_of(self.cluster.addrs.values())

    async def suffer(self, fault: str) -> None:
        """Causes a fault, and waits until the cluster has a leader again."""
        leader = await self.cluster.wait_for_leader()
        if fault == "idle timeout":
            if (tx := leader.store._node.opened.leader._open) is not None:
                tx.idle_deadline = 0
        elif fault == "transfer":
            with contextlib.suppress(RaftError):  # an election can interfere
                await leader.raft.transfer_leader()
        elif fault in ("kill", "silence"):
            await Failure(is_silent=fault == "silence").fail(leader)
        else:
            with self.cluster.partition([leader]):
                await self.cluster.wait_for_leader()
        await self.cluster.wait_for_leader()

    async def restart_failed(self) -> None:
        for node in self.cluster.nodes:
            if not node.is_running:
                await Failure(is_silent=True).restart(node)


@contextlib.contextmanager
def running_nodes(directory: Path) -> Iterator[Nodes]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    nodes = Nodes(loop, directory)
    try:
        nodes.start(nodes.cluster.__aenter__()).result()
        try:
            yield nodes
        finally:
            nodes.start(nodes.cluster.close()).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


class Faults:
    """Wraps `ClientCaller.propose`. While it is armed, it causes one fault."""

    def __init__(self, nodes: Nodes, choices: random.Random) -> None:
        self._nodes, self._choices = nodes, choices
        self._log: list[str] = []
        #: Interrupts the application's pending call. It runs on the client's event loop.
        self.interrupt: Callable[[], object] = lambda: None
        self._fault = ""
        #: The fault strikes at the commit, or after this many other requests.
        self._requests_left = 0
        self._delay_s = 0.0
        self._pending: list[Future[None]] = []

    @contextlib.contextmanager
    def armed(self, log: list[str]) -> Iterator[None]:
        """Causes a random fault in the block, unless it sends too few requests."""
        choose, self._log = self._choices.choice, log
        self._fault = choose([*_CLUSTER_FAULTS, *_CLIENT_FAULTS])
        self._requests_left, self._delay_s = choose([0, 1, 2, 3, 4, 5, 6, 8, 99, 99, 99]), choose([0, 0.001, 0.003])
        try:
            yield
        finally:
            self._fault = ""
            while self._pending:
                self._pending.pop().result()
                self._nodes.start(self._nodes.restart_failed()).result()

    def strike_next(self, fault: str) -> None:
        self._fault, self._requests_left, self._delay_s = fault, 0, 0.0

    def wrapped(self) -> Callable[..., Awaitable[bytes]]:
        propose = ClientCaller.propose

        async def with_fault(caller: ClientCaller, data: bytes, timeout: Any, *rest: Any, **named: Any) -> bytes:
            request = read_request(data)
            send = partial(propose, caller, data, **named)
            if self._fault and request is not None and request.action is not Action.HEARTBEAT:
                self._requests_left -= 1
                if self._requests_left < 0 or request.action is Action.COMMIT:
                    fault, self._fault = self._fault, ""
                    self._log.append(f"fault at {request.action.name}: {fault}")
                    return await self._strike(fault, lambda limit=timeout: send(limit, *rest))
            return await send(timeout, *rest)

        return with_fault

    async def _strike(self, fault: str, send: Callable[..., Awaitable[bytes]]) -> bytes:
        if fault in _CLUSTER_FAULTS:
            self._pending.append(pending := self._nodes.start(self._nodes.suffer(fault)))
            if not self._delay_s:  # otherwise the request races with the fault
                await until(pending.done)
            return await send()
        if fault == "deadline":
            return await send(self._delay_s + 0.001)
        if fault == "signal before":
            self.interrupt()
            return await send()
        reply = await send()
        if fault == "lost reply":
            raise ConnectionFailed("the reply was lost", committed=None)
        self.interrupt()
        return reply
