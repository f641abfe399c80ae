"""The state of a `Raft`, and the access to its running node that all its methods share."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Generic, TypeVar, cast

from .._apply.byte_store import inspect_store
from .._client.abandoned_batches import AbandonedBatches
from .._errors import (
    Closed,
    InvalidArgument,
    InvalidConfig,
)
from .._ffi.logs import raft_log
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._model.address import checked_address, checked_node_id
from .._model.config import Config
from .._model.peers import checked_peers, learners_of
from .._model.status import Role, Status
from .._model.ticket import ClusterJoinTicket
from .._replicated.machine import machine_of
from .initial_state import first_state
from .lifecycle import RunningNode
from .read import Read

S = TypeVar("S")


class RaftBase(Generic[S]):
    """The attributes and properties of `Raft`."""

    def __init__(
        self,
        node_id: int,
        raft_addr: str,
        store: S,
        config: Config | None = None,
        peers: Mapping[int, str] | None = None,
    ) -> None:
        self._node_id = checked_node_id(node_id)
        self._raft_addr = checked_address(raft_addr, "raft_addr")
        if config is not None and not isinstance(config, Config):
            raise InvalidConfig(f"cfg: {config!r} must be a Config", field="cfg", value=config)
        self._config = config or Config()
        self._config.validate()
        if (configured := self._config.raft_config.id) and configured != node_id:
            raft_log.warning(
                "node %d ignores the setting raft.id = %r, because it was given its own id; remove the setting",
                node_id,
                configured,
                extra={"node_id": node_id, "term": None},
            )
        self._store = store
        #: The machine that keeps the state if the store derives from `Replicated`.
        self._machine = machine_of(store)
        #: The store as the node calls it.
        self._node_store = self._machine or inspect_store(store)
        self._peers = checked_peers(peers if peers is not None else self._config.initial_peers)
        if self._peers and node_id in self._peers and len(learners_of(self._peers)) == len(self._peers):
            raise InvalidConfig(
                f"peers: {self._peers!r} has only learners, so no leader could be elected; at least one peer must be "
                "a voter",
                field="peers",
                value=peers,
            )
        self._running: RunningNode | None = None
        self._closed = False
        self._join_ticket: ClusterJoinTicket | None = None
        self._logger: object = None
        self._starting: asyncio.Task[None] | None = None
        #: The background task for a store that derives from `Replicated` (`rollout.py`).
        self._tending: asyncio.Task[None] | None = None
        self._abandoned = AbandonedBatches()
        #: The task that replaces lost voters, if that is enabled.
        self._replacing: asyncio.Task[None] | None = None

    #: Whether `run()` returns only when the node stops, as on a node created by `bootstrap`. Otherwise it returns once
    #: the node is running.
    _run_to_the_end = False

    def is_finished(self) -> bool:
        """Returns whether the node has stopped, for any reason."""
        return self._running.ended.is_set() if self._running is not None else self._closed

    @property
    def store(self) -> S:
        """The store that the node was built with. While an older version of a `Replicated` class is active, this is an
        instance of the older class.
        """
        return self._state()

    def _state(self) -> S:
        return self._store if self._machine is None else cast("S", self._machine.state)

    @property
    def node_id(self) -> int:
        """The id of this node in its cluster."""
        return self._node_id

    @property
    def addr(self) -> str:
        """The address at which other nodes reach this one. If you passed port 0, it has the assigned port once the node
        is running.
        """
        return self._running.addr if self._running is not None else self._raft_addr

    @property
    def config(self) -> Config:
        """The settings of the node."""
        return self._config

    def reconfigure(self, config: Config) -> None:
        """Changes the settings of a running node: `raft.reconfigure(Config.from_toml(…))`.

        You can change `request_timeout`, `conf_change_request_timeout`, `snapshot_entries`, `snapshot_bytes`,
        `snapshot_interval`, `trailing_entries` and `verify_interval`.

        Raises:
            InvalidConfig: Another setting differs. Nothing was changed.
        """
        node = self._node()
        changed = self._config.changes_to(config)
        for name, value in changed.items():
            node.change_setting(name, value)
        node.take_timeout(config.request_timeout)
        self._config = config

    @property
    def status(self) -> Status:
        """This node's current view of itself and the cluster.

        You can read it from any thread, inside the store's methods, and after the node has stopped.
        """
        if self._running is None:
            return Status(self._node_id, self._raft_addr, Role.STOPPED)
        return self._running.status()

    def __repr__(self) -> str:
        return f"<Raft node {self._node_id} at {self.addr}, {self.status.role}>"

    def _node(self) -> RunningNode:
        if self._running is None:
            if self._closed:
                raise Closed(f"node {self._node_id} is closed")
            raise InvalidArgument(f"node {self._node_id} is not running; call run() first, or use `async with`")
        self._running.bridge.check()
        return self._running

    def _open_node(self) -> RunningNode | None:
        """Returns the node, or None until startup has finished."""
        if self._running is None or not self._running.is_open:
            return None
        return self._node()

    @property
    def _change_timeout(self) -> float:
        return self._config.conf_change_request_timeout

    async def _begun(self) -> RunningNode:
        """Returns the running node. A task for `run()` may have been created without having run yet, so this first
        yields to the event loop once to let it begin.
        """
        if self._running is None and not self._closed:
            await asyncio.sleep(0)
        return self._node()

    async def _opened(self, timeout: Timeout, default: float | None = None) -> tuple[RunningNode, Timeout]:
        """Waits until startup has finished. Returns the node and the remaining timeout."""
        node = await self._begun()
        if not node.is_open:
            timeout = await node.opened(timeout, self._config.request_timeout if default is None else default)
        return node, timeout

    async def _with_state(self, timeout: Timeout) -> tuple[RunningNode, Timeout]:
        """Like `_opened`, but also waits for the initial state. For a `Replicated` class, that state comes from the
        log, not from this node's `__init__`.
        """
        node, timeout = await self._opened(timeout)
        if self._machine is not None:
            timeout = await first_state(node, self._machine, timeout, lambda: self.status)
        return node, timeout

    def _caught_up(self) -> Read[S, None]:
        """Returns a read that does not wait for the initial state. Awaiting it returns once this node has applied all
        previously acknowledged writes.
        """
        return Read(self._open_node, self._opened, self._state, None, DEFAULT)

    async def _request(self, function: Any, *arguments: Any, timeout: Timeout, default: float | None = None) -> Any:
        """Sends one request to the engine and returns its reply. `default` is the default deadline in seconds for this
        kind of request, if it is not `request_timeout`.
        """
        default = self._config.request_timeout if default is None else default
        seconds(timeout, None)  # reject an invalid timeout before anything is awaited
        node, left = await self._opened(timeout, default)
        return await node.request(function, *arguments, timeout=left, default=default)
