"""`NodeCaller`: the `Caller` of a `Raft`, and its access to the running node."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Final

from .._bridge.proposals import Outbox
from .._calls.call_marks import LATEST
from .._calls.caller import Caller
from .._calls.routes import Routes
from .._errors import Closed, InvalidArgument, Refused
from .._ffi.event_queue import Answer
from .._ffi.node import NativeNode, NodeRequest
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._model.address import local_address
from .._model.config import Config, credentials_of
from .._model.reentrancy import refuse_inside_store
from .._model.status import SnapshotInfo, Status
from .._model.store_interface import Store
from .read import Read
from .running import RunningNode
from .stop_state import Phase

_SNAPSHOT_TIMEOUT_S: Final = 600.0


class NodeCaller(Caller):
    """Calls a cluster through one of its members, which may not have started yet. Subclasses add the typed calls."""

    def __init__(self, node_id: int, config: Config, store: Any, node_store: Store, routes: Routes) -> None:
        """`store` is the application's object, and `node_store` is what the node calls."""
        super().__init__(routes, credentials_of(config).as_node())
        self._node_id, self._store = node_id, store
        self._node_store = node_store
        self.config = config
        self.running: RunningNode | None = None
        #: Whether `close` has been called.
        self.is_closed = False

    def __del__(self) -> None:
        # The parts of a node refer to each other, so only a full garbage collection frees them. The state
        # can be large, and no call can reach it any more.
        node = self.running
        if node is not None and node.stop.phase is Phase.STOPPED:
            self._node_store.release_state()

    def state(self) -> Any:
        """Returns the application's object that holds the state."""
        return self._store

    def monitored_state(self) -> Any:
        """Returns the object whose queues and locks the metrics show."""
        return self._store

    async def wait_for_whole_state(self) -> None:
        """Waits while an activation changes that object."""

    def local_addr(self, addr: str) -> str | None:
        if not self.config.listen_addr or self.running is None or addr != self.running.addr:
            return None
        return local_address(self.config.listen_addr, addr)

    # ---- the running node --------------------------------------------------------------------------------------------

    def node(self) -> RunningNode:
        """Returns the node, or raises if it has not been started."""
        if self.running is None:
            if self.is_closed:
                raise Closed(f"node {self._node_id} is closed")
            raise InvalidArgument(f"node {self._node_id} is not running; call run() first, or use `async with`")
        self.running.bridge.check()
        return self.running

    def _open_node(self) -> RunningNode | None:
        """Returns the node, or None until startup has finished."""
        if self.running is None or not self.running.is_open:
            return None
        return self.node()

    async def begun(self) -> RunningNode:
        """Returns the running node. A task for `run()` may have been created without having run yet, so this first
        yields to the event loop once to let it begin.
        """
        if self.running is None and not self.is_closed:
            await asyncio.sleep(0)
        return self.node()

    async def opened(self, timeout: Timeout, default: float | None = None) -> tuple[RunningNode, Timeout]:
        """Waits until startup has finished. Returns the node and the remaining timeout."""
        node = await self.begun()
        if not node.is_open:
            timeout = await node.opened(timeout, self.default_timeout if default is None else default)
        return node, timeout

    def poll_interval(self, left: float | None) -> float:
        """Returns the pause between two checks of the status, in a wait that has `left` seconds."""
        return min(self.config.tick_interval, 1.0 if left is None else left)

    def read(self, fn: Callable[[Any], Any] | None, timeout: Timeout) -> Read[Any, Any]:
        """Returns a linearizable read. If the initial state comes from the log, it also waits for that."""
        return Read(self._open_node, self.opened, self.state, fn, timeout)

    def caught_up(self) -> Read[Any, None]:
        """Returns a read that does not wait for the initial state. Awaiting it returns once this node has applied all
        previously acknowledged writes.
        """
        return Read(self._open_node, self.opened, self.state, None, DEFAULT)

    async def request[**P](
        self, method: NodeRequest[P], timeout: Timeout, default: float, *args: P.args, **kwargs: P.kwargs
    ) -> Any:
        """Like `RunningNode.request`, but first waits until startup has finished."""
        seconds(timeout, None)  # reject an invalid timeout before anything is awaited
        node, left = await self.opened(timeout, default)
        try:
            return await node.request(method, left, default, *args, **kwargs)
        finally:
            LATEST.ended()

    async def admin_request[**P](
        self, method: NodeRequest[P], timeout: Timeout, *args: P.args, **kwargs: P.kwargs
    ) -> bytes:
        """Makes a request whose default deadline is `conf_change_request_timeout`."""
        reply: bytes = await self.request(method, timeout, self.config.conf_change_request_timeout, *args, **kwargs)
        return reply

    async def snapshot(self, timeout: Timeout) -> SnapshotInfo:
        return SnapshotInfo.from_json(await self.request(NativeNode.snapshot, timeout, _SNAPSHOT_TIMEOUT_S))

    async def initial_state_needs_activation(self, limit: float | None) -> bool:
        """Returns whether the cluster has no state, and gets one only when a newer version is active."""
        return False

    async def check_activation(self, version: int, timeout: Timeout, default: float, *, force: bool) -> Timeout:
        """Raises `ApplyError` if the activation is known to go wrong. Returns the remaining timeout."""
        return timeout

    # ---- the transport -----------------------------------------------------------------------------------------------

    @property
    def default_timeout(self) -> float:
        return self.config.request_timeout

    def outbox(self, in_session: bool) -> Outbox | None:
        node = self.running
        return None if node is None else (node.session_outboxes if in_session else node.outboxes).here()

    async def open_outbox(self, in_session: bool, timeout: Timeout) -> tuple[Outbox, Timeout]:
        node, timeout = await self.opened(timeout)
        if node.stop.rejects_proposals:
            await asyncio.sleep(0)  # otherwise a retry loop would never let the node finish stopping
        return node.outbox(in_session=in_session), timeout

    def ask(self, query: bytes, known: Answer | None, timeout: Timeout) -> Awaitable[Answer]:
        refuse_inside_store("query()")
        return self.request(NativeNode.query, timeout, self.default_timeout, query, known)

    async def ask_stale(self, query: bytes, timeout: Timeout) -> bytes:
        """Calls the `query` method of this node's store, which works even without a leader."""
        node = self.node()
        if asyncio.get_running_loop() is not node.home:
            return await node.bridge.at_home(self.ask_stale(query, timeout), self.limit(timeout))
        node.check_serving()
        try:
            answer = self.state().query(query)
            return await answer if inspect.isawaitable(answer) else answer  # type: ignore[no-any-return]
        except Refused as error:
            error.committed = False
            raise

    async def status(self, timeout: Timeout = DEFAULT) -> Status:
        return self.node().status()
