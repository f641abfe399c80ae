"""Proposals on their way to the library. Those of one turn of the event loop are handed over in one
call. If a caller proposes one command after the other, each goes at once.

Each node and client has one outbox for each event loop that calls it, and a second one for commands
that count once (`raftify_propose_in_session`), which the library sends again after a lost leader. A
proposal that is cancelled before it is handed over is never sent; one that went at once may be
committed. If a proposal is refused, its caller is told in a later turn of the event loop, even if
the proposal went at once. Otherwise a caller that tries again and again would have an `await` that
never suspends. It would keep all other tasks from running, and the node from telling that it has
ended.
"""

from __future__ import annotations

import asyncio
import sys
from array import array
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, groupby
from operator import itemgetter, methodcaller
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from .._errors import RaftError
from .._ffi.library import ffi, lib
from .._ffi.pointer import Pointer
from .._ffi.timeouts import span
from .._telemetry.histograms import Measures, ProposeTimer
from .completions import TOKENS, Batch, Waiters
from .cross_loop import OtherLoop

if TYPE_CHECKING:
    from .bridge import Bridge

#: The largest number of bytes that are joined for one call. Above it, joining would cost more than
#: it saves.
_JOINED_BYTES: Final = 4 << 20
_CANCELLED: Final = methodcaller("cancelled")

assert ffi.sizeof("raftify_proposal") == 24  # three u64: token, data, len (`_library` has checked the layout)

#: A waiting proposal: (deadline in ms, future, command). For a `propose_many`: (deadline in ms,
#: batch, its commands).
Item = tuple[int, "asyncio.Future[bytes] | Batch", "bytes | Sequence[bytes]"]
#: Commands that are accepted or refused as a whole: those of a batch, or those of different callers
#: with their futures.
Part = tuple["Batch | Sequence[asyncio.Future[bytes]]", "Sequence[bytes]"]


class Way(NamedTuple):
    """The functions of the library to which an outbox hands its proposals."""

    propose: Any
    propose_row: Any
    #: Gives up the requests with these tokens.
    withdraw: Callable[[Pointer, array[int]], None]
    #: The largest number of bytes that are joined for one call of `propose_row`. Above it,
    #: `raftify_propose_many` is called, which is for the proposals of nodes alone.
    joined_bytes: int = sys.maxsize


def _withdraw_from_node(node: Pointer, tokens: array[int]) -> None:
    node.call(lib.raftify_withdraw, ffi.cast("uint64_t *", ffi.from_buffer(tokens)), len(tokens))


def _withdraw_from_client(client: Pointer, tokens: array[int]) -> None:
    for token in tokens:
        client.call(lib.raftify_client_withdraw, token)


#: The proposals of a node.
FROM_NODE: Final = Way(lib.raftify_propose, lib.raftify_propose_row, _withdraw_from_node, _JOINED_BYTES)
#: The commands of a node that count once.
ONCE_FROM_NODE: Final = Way(lib.raftify_propose_in_session, lib.raftify_propose_in_session_row, _withdraw_from_node)
#: The proposals of a client.
FROM_CLIENT: Final = Way(lib.raftify_client_propose, lib.raftify_client_propose_row, _withdraw_from_client)
#: The commands of a client that count once.
ONCE_FROM_CLIENT: Final = Way(
    lib.raftify_client_propose_in_session, lib.raftify_client_propose_in_session_row, _withdraw_from_client
)


