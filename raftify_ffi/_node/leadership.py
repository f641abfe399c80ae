"""`async with raft.leadership() as term:` runs a block of code while this node is the leader.

The block starts when the node becomes the leader, and is cancelled when it loses leadership. Code that acts for the
leader passes the term along as a fencing token, so that others can reject an older leader.
"""

import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Final, Protocol

from .._errors import Closed, Forked, FormatTooNew, InvalidArgument, LeadershipLost, MachineFailed, RaftTimeout
from .._ffi.timeouts import remaining
from .._model.events import Event, EventStream, LeaderChanged, RoleChanged
from .._model.reentrancy import refuse_inside_store
from .._model.status import Role
from .._util.cancel_scope import CancelScope
from .running import RunningNode

#: The errors after which a node can no longer act as the leader.
CANNOT_LEAD: Final = (Closed, Forked, FormatTooNew, MachineFailed)


class Member(Protocol):
    """What a leader's background work needs of a `Raft`, or of a replica in the kit's simulator."""

    @property
    def node_id(self) -> int: ...

    def is_finished(self) -> bool: ...

    def leadership(self) -> AbstractAsyncContextManager[int]: ...


class LibraryMember:
    """A node, as the library's own background work sees it. Unlike the application's jobs, that work does not keep a
    slow leader from handing over.
    """

    def __init__(self, raft: Member, node: Callable[[], Awaitable[RunningNode]]) -> None:
        self._raft = raft
        self._node_of = node

    @property
    def node_id(self) -> int:
        return self._raft.node_id

    def is_finished(self) -> bool:
        return self._raft.is_finished()

    def leadership(self) -> Leadership:
        return Leadership(self._node_of, is_job=False)


class Leadership:
    """The context manager that `Raft.leadership` returns: `async with raft.leadership() as term:`.

    It waits until this node is the leader, and passes the term to the block. If the node loses leadership, the block
    is cancelled and `LeadershipLost` is raised. An exception from the block, or your own cancellation of the task,
    propagates unchanged.

    While a block is open, the node does not hand over leadership because its event loop is slow, so the block's own
    blocking calls do not cancel it. A loop that hangs for `hung_program` still does.

    This is not a lock. A node learns that it has lost leadership only after a delay, so two nodes may briefly both
    act as the leader. Use the term as a fencing token: send it with every action, and have the receiver reject any
    term lower than the highest it has seen.
    """

    def __init__(
        self, node: Callable[[], Awaitable[RunningNode]], timeout: float | None = None, *, is_job: bool = True
    ) -> None:
        self._node_of = node
        self._timeout = timeout
        self._is_job = is_job
        #: The node that counts this block as a job, while it is open.
        self._job_node: RunningNode | None = None
        self._stream: EventStream | None = None
        self._scope: CancelScope | None = None
        self._is_used = False
        self._term = 0

    async def __aenter__(self) -> int:
        refuse_inside_store("leadership()")
        if self._is_used:
            raise InvalidArgument(
                "this leadership() context is already in use; call raft.leadership() again for each task"
            )
        self._is_used = True
        try:
            node = await self._node_of()
            term = await self._lead(node)
        except BaseException:
            self._is_used = False
            raise

        if self._is_job:
            self._job_node = node
            node.leader_jobs.begin(node.native_or_none)
        return term

    async def _lead(self, node: RunningNode) -> int:
        events = node.event_stream()
        begun = time.monotonic()
        while True:
            events.limit(remaining(self._timeout, begun))
            try:
                await anext(events)
            except StopAsyncIteration:
                break
            except RaftTimeout:
                raise RaftTimeout(
                    f"{node.name} did not become the leader within {self._timeout:g} s", retryable=True
                ) from None
            status = node.status()
            if status.role is Role.LEADER:
                self._term = status.term
                # There is no await between reading the status and subscribing to events, so a loss of leadership cannot
                # be missed.
                self._scope = CancelScope()
                self._stream = node.event_stream(self._on_event)
                again = node.status()
                if again.role is Role.LEADER and again.term == self._term:
                    return self._term
                self._stream = None
        raise Closed(f"{node.name} was closed")

    def _on_event(self, event: Event | None) -> None:
        match event:
            case None:
                pass
            case RoleChanged(term=term, role=role) if role is Role.LEADER and term == self._term:
                return
            case LeaderChanged(term=term) if term <= self._term:
                # The event for this node's election can arrive after the status showed it. Another leader would have a
                # higher term.
                return
            case RoleChanged(term=term) if term < self._term:
                return
            case RoleChanged() | LeaderChanged():
                pass
            case _:
                return
        if self._stream is not None and self._scope is not None:
            self._scope.cancel("leadership lost")

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        node, self._job_node = self._job_node, None
        if node is not None:
            node.leader_jobs.end(node.native_or_none)

        self._stream = None
        scope, self._scope, self._is_used = self._scope, None, False
        if scope is not None and scope.ends(kind):
            raise LeadershipLost(
                f"this node is no longer the leader of term {self._term}; the last command of the block may or may "
                "not have been committed"
            ) from error
