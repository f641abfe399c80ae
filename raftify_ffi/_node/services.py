"""What a node does for its store, beyond passing it the engine's requests."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from .._apply.applier import Applier
from .._errors import RaftError
from .._ffi.node import NativeNode
from .._ffi.node_status import NativeStatus
from .._model.config import Config
from .._model.store_interface import Store
from .leadership import Member
from .node_caller import NodeCaller
from .running import RunningNode
from .store_reports import StoreReports


class NodeAccess(NamedTuple):
    """What the services may use of their node."""

    node: RunningNode
    config: Config
    reports: StoreReports
    #: Stops the node, because its store has failed.
    fail: Callable[[Exception], None]


class StoreServices:
    """The services of one run of a node, in the order of their use. This class serves SQL.

    `byte_services.py` has those for a byte-level store, and `classes/class_services.py` those for a `Replicated` class.
    Used on the home loop.
    """

    #: Whether a graceful stop has the phase `FINAL_SNAPSHOT`, in which it calls `before_stop`.
    takes_final_snapshot = False

    def __init__(self, access: NodeAccess, store: Store) -> None:
        self._node = access.node
        self.store = store
        #: The applier calls this when it has made progress. It is final after `attach`.
        self.on_progress: Callable[[], None] = access.node.progress.set

    # ---- starting ----------------------------------------------------------------------------------------------------

    async def open(self, directory: Path, check_free: Callable[[Path], None]) -> dict[str, object]:
        """Called before each attempt of the engine to open the directory. Returns settings for the engine.

        `check_free` raises `DirectoryInUse` if another node holds the directory.
        """
        return {}

    def attach(self, native: NativeNode, status: NativeStatus) -> None:
        """Called when the engine has opened the directory, before there is an applier."""

    async def before_serving(self, applier: Applier) -> None:
        """Called on the applier's task, before the store's first request."""

    def spawn_tasks(self, raft: Member, caller: NodeCaller) -> list[asyncio.Task[None]]:
        """Called when the node has started. The tasks must end when it stops."""
        return []

    # ---- running -----------------------------------------------------------------------------------------------------

    async def wait_for_state(self) -> None:
        """Returns once the store has its initial state."""

    def reconfigure(self, config: Config) -> None:
        """Called on any thread with the node's new settings."""

    def note_restore(self, index: int) -> None:
        """Called when the engine asks for the restore of a snapshot."""

    def note_exceptions(self, text: str) -> None:
        """Called on any thread with a summary of the store's exceptions.

        For a byte-level store, an exception is the usual answer to a malformed command, so the status omits it.
        """

    def check_stale_read(self) -> None:
        """Raises if the application must not see the state."""

    # ---- stopping ----------------------------------------------------------------------------------------------------

    async def before_stop(self, timeout: float) -> None:
        """Takes the final snapshot, while the engine still runs. It may be cancelled."""

    def explain(self, error: RaftError, fault: BaseException | None) -> RaftError:
        """Returns the error that has stopped the node, with the store's fault or with advice."""
        error.__cause__ = fault
        return error

    async def after_stop(self, applier: Applier, timeout: float) -> None:
        """Called when the engine and the applier have stopped, if the node still holds its directory."""

    async def close(self) -> None:
        """Closes the store. Also called after a failed start."""
        await self.store.close()
