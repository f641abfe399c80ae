"""The engine's client object, and its registration with a bridge.

The connection outlives its `RaftServiceClient` until it is freed. A client that is dropped without `close()`, as
programs for raftify-py do, therefore does not leak its connections.
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from .._bridge.proposals import Outbox, Outboxes, outbox_of
from .._bridge.registry import bridge_of_running_loop
from .._bridge.senders import CommandSender, QuerySender
from .._errors import RaftError
from .._ffi.client import NativeClient
from .._ffi.config import NativeConfig
from .._ffi.constants import EVENT_CLOSED, EVENT_LOG
from .._ffi.event_queue import Answer, Record
from .._ffi.logs import hand_over
from .._util.latch import Latch
from .._util.threads import EXIT_TIMEOUT_S, Thread, current_thread, in_thread, start_daemon_or_run, tell

#: When another event loop closes the client, how many seconds it waits before checking that the home loop is running.
_HOME_LOOP_CHECK_S: Final = 0.5


class Connection:
    """The engine's client object. It belongs to the event loop on which it was created."""

    def __init__(self, addrs: Sequence[str], settings: Mapping[str, object]) -> None:
        config = NativeConfig(settings)
        #: The outboxes for proposals. There are none in a forked child.
        self.outboxes = Outboxes()
        #: The outboxes for commands in a session, which are applied at most once.
        self.session_outboxes = Outboxes()
        self.query_outboxes = Outboxes[Answer]()
        self.stale_query_outboxes = Outboxes[Answer]()

        self.closed = False
        self.ended: Latch[None] = Latch()
        self._freeing: Thread | None = None
        #: Closing ends when the call that frees the client has returned, and its last record has arrived.
        self._closing_steps_left = 2

        self.native: NativeClient | None = None
        self.bridge = bridge_of_running_loop()
        self.bridge.register(self)
        try:
            self.native = NativeClient.create(self.bridge.runtime, self.bridge.queue, config, addrs)
        except BaseException:
            self.bridge.unregister_soon(self, lambda: None)
            raise
        self.bridge.sources.attach(self.native.number, self)

    def outbox(self, default: float, *, in_session: bool) -> Outbox:
        """Returns the calling event loop's outbox. `default` is the default deadline in seconds."""
        assert self.native is not None
        outboxes = self.session_outboxes if in_session else self.outboxes
        return outbox_of(outboxes, self.bridge, CommandSender(self.native, in_session=in_session), None, default)

    def query_outbox(self, default: float, *, is_stale: bool) -> Outbox[Answer]:
        """Like `outbox`, for queries."""
        assert self.native is not None
        outboxes = self.stale_query_outboxes if is_stale else self.query_outboxes
        return outbox_of(outboxes, self.bridge, QuerySender(self.native, is_stale=is_stale), None, default)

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
            except TimeoutError:
                if other is not None and not await other.home_runs():
                    await in_thread(self._free_without_home, is_essential=True)
                    return

    def _free_without_home(self) -> None:
        """Ends the connections and calls immediately. If the home loop ever runs again, it does the rest and sets
        `ended`.
        """
        if self.native is not None:
            self.native.free(EXIT_TIMEOUT_S)

    def _free(self) -> None:
        if not self.closed and self.native is not None:
            self.closed = True
            # Run this off the event loop: a client with a session first closes it, and the node may not reply.
            self._freeing = start_daemon_or_run(partial(self._free_native, self.native), "raftify-call")

    def _free_native(self, native: NativeClient) -> None:
        native.free()
        tell(self.bridge.loop, self._closing_step_done)

    def _closing_step_done(self) -> None:
        """Leaves the bridge after the last step, so that nothing is freed while the client still uses it."""
        self._closing_steps_left -= 1
        if self._closing_steps_left == 0:
            self.bridge.unregister_soon(self, partial(self.ended.set, None))

    # ---- the bridge's `Source` ---------------------------------------------------------------------------------------

    def on_record(self, record: Record) -> None:
        if record.kind == EVENT_LOG:
            hand_over(record.data)
        elif record.kind == EVENT_CLOSED and self.native is not None:
            self.bridge.sources.detach(self.native.number)
            self._closing_step_done()

    def completed_with(self, error: RaftError) -> RaftError:
        return error

    def close_hard(self) -> bool:
        self.closed = True
        freed = self.native is None or self.native.free(EXIT_TIMEOUT_S)
        if self._freeing is current_thread():
            freed = False  # the garbage collector has called this in the middle of `_free_native`
        elif self._freeing is not None:
            self._freeing.join(EXIT_TIMEOUT_S)
            freed = freed and not self._freeing.is_alive()
        self.ended.set(None)
        return freed

    def forked(self) -> None:
        self.outboxes = Outboxes()
        self.session_outboxes = Outboxes()
        self.query_outboxes = Outboxes()
        self.stale_query_outboxes = Outboxes()
        if self.native is not None:
            self.native.abandon_in_child()