class Outbox:
    """Collects the proposals of one event loop and hands them to the library once in each turn. If
    a caller proposes one command after the other, each goes at once."""

    __slots__ = (
        "_batches",
        "_create_future",
        "_futures",
        "_loop",
        "_measures",
        "_node",
        "_one_by_one",
        "_propose",
        "_timer",
        "_waiters",
        "_waiting",
        "_way",
        "runs",
    )

    def __init__(
        self, loop: asyncio.AbstractEventLoop, waiters: Waiters, node: Pointer, way: Way, measures: Measures | None
    ) -> None:
        """`node` is the pointer to the node or client to which the proposals go. `measures` is None for a
        client."""
        self._measures = measures
        self._timer = None if measures is None else ProposeTimer(measures.propose)
        self._way = way
        self._propose = way.propose
        self._loop = loop
        #: The loop, if it says on which thread it runs, as those of asyncio do.
        self.runs: Any = loop if hasattr(loop, "_thread_id") else _Stopped
        self._create_future: Callable[[], asyncio.Future[bytes]] = loop.create_future
        self._waiters = waiters
        #: The futures of this event loop, by token.
        self._futures = waiters.of(loop)
        self._node = node
        #: The proposals that wait, in the order of the calls. If there are any, a flush is
        #: scheduled.
        self._waiting: list[Item] = []
        #: Whether there are batches among them.
        self._batches = False
        #: Whether the last turn had one call while nothing else was pending. Then a caller proposes
        #: one command after the other.
        self._one_by_one = False

    def put(self, command: bytes, timeout_ms: int) -> asyncio.Future[bytes]:
        future = self._create_future()
        if not self._waiting:
            waiters = self._waiters
            if self._one_by_one and not (waiters.pending or waiters.batches or waiters.foreign):
                if self._timer is not None:
                    self._timer.begin(future)
                self._submit_one(future, command, timeout_ms)
                return future
            self._loop.call_soon(self.flush)
        self._waiting.append((timeout_ms, future, command))
        return future

    def put_all(self, commands: Sequence[bytes], timeout_ms: int) -> Batch:
        """Proposes several commands, which are accepted as a whole or not at all. If they are
        refused, the batch's future has the error."""
        batch = Batch(len(commands), self._loop.create_future())
        if not self._waiting:
            if self._one_by_one and not len(self._waiters):
                if self._timer is not None:
                    self._timer.begin(batch.future)
                self._submit_part((batch, commands), timeout_ms)
                return batch
            self._loop.call_soon(self.flush)
        self._waiting.append((timeout_ms, batch, commands))
        self._batches = True
        return batch

    def flush(self) -> None:
        waiting, self._waiting = self._waiting, []
        batches, self._batches = self._batches, False
        if not waiting:
            return
        self._waiters.withdrawals.flush()
        self._one_by_one = len(waiting) == 1 and not len(self._waiters)
        if self._timer is not None:
            last = waiting[-1][1]
            self._timer.begin(last.future if isinstance(last, Batch) else last)
        if not batches:
            timeouts, futures, commands = zip(*waiting)
            if timeouts.count(timeouts[0]) == len(timeouts) and not any(map(_CANCELLED, futures)):
                self._submit_part((futures, commands), timeouts[0])
                return
        # Proposals that were cancelled are not sent.
        sent = [item for item in waiting if not item[1].cancelled()]
        for timeout_ms, run in groupby(sent, itemgetter(0)):
            self._submit_parts(_parts(run), timeout_ms)

    def _submit_parts(self, parts: list[Part], timeout_ms: int) -> None:
        """Hands several parts over in one call if possible. If one part is refused, the others
        still go."""
        if len(parts) > 1:
            commands = list(chain.from_iterable(commands for _, commands in parts))
            tokens = TOKENS.take(len(commands))
            at = tokens.start
            for waiter, its in parts:
                self._waiters.expect(waiter, range(at, at + len(its)), self._loop)
                at += len(its)
            try:
                self._submit(tokens, commands, timeout_ms)
                return
            except RaftError:
                # The parts are accepted as a whole or not at all, so each is now tried by itself.
                self._waiters.forget(tokens)
            except BaseException as error:
                self._waiters.forget(tokens)
                for waiter, _ in parts:
                    _fail(waiter, error)
                if isinstance(error, Exception):
                    return
                raise
        for part in parts:
            self._submit_part(part, timeout_ms)

    def _submit_part(self, part: Part, timeout_ms: int) -> None:
        waiter, commands = part
        if not isinstance(waiter, Batch) and len(commands) == 1:
            self._submit_one(waiter[0], commands[0], timeout_ms)
            return
        tokens = TOKENS.take(len(commands))
        self._waiters.expect(waiter, tokens, self._loop)
        try:
            self._submit(tokens, commands, timeout_ms)
        except RaftError as error:
            self._waiters.forget(tokens)
            if isinstance(waiter, Batch):
                self._refused(waiter, error)
            else:
                # The commands are those of different callers. One that is too large, or the first
                # for which there is no more room, has refused all of them, so each is now tried by
                # itself.
                for future, command in zip(waiter, commands):
                    self._submit_one(future, command, timeout_ms)
        except BaseException as error:
            self._waiters.forget(tokens)
            self._refused(waiter, error)
            if not isinstance(error, Exception):
                raise

    def _submit_one(self, future: asyncio.Future[bytes], command: bytes, timeout_ms: int) -> None:
        token = TOKENS.one()
        self._futures[token] = future
        try:
            self._node.call(self._propose, token, command, len(command), timeout_ms)
        except BaseException as error:
            self._futures.pop(token, None)
            self._refused((future,), error)
            if not isinstance(error, Exception):
                raise

    def _refused(self, waiter: Batch | Sequence[asyncio.Future[bytes]], error: BaseException) -> None:
        """Tells the caller in the next turn that its commands were not accepted."""
        if self._measures is not None:
            self._measures.failed(error)
        self._loop.call_soon(_fail, waiter, error)

    def _submit(self, tokens: range, commands: Sequence[bytes], timeout_ms: int) -> None:
        count = len(commands)
        sizes = array("Q", map(len, commands))
        total = sum(sizes)
        # The buffers have to stay alive until the call has copied them.
        if total <= self._way.joined_bytes:
            lens = ffi.cast("uint64_t *", ffi.from_buffer(sizes))
            self._node.call(self._way.propose_row, tokens[0], b"".join(commands), total, lens, count, timeout_ms)
            return
        table = array("Q", bytes(24 * count))
        table[0::3] = array("Q", tokens)
        table[2::3] = sizes
        data = [ffi.from_buffer(command) for command in commands]
        table[1::3] = array("Q", [int(ffi.cast("uintptr_t", buffer)) for buffer in data])
        proposals = ffi.cast("raftify_proposal *", ffi.from_buffer(table))
        self._node.call(lib.raftify_propose_many, proposals, count, timeout_ms)

    def give_up(self, waiter: asyncio.Future[bytes] | Batch) -> None:
        """Makes the library give up commands that it would send again, because their caller was
        cancelled. This happens in the next turn, or before the next command is submitted."""
        withdrawals = self._waiters.withdrawals
        withdrawals.add(self._withdraw, waiter)
        if not self._loop.is_closed():
            self._loop.call_soon(withdrawals.flush)

    def _withdraw(self, given_up: set[asyncio.Future[bytes] | Batch]) -> None:
        tokens = array("Q", [token for token, waiter in list(self._futures.items()) if waiter in given_up])
        for waiter in given_up:
            if isinstance(waiter, Batch):
                tokens.extend(range(waiter.first, waiter.end))
        if tokens:
            try:
                self._way.withdraw(self._node, tokens)
            except RaftError:
                pass  # the node or client has ended, and sends nothing any more


