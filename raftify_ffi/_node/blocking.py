"""`BlockingRaft`: the blocking client, with a node in place of the async client on its thread."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, NoReturn

from .._calls.caller import caller_of
from .._client.blocking import BlockingClient, BlockingWithin, Run
from .._client.blocking_watch import BlockingWatch
from .._client.client import RaftServiceClient, client_for
from .._client.client_threads import ClientThreads
from .._client.endpoint import Endpoint
from .._context.moment import RUNNING
from .._errors import Closed, Forked, LeadershipLost, RaftError, RaftTimeout, plain_copy
from .._ffi.durations import Duration
from .._ffi.timeouts import DEFAULT, Timeout, milliseconds, seconds
from .._model.config import DEFAULT_DRAIN_TIMEOUT_S, Config
from .._model.credentials import Credential, Credentials, FilePath
from .._model.events import Event, EventStream
from .._model.native_config import checked
from .._model.status import Status
from .._model.ticket import ClusterJoinTicket
from .._model.tls import TlsConfig
from .blocking_leadership import BlockingLeadership
from .join import ClusterJoin
from .probes import not_ready
from .raft import Raft
from .requested_ids import request_id, split_addresses

#: How much longer than its timeout `readyz` waits for the node's thread.
_PROBE_SLACK_S: Final = 0.5


class _NodeThread(ClientThreads):
    """The thread of a node. Unlike a client, a node cannot be created again in a forked child."""

    runs_node = True
    async_advice = "`async with Raft.build(…) as raft:` and await its calls"

    def __init__(self, raft: Raft[Any]) -> None:
        super().__init__(lambda: raft, allow_in_event_loop=False)
        self._raft, self._thread, config = raft, self.here(), raft.config
        drain_timeout = config.drain_timeout or DEFAULT_DRAIN_TIMEOUT_S
        self._thread.exit_timeout += config.shutdown_snapshot_timeout + config.request_timeout + drain_timeout

    async def start(self, start_node: Callable[[], Awaitable[None]]) -> None:
        await start_node()
        self._watcher = asyncio.create_task(self._end_with_node())

    async def _end_with_node(self) -> None:
        """Keeps this object alive, so that the node outlives the application's last reference, as a `Raft` does."""
        with suppress(RaftError):  # the thread stays, so that calls raise the reason
            await self._raft.wait()
            self.is_closed = True
            self._thread.end()

    def run[T](
        self,
        what: str,
        work: Callable[[Endpoint], Awaitable[T]],
        *,
        must_finish: bool = False,
        limit: float | None = None,
    ) -> T:
        if not self._thread.belongs_here():
            raise Forked("this node belongs to the parent process; in the child, use connect_blocking(raft.addr)")
        if self._is_inside_node():
            raise RaftError(
                f"{what} would deadlock inside a command, query or callback; call it after that has returned"
            )
        if self.is_closed:
            self._thread.block_daemon_at_exit()
            raise self.closed_error()
        return super().run(what, work, must_finish=must_finish, limit=limit)

    def closed_error(self) -> RaftError:
        error = Closed(f"node {self._raft.node_id} is closed", committed=False)
        node = self._raft._running
        return error if node is None else node.explain(error)

    def _is_inside_node(self) -> bool:
        return self._thread.is_current() or RUNNING.asks

    def close(self) -> None:
        if self._is_inside_node():
            return self._thread.end()  # the node cannot stop until the caller has returned
        super().close()


class _Events(BlockingWatch[Event]):
    """Unlike the results of a query, events end when the node is closed."""

    def __init__(self, run: Run, stream: EventStream, timeout: float | None) -> None:
        super().__init__(run, lambda _: stream)
        self._timeout = timeout

    def __next__(self) -> Event:
        try:
            return self.next(self._timeout)
        except Closed:
            raise StopIteration from None

    def next(self, timeout: Duration | None = None) -> Event:
        try:
            return super().next(timeout)
        except StopAsyncIteration:
            raise Closed("the node has stopped, so it has no more events") from None


