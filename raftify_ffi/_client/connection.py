"""The engine's client object, and its registration with a bridge.

The connection outlives its `RaftServiceClient` until it is freed. A client that is dropped without `close()`, as
applications of earlier releases do, therefore does not leak its connections.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from .._bridge.proposals import FROM_CLIENT, ONCE_FROM_CLIENT, Outbox, Outboxes, outbox_of
from .._bridge.registry import bridge_of_running_loop
from .._errors import RaftError
from .._ffi.event_queue import Record
from .._ffi.library import call, ffi, lib
from .._ffi.logs import hand_over
from .._ffi.pointer import Pointer
from .._model.native_config import NativeConfig
from .._util.latch import Latch
from .._util.threads import EXIT_TIMEOUT_S, Thread, current_thread, in_thread, start_daemon_or_run, tell

_EVENT_CLOSED: Final[int] = lib.RAFTIFY_EVENT_CLOSED
_EVENT_LOG: Final[int] = lib.RAFTIFY_EVENT_LOG
#: When another event loop closes the client, how many seconds it waits before checking that the home loop is running.
_HOME_LOOP_CHECK_S: Final = 0.5


class Connection:
    """The engine's client object. It belongs to the event loop on which it was created."""

    def __init__(self, addrs: str, settings: Mapping[str, Any]) -> None:
        text = addrs.encode()
        slot = ffi.new("raftify_client **")
        config = NativeConfig(settings)
        self.closed = False
        #: The outboxes for proposals. There are none once the client is being closed, nor in a forked
        #: child.
        self.outboxes = Outboxes()
        #: The outboxes for commands in a session, which are applied at most once.
        self.once_outboxes = Outboxes()
        self.ended: Latch[None] = Latch()
        self.pointer: Pointer | None = None
        self._freeing: Thread | None = None
        self._ends = 0
        self.bridge = bridge = bridge_of_running_loop()
        bridge.register(self)
        try:
            call(lib.raftify_client_new_with, bridge.runtime, bridge.queue.raw, config.raw, text, len(text), slot)
        except BaseException:
            bridge.unregister_soon(self, lambda: None)
            raise
        self.pointer = Pointer(slot[0], lib.raftify_client_number(slot[0]), "the client")
        bridge.sources.attach(self.pointer.number, self)

    def outbox(self, default: float, *, once: bool = False) -> Outbox:
        """Returns the calling event loop's outbox. With `once`, returns the one for at-most-once commands. `default` is
        the default deadline in seconds.
        """
        assert self.pointer is not None
        outboxes, way = (self.once_outboxes, ONCE_FROM_CLIENT) if once else (self.outboxes, FROM_CLIENT)
        return outbox_of(outboxes, self.bridge, self.pointer, way, None, default)

    def free(self) -> None:
        """Starts freeing the client. Pending calls raise `Closed`, and `ended` is set when everything is done. This is
        thread-safe and idempotent, and the caller need not wait for `ended`.
        """
        if not self.closed and not self.bridge.closed:
            tell(self.bridge.loop, self._free)

    async def close(self) -> None:
        """Frees the client and waits until that is done. If the home loop is blocked, the client is freed
        without it.
        """
        self.free()
        other = self.bridge.watch(asyncio.get_running_loop())
        while True:
            try:
                await self.ended.wait(None if other is None else _HOME_LOOP_CHECK_S)
                return
            except asyncio.TimeoutError:
                if other is not None and not await other.home_runs():
                    await in_thread(self._free_without_home)
                    return

    def _free_without_home(self) -> None:
        """Ends the connections and calls immediately. If the home loop ever runs again, it does the rest and sets
        `ended`.
        """
        if self.pointer is not None:
            self.pointer.retire(lib.raftify_client_free, EXIT_TIMEOUT_S)

    def _free(self) -> None:
        if not self.closed and self.pointer is not None:
            self.closed = True
            # Run this off the event loop: a client with a session first closes it, and the node may not reply.
            self._freeing = start_daemon_or_run(partial(self._free_pointer, self.pointer), "raftify-call")

    def _free_pointer(self, pointer: Pointer) -> None:
        pointer.retire(lib.raftify_client_free)
        tell(self.bridge.loop, self._over)

    def _over(self) -> None:
        """Called twice: when the call that frees the client returns, and when its last record arrives. Nothing that the
        call uses is freed until both have happened.
        """
        self._ends += 1
        if self._ends == 2:
            self.bridge.unregister_soon(self, partial(self.ended.set, None))

    # ---- a source of the bridge --------------------------------------------------------------------------------------------------------

    def on_record(self, record: Record) -> None:
        if record[5] == _EVENT_LOG:
            hand_over(record[3])
        elif record[5] == _EVENT_CLOSED and self.pointer is not None:
            self.bridge.sources.detach(self.pointer.number)
            self._over()

    def completed_with(self, error: RaftError) -> RaftError:
        return error

    def close_hard(self) -> bool:
        self.closed = True
        freed = self.pointer is None or self.pointer.retire(lib.raftify_client_free, EXIT_TIMEOUT_S)
        if self._freeing is current_thread():
            freed = False  # the garbage collector has called this in the middle of `_free_pointer`
        elif self._freeing is not None:
            self._freeing.join(EXIT_TIMEOUT_S)
            freed = freed and not self._freeing.is_alive()
        self.ended.set(None)
        return freed

    def forked(self) -> None:
        self.outboxes, self.once_outboxes = Outboxes(), Outboxes()
        if self.pointer is not None:
            self.pointer.abandon_in_child()