class DistantOutbox(Outbox):
    """The outbox of another event loop than the node's home loop. It looks after its deadlines by
    itself."""

    __slots__ = ("_default", "_other")

    def __init__(
        self, other: OtherLoop, waiters: Waiters, node: Pointer, way: Way, measures: Measures | None, default: float
    ) -> None:
        super().__init__(other.loop, waiters, node, way, measures)
        self._other = other
        #: The default deadline in seconds.
        self._default = default

    def put(self, command: bytes, timeout_ms: int) -> asyncio.Future[bytes]:
        future = super().put(command, timeout_ms)
        self._other.limit(future, span(timeout_ms, self._default))
        return future

    def put_all(self, commands: Sequence[bytes], timeout_ms: int) -> Batch:
        batch = super().put_all(commands, timeout_ms)
        self._other.limit(batch.future, span(timeout_ms, self._default))
        return batch


class _Stopped:
    """Stands for an event loop that runs on no thread."""

    _thread_id: Final = None


class Outboxes(dict["asyncio.AbstractEventLoop | None", Outbox]):
    """The outboxes of a node or client, one for each event loop that calls it. In a forked child there
    are none."""

    # Every proposal passes `here`. Without slots it would cost a proposal 1 %.
    __slots__ = ("last",)

    def __init__(self) -> None:
        super().__init__()
        #: The outbox that was used last, or an object that is of no running loop.
        self.last: Any = _NoOutbox

    def here(self) -> Outbox | None:
        """Returns the outbox of the running event loop, if there is one.

        Before Python 3.12 it takes a system call to ask for the running loop, which costs a proposal up to
        5 %. So it first looks at the outbox that was used last, and at the thread on which its loop runs.
        """
        outbox = self.last  # other threads may replace it at any time
        if outbox.runs._thread_id != get_ident():
            outbox = self.get(asyncio._get_running_loop())
            self.last = _NoOutbox if outbox is None else outbox
        return outbox  # type: ignore[no-any-return]

    def clear(self) -> None:
        super().clear()
        self.last = _NoOutbox


class _NoOutbox:
    runs: Final = _Stopped


def outbox_of(
    outboxes: Outboxes, bridge: Bridge, node: Pointer, way: Way, measures: Measures | None, default: float
) -> Outbox:
    """Returns the outbox of the event loop that calls. `default` is the default deadline in
    seconds."""
    loop = asyncio.get_running_loop()
    outbox = outboxes.get(loop)
    if outbox is None:
        # Other threads may do the same at the same time.
        for its in list(outboxes):
            if its is not None and its.is_closed():
                outboxes.pop(its, None)
        other, waiters = bridge.watch(loop), bridge.waiters
        if other is None:
            outbox = Outbox(loop, waiters, node, way, measures)
        else:
            outbox = DistantOutbox(other, waiters, node, way, measures, default)
        outboxes[loop] = outbox
    return outbox


async def outcomes_of(batch: Batch, return_exceptions: bool) -> list[Any]:
    """Waits for the outcomes of a `propose_many`, and returns them or raises the first failure."""
    outcomes = await batch.future
    if batch.failed and not return_exceptions:
        raise next(outcome for outcome in outcomes if isinstance(outcome, BaseException))
    return outcomes


def _parts(items: Iterable[Item]) -> list[Part]:
    """Groups the items into parts, in the same order. Single proposals that follow one another are
    one part."""
    parts: list[Part] = []
    for one, run in groupby(items, lambda item: type(item[1]) is Batch):
        if one:
            parts += [(cast("Batch", batch), cast("Sequence[bytes]", commands)) for _, batch, commands in run]
        else:
            _, futures, commands = zip(*run)
            parts.append((futures, commands))
    return parts


def _fail(waiter: Batch | Sequence[asyncio.Future[bytes]], error: BaseException) -> None:
    for future in (waiter.future,) if isinstance(waiter, Batch) else waiter:
        if not future.done():
            future.set_exception(error)
