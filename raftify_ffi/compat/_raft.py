"""`Raft` as in raftify-py 0.1.29 and later."""

import asyncio
import copy
import os
from collections.abc import Generator, Mapping
from typing import Any, cast

from .._ffi.durations import Duration
from .._ffi.logs import loggers_of
from .._ffi.timeouts import DEFAULT, Timeout
from .._model.config import Config
from .._model.credentials import Credential, FilePath
from .._model.peers import Peers
from .._model.ticket import contacts_of
from .._model.tls import TlsConfig
from .._node import raft as _node
from .._raftify_py.aliases import also
from .._util.lazy_call import Call
from ._node import RaftNode
from ._peers import ClusterJoinTicket, as_ticket, ticket_for


class Raft[S](_node.Raft[S]):
    """A node of a Raft cluster, as in raftify-py.

    `run()` starts the node when it is called, even if it is awaited later:

        tasks.append(raft.run())
        await raft.join([ticket])
        await asyncio.gather(*tasks)

    Awaiting it waits until the node stops, and raises the error that stopped it, if any. Cancelling the waiting task
    closes the node.

    If `initial_peers` or the node's ticket lists a different address for this node than `raft_addr`, other nodes
    connect to that address, and the node listens on `raft_addr`.
    """

    _run_to_the_end = True

    def __init__(
        self,
        node_id: int,
        raft_addr: str,
        store: S,
        config: Config | None = None,
        peers: Mapping[int, str] | None = None,
    ) -> None:
        super().__init__(node_id, raft_addr, store, config, peers)
        members: Mapping[int, str] = self._peers or {}
        ticket = ticket_for(node_id, raft_addr)
        reached = members.get(self.node_id) or (ticket.raft_addr if ticket is not None else "")
        if reached and reached != raft_addr and raft_addr not in members.values():
            self._raft_addr = str(reached)
            self._caller.config = copy.copy(self.config)
            self.config.listen_addr = self.config.listen_addr or raft_addr

    @classmethod
    @also(addr="raft_addr")
    def bootstrap[T](
        cls, node_id: int, raft_addr: str, fsm: T, config: Config | None = None, logger: object = None
    ) -> Raft[T]:
        """Creates a node. Call `run()` to start it.

        The members come from `Config.initial_peers`. Without them, the node bootstraps a single-node cluster, whatever
        its id, unless this process has a ticket for that id: then the node waits for `join`. Log messages go to
        `logger`.
        """
        raft = cast("type[Raft[T]]", cls)(node_id, raft_addr, fsm, config)
        raft._logger = logger
        if raft._peers is None:
            raft._peers = raft._without_initial_members()
        return raft

    def _without_initial_members(self) -> Peers:
        """Returns the peers of a node without initial members: itself if it bootstraps a cluster, or else the members
        in its ticket, which it contacts until it has joined."""
        ticket = ticket_for(self._given_id, self._raft_addr)
        if ticket is not None:
            return contacts_of(ticket, self.node_id, self._raft_addr)
        directory = os.path.join(self.config.log_dir, f"node-{self.node_id}")
        if self.node_id != 1 and not (os.path.exists(directory) or os.path.exists(os.path.expanduser(directory))):
            loggers_of(self._logger)["raft"].warning(
                "node %d is bootstrapping a new cluster, because it has neither initial_peers nor a join ticket "
                "(Raft.request_id)",
                self.node_id,
            )
        return Peers({self.node_id: self._raft_addr})

    @classmethod
    @also(addr="raft_addr", fsm="store", config="cfg")
    def build[T](  # type: ignore[override]  # it takes `config` as an alias
        cls,
        node_id: int,
        raft_addr: str,
        store: T,
        cfg: Config | None = None,
        peers: Mapping[int, str] | object = None,
        initial_peers: Mapping[int, str] | None = None,
        *,
        logger: object = None,
    ) -> Raft[T]:
        """Creates a node without starting it. The argument order of versions up to 0.1.36 is accepted too: `build(id,
        addr, store, cfg, logger, peers)`."""
        if peers is not None and not isinstance(peers, Mapping):
            peers, logger = None, peers
        raft = cast("type[Raft[T]]", cls)(node_id, raft_addr, store, cfg, peers if peers is not None else initial_peers)
        raft._logger = logger
        return raft

    @classmethod
    @also(addr="raft_addr")
    def bootstrap_cluster[T](
        cls,
        node_id: int,
        raft_addr: str,
        fsm: T,
        config: Config | None = None,
        logger: object = None,
        initial_peers: Mapping[int, str] | None = None,
    ) -> Raft[T]:
        """Creates a node, like `build`. Versions 0.1.37 to 0.1.42 use this name for the first node, and
        `new_follower` for all others."""
        return cls.build(node_id, raft_addr, fsm, config, initial_peers, logger=logger)

    new_follower = bootstrap_cluster

    def run(self, *, timeout: Duration | None = None) -> Call[None]:
        """Starts the node immediately, and returns an awaitable that waits until it stops. `timeout` limits only
        startup.
        """
        self._start_in_background(timeout)
        return _Run(asyncio.ensure_future(super().run()))

    def get_raft_node(self) -> RaftNode:
        """Returns a new `RaftNode`, the handle for calls on this node."""
        return RaftNode(self)

    @staticmethod
    async def request_id(
        *addrs: object,
        raft_addr: str | None = None,
        peer_addr: str | None = None,
        timeout: Timeout = DEFAULT,
        tls: TlsConfig | None = None,
        secret: Credential | None = None,
        secret_file: FilePath | None = None,
        insecure: bool | None = None,
        log_dir: str | os.PathLike[str] | None = None,
    ) -> ClusterJoinTicket:
        """Reserves an id in a running cluster, and returns the ticket that a new node joins with.

        Call it as `request_id(raft_addr, peer_addr)` or `request_id(peer_addr)`. Some releases take a logger after the
        addresses, which is ignored here. Pass the `log_dir` of the node's `Config`, so that a new node gets an error
        from this call if the cluster is unavailable.
        """
        given = [addr for addr in addrs if isinstance(addr, str)]
        return as_ticket(
            await _node.Raft.request_id(
                *given,
                raft_addr=raft_addr,
                peer_addr=peer_addr,
                timeout=timeout,
                tls=tls,
                secret=secret,
                secret_file=secret_file,
                insecure=insecure,
                log_dir=log_dir,
            )
        )

    @staticmethod
    async def member_bootstrap_ready(*_: object) -> None:
        """Does nothing, because initial members find each other. Kept for compatibility."""


class _Run(Call[None]):
    """Wraps an already running task as a coroutine."""

    __slots__ = ("_task",)

    def __init__(self, task: asyncio.Task[None]) -> None:
        self._task = task

    def __await__(self) -> Generator[Any, Any]:
        return self._task.__await__()

    def throw(self, *raised: Any) -> Any:
        if self._task.cancel():
            # This also applies if it is cancelled before it is first awaited. It completes once the node has stopped.
            return self.send(None)
        return super().throw(*raised)
