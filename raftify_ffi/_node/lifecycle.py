"""One run of a node. It has four parts, each of which uses only those before it:

- `RunningNode` accepts calls, and has the status and the events.
- `StoreHost` opens the store, and passes it the engine's requests. Its `StoreServices` depend on the kind of store.
- `Shutdown` stops both.
- `Startup` starts both.

The node belongs to its home loop, the event loop on which `run()` was called. That loop's bridge keeps it alive until
it has stopped.
"""

import json
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from .._bridge.registry import nodes_and_clients, reap_closed_loops
from .._errors import ApplyError, InvalidConfig, RaftError, error_from_json
from .._ffi.constants import EVENT_CLOSED, EVENT_COMPLETION, EVENT_LOG, EVENT_NOTICE
from .._ffi.event_queue import Record
from .._ffi.logs import hand_over
from .._model.config import Config
from .._model.events import event_from_json
from .._telemetry.tracing import ApplySpans
from .._util.monkey_patching import in_notebook
from .directory_conflict import DirectoryConflict
from .driver import StoreDriver
from .running import RunningNode
from .shutdown import Shutdown
from .startup import Startup
from .store_host import StoreHost

#: Nodes on different threads may start at the same time.
_claiming_store: Final = threading.Lock()


class Lifecycle:
    """Creates the parts of a node, which begins its startup, and routes the bridge's calls to them."""

    def __init__(
        self,
        node_id: int,
        addr: str,
        driver: StoreDriver,
        config: Config,
        *,
        peers: Mapping[int, str] | None,
        logger: object,
        spans: ApplySpans | None,
    ) -> None:
        driver.check_start()
        self._given_addr = addr
        #: Whether this node may use the store object until it has stopped.
        self._has_store = False
        plan = driver.plan(node_id, peers or {}, config)

        self.node = RunningNode(node_id, addr, config.request_timeout, logger)
        self.host = StoreHost(self.node, driver.new_services, config, plan, spans)
        self.shutdown = Shutdown(self, self.node, self.host, config)
        conflict = DirectoryConflict(self.node.log, _is_held_here, lambda: self.node.stop.has_begun)
        self.startup = Startup(self, self.node, self.host, self.shutdown, config, peers, self._before_open, conflict)

    @property
    def can_be_retried(self) -> bool:
        """Whether startup has failed, and has released everything."""
        return self.startup.was_aborted and self.node.ended.is_set()

    async def _before_open(self, directory: Path) -> None:
        await self._close_predecessor(directory)

        original = self.host.store.application_object
        with _claiming_store:
            for other in _nodes_with(original):
                if other._has_store and other is not self:
                    raise _shared_store_error(original, other)
            self._has_store = True

    async def _close_predecessor(self, directory: Path) -> None:
        """Closes the node that an earlier run of the same notebook cell has started. Its variable is usually gone."""
        if not in_notebook():
            return

        for other in nodes_and_clients():
            if not isinstance(other, Lifecycle):
                continue
            if other.node.directory == str(directory) and other._given_addr == self._given_addr:
                self.node.log.warning("closing the node that was started earlier in %s, to start it again", directory)
                other.shutdown.close_gracefully(other.node.request_timeout)
                await other.shutdown.wait(other.node.request_timeout)

    # ---- the bridge's `Source` ---------------------------------------------------------------------------------------

    def on_record(self, record: Record) -> None:
        if record.kind == EVENT_LOG:
            hand_over(record.data, self.node.loggers)
        elif record.kind == EVENT_NOTICE:
            self.node.publish(event_from_json(record.data))
        elif record.kind == EVENT_CLOSED:
            error = None if record.status == 0 else error_from_json(record.data or {"code": record.status})
            self.shutdown.on_engine_stopped(error)
        elif record.kind == EVENT_COMPLETION:
            # This completes the start. After a failure, CLOSED follows with the reason.
            if record.status == 0:
                self.node.addr = json.loads(record.data)["addr"]
                self.host.on_listening()
        else:
            self.host.on_request(record)

    def completed_with(self, error: RaftError) -> RaftError:
        applier = self.node.applier
        if isinstance(error, ApplyError) and error.index is not None and applier is not None:
            error.__cause__ = applier.raised.pop(error.index, None)
        self.node.measures.failed(error)
        return self.node.explain(error)

    def close_hard(self) -> bool:
        return self.shutdown.close_hard()

    def forked(self) -> None:
        self.node.abandon_in_child()


def _is_held_here(directory: Path) -> bool:
    """Returns whether a node of this process holds the directory."""
    return any(isinstance(one, Lifecycle) and one.node.directory == str(directory) for one in nodes_and_clients())


def check_unused(original: object, addr: str) -> None:
    """Raises `InvalidConfig` if a node runs with this store object, unless a node at `addr` may replace it in a notebook."""
    reap_closed_loops()
    for other in _nodes_with(original):
        may_be_replaced = in_notebook() and other._given_addr == addr
        if not may_be_replaced:
            raise _shared_store_error(original, other)


def _nodes_with(original: object) -> list[Lifecycle]:
    """Returns the nodes of this process that have this store object, and have not stopped."""
    if original is None:
        return []
    running = (one for one in nodes_and_clients() if isinstance(one, Lifecycle) and not one.node.ended.is_set())
    return [one for one in running if one.host.store.application_object is original]


def _shared_store_error(original: object, other: Lifecycle) -> InvalidConfig:
    kind = type(original).__name__
    return InvalidConfig(
        f"store: {other.node.name} at {other.node.addr} is already running with this {kind} object, and two nodes would "
        f"both apply their commands to it; create a new {kind}() for each node",
        field="store",
        value=original,
    )