class BlockingRaft[S](BlockingClient):
    """A node that runs on its own thread. Start one with `Raft.build_blocking` or `BlockingRaft.join_cluster`.

    It has the calls of `Raft` and `BlockingClient`, and is thread-safe. It runs until the end of its `with` block, until
    `close()`, or until the interpreter exits. Ctrl-C interrupts a call, and leaves its outcome unknown.
    """

    _threads: _NodeThread

    def __init__(self, raft: Raft[S], *, _start: Callable[[], Awaitable[None]] | None = None) -> None:
        self._raft = raft
        self._threads = thread = _NodeThread(raft)
        self._run = thread.run
        try:
            self._run("build_blocking()", lambda _: thread.start(_start or raft.run))
        except BaseException:
            self.close()
            raise

    def _run_on_node[T](self, what: str, work: Callable[[Raft[S]], Awaitable[T]]) -> T:
        """Like `_run`, for a call that a client lacks."""
        return self._run(what, lambda _: work(self._raft))

    def _run_on_client[T](self, what: str, work: Callable[[RaftServiceClient], Awaitable[T]]) -> T:
        """Sends a call that `Raft` lacks to the node's own address."""

        async def with_client(raft: Raft[S]) -> T:
            if raft.is_finished():
                raise self._threads.closed_error()
            async with client_for(caller_of(raft), raft.addr) as client:
                return await work(client)

        return self._run_on_node(what, with_client)

    def __enter__(self) -> BlockingRaft[S]:
        return self

    def close(self, *, timeout: Timeout = DEFAULT) -> None:
        """Stops the node and releases its directory, like `Raft.close`."""
        milliseconds(timeout)  # reject an invalid timeout on the caller's thread
        if (thread := self._threads.existing()) is not None:
            raft = self._raft  # a finalizer holds the thread, so a reference to `self` would never be freed
            thread.close_subject = lambda _: raft.close(timeout=timeout)
        self._threads.close()

    def wait(self, *, timeout: Duration | None = None) -> None:
        """Waits until the node stops, like `Raft.wait`."""
        with suppress(Closed):
            self._run_on_node("wait()", lambda raft: raft.wait(timeout=timeout))

        # The thread is gone if the node was closed after it had failed.
        node = self._raft._running
        failure = None if node is None else node.ended.peek()
        if failure is not None:
            raise plain_copy(failure)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a node cannot be pickled; pass connect_blocking(raft.addr) to the other process instead")

    def __repr__(self) -> str:
        return repr(self._raft).replace("Raft", "BlockingRaft", 1)

    # ---- these answer even while the node's thread is blocked --------------------------------------------------------

    @property
    def node_id(self) -> int:
        """The id of this node in its cluster."""
        return self._raft.node_id

    @property
    def addr(self) -> str:
        """The address at which other nodes and clients reach this node."""
        return self._raft.addr

    @property
    def config(self) -> Config:
        """The settings of the node."""
        return self._raft.config

    @property
    def status(self) -> Status:  # type: ignore[override]  # a node needs no request for it
        """This node's current view of itself and the cluster, like `Raft.status`."""
        return self._raft.status

    def is_finished(self) -> bool:
        """Returns whether the node has stopped, for any reason."""
        return self._raft.is_finished()

    def metrics(self) -> str:
        """Returns the node's metrics in the Prometheus text format, for a `/metrics` endpoint."""
        return self._raft.metrics()

    def healthz(self) -> tuple[int, str]:
        """Returns the HTTP status and body for a liveness probe, like `Raft.healthz`."""
        return self._raft.healthz()

    def readyz(self, *, timeout: Duration = 1.0) -> tuple[int, str]:
        """Returns the HTTP status and body for a readiness probe, like `Raft.readyz`.

        If the store blocks the node's thread, this returns 503 half a second after `timeout`.
        """
        limit = seconds(timeout, None)
        if limit is not None:
            limit += _PROBE_SLACK_S
        try:
            return self._run("readyz()", lambda _: self._raft.readyz(timeout=timeout), limit=limit)
        except RaftTimeout:
            return 503, f"the event loop of node {self.node_id} is blocked; look for a slow command or read"
        except Closed:
            return not_ready(self.status, is_closed=True)

    # ---- calls -------------------------------------------------------------------------------------------------------

    def within(self, timeout: Timeout = DEFAULT, *, session: bool = True) -> BlockingWithin:
        """Sets the deadline for a call, like `Raft.within`."""
        milliseconds(timeout)
        return BlockingWithin(self._run, timeout, None, checked("session", "flag", session))

    def read[T](self, fn: Callable[[S], T], *, timeout: Timeout = DEFAULT) -> T:
        """Returns `fn(store)` as a linearizable read. `fn` runs on the node's thread, so return a copy."""
        return self._run_on_node("read()", lambda raft: raft.read(fn, timeout=timeout))

    def stale_read[T](self, fn: Callable[[S], T]) -> T:
        """Returns `fn(store)` without contacting the cluster. `fn` runs on the node's thread, so return a copy."""

        async def read(raft: Raft[S]) -> T:
            await raft._caller.wait_for_whole_state()
            return raft.stale_read(fn)

        return self._run_on_node("stale_read()", read)

    def reconfigure(self, config: Config) -> None:
        """Changes the settings of the running node, like `Raft.reconfigure`."""
        self._run_function("reconfigure()", lambda: self._raft.reconfigure(config))

    def events(self, *, timeout: Duration | None = None) -> BlockingWatch[Event]:
        """Returns an iterator over this node's events, like `Raft.events`. It ends when you close it or the node."""
        return _Events(self._run, self._run_function("events()", self._raft.events), seconds(timeout, None))

    def _run_function[T](self, what: str, function: Callable[[], T]) -> T:
        async def work(_: object) -> T:
            return function()

        return self._run(what, work)

    @contextmanager
    def leadership(self, *, timeout: Duration | None = None) -> Iterator[BlockingLeadership]:
        """Returns a context manager that waits up to `timeout` for this node to become the leader.

        If the node has lost leadership, the end of the block raises `LeadershipLost`. The wait raises `Closed` once the
        node is closed.

        Example:
            ```python
            with raft.leadership() as leadership:
                while not leadership.wait_lost(60):
                    send_report(fencing_token=leadership.term)
            ```
        """

        async def become_leader(raft: Raft[S]) -> int:
            async with raft.leadership(timeout=timeout) as term:
                return term

        leadership = BlockingLeadership(self._run_on_node("leadership()", become_leader), lambda: self.status)
        yield leadership
        if leadership.lost:
            self._threads.here().block_daemon_at_exit()
            raise LeadershipLost(
                f"node {self.node_id} is no longer the leader of term {leadership.term}; call leadership() again to "
                "wait for its next term"
            )

    @staticmethod
    def request_id(
        *addrs: str,
        raft_addr: str | None = None,
        peer_addr: str | None = None,
        timeout: Timeout = DEFAULT,
        tls: TlsConfig | None = None,
        secret: Credential | None = None,
        secret_file: FilePath | None = None,
        insecure: bool | None = None,
        log_dir: str | os.PathLike[str] | None = None,
    ) -> ClusterJoinTicket:
        """Reserves an id in a running cluster, and returns the ticket for `join`, like `Raft.request_id`."""
        own_addr, peers = split_addresses(addrs, raft_addr, peer_addr)
        credentials = Credentials.of(tls, secret=secret, secret_file=secret_file, insecure=insecure).as_node()
        with BlockingClient(*peers, **credentials.arguments()) as client:
            request = partial(request_id, raft_addr=own_addr, timeout=timeout, log_dir=log_dir)
            return client._run_on_client("request_id()", request)

    @staticmethod
    def join_cluster[T](
        raft_addr: str,
        store: T,
        cfg: Config | None = None,
        *,
        seeds: Sequence[str],
        timeout: Timeout = DEFAULT,
        replace: int | None = None,
    ) -> BlockingRaft[T]:
        """Starts a node on its own thread as a member of an existing cluster, like `Raft.join_cluster`."""
        join = ClusterJoin(Raft, raft_addr, store, cfg, seeds, timeout, replace)
        with BlockingClient(*seeds, **join.credentials.arguments()) as client:
            ticket = client._run_on_client("join_cluster()", join.get_ticket)

        raft = join.build(ticket)
        return BlockingRaft(raft, _start=partial(join.start, raft, ticket))

    # ---- generated from `Raft` by tools/generate_blocking.py; do not edit --------------------------------------------

    def wait_for(
        self, *, leader: bool = False, applied: int | None = None, timeout: Timeout = DEFAULT, ready: bool = False
    ) -> Status:
        """Waits until all the given conditions hold at the same time, and returns the node's status.

        See `Raft.wait_for` for details.
        """
        return self._run_on_node(
            "wait_for()", lambda raft: raft.wait_for(leader=leader, applied=applied, timeout=timeout, ready=ready)
        )

    def step_down(self, *, timeout: Timeout = DEFAULT) -> None:
        """Gives up leadership without naming a successor. The members then elect a leader."""
        self._run_on_node("step_down()", lambda raft: raft.step_down(timeout=timeout))

    def join(
        self, ticket: ClusterJoinTicket | Sequence[ClusterJoinTicket] | None = None, *, timeout: Timeout = DEFAULT
    ) -> None:
        """Adds this node to the cluster that issued the ticket.

        See `Raft.join` for details.
        """
        self._run_on_node("join()", lambda raft: raft.join(ticket, timeout=timeout))

    def leave(self, *, timeout: Timeout = DEFAULT) -> None:
        """Permanently removes this node from its cluster. Its id cannot be reused.

        See `Raft.leave` for details.
        """
        self._run_on_node("leave()", lambda raft: raft.leave(timeout=timeout))
