"""The state of a `Raft`, which all its methods share."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Generic, TypeVar, cast

from .._apply.byte_store import inspect_store
from .._errors import InvalidConfig
from .._ffi.logs import raft_log
from .._model.address import checked_address, checked_node_id
from .._model.config import Config
from .._model.native_config import invalid
from .._model.peers import checked_peers, learners_of
from .._model.status import Role, Status
from .._model.ticket import ClusterJoinTicket
from .._replicated.machine import machine_of
from .caller import NodeCaller
from .lifecycle import RunningNode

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
            raise invalid("cfg", config, "must be a Config")
        config = config or Config()
        config.validate()
        if (configured := config.raft_config.id) and configured != node_id:
            text = "node %d ignores the setting raft.id = %r, because it was given its own id; remove the setting"
            raft_log.warning(text, node_id, configured, extra={"node_id": node_id})
        #: The machine that keeps the state if the store derives from `Replicated`.
        self._machine = machine_of(store)
        #: The store as the node calls it.
        self._node_store = self._machine or inspect_store(store)
        self._peers = checked_peers(peers if peers is not None else config.initial_peers)
        if self._peers and node_id in self._peers and len(learners_of(self._peers)) == len(self._peers):
            raise InvalidConfig(
                f"peers: {self._peers!r} has only learners, so no leader could be elected; at least one peer must be "
                "a voter",
                field="peers",
                value=peers,
            )
        self._caller = NodeCaller(self._node_id, config, store, self._machine)
        self._join_ticket: ClusterJoinTicket | None = None
        self._logger: object = None
        self._starting: asyncio.Task[None] | None = None
        #: The background task for a store that derives from `Replicated` (`rollout.py`).
        self._tending: asyncio.Task[None] | None = None
        #: The task that replaces lost voters, if that is enabled.
        self._replacing: asyncio.Task[None] | None = None

    #: Whether `run()` returns only when the node stops, as on a node created by `bootstrap`. Otherwise it returns once
    #: the node is running.
    _run_to_the_end = False

    def is_finished(self) -> bool:
        """Returns whether the node has stopped, for any reason."""
        return self._running.ended.is_set() if self._running is not None else self._caller.is_closed

    @property
    def store(self) -> S:
        """The store that the node was built with. While an older version of a `Replicated` class is active, this is an
        instance of the older class.
        """
        return cast("S", self._caller.state())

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
        return self._caller.config

    def reconfigure(self, config: Config) -> None:
        """Changes the settings of a running node: `raft.reconfigure(Config.from_toml(…))`.

        You can change `request_timeout`, `conf_change_request_timeout`, `snapshot_entries`, `snapshot_bytes`,
        `snapshot_interval`, `trailing_entries` and `verify_interval`.

        Raises:
            InvalidConfig: Another setting differs. Nothing was changed.
        """
        node = self._caller.node()
        changed = self.config.changes_to(config)
        for name, value in changed.items():
            node.change_setting(name, value)
        node.take_timeout(config.request_timeout)
        self._caller.config = config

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

    @property
    def _running(self) -> RunningNode | None:
        return self._caller.running

    @property
    def _change_timeout(self) -> float:
        return self.config.conf_change_request_timeout
