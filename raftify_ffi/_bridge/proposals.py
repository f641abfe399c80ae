"""Batches proposals and submits them to the library. A client's queries take the same path, in outboxes of their own.

Proposals made in the same event loop iteration are submitted together, or in batches if they are small. If a caller proposes
commands sequentially, each is submitted immediately.

Each node and client has one outbox per calling event loop, plus a second one for at-most-once commands
(`raftify_propose_in_session`), which the library retries after the leader is lost. A proposal that is cancelled before
submission is never sent; one that was submitted immediately may still be committed.

A rejection always reaches the caller in a later loop iteration, even if the proposal was submitted immediately.
Otherwise the `await` in a retry loop would never suspend. It would starve all other tasks, and keep the node from
reporting that it has stopped.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from operator import itemgetter, methodcaller
from typing import Any, Final, cast

from .._errors import RaftError, with_unknown_outcome
from .._ffi.timeouts import span
from .._telemetry.histograms import Measures, ProposeTimer
from .completions import TOKENS, Batch, Waiters
from .cross_loop import OtherLoop
from .senders import Sender
lazy from .bridge import Bridge

#: Larger commands are limited by the disk. Splitting their batch would only make the log keep more spare segments.
_SMALL_COMMAND_BYTES: Final = 2048
_IS_CANCELLED: Final = methodcaller("cancelled")

#: A queued proposal: (timeout in ms, future, command), or (timeout in ms, batch, commands) for `propose_many`. It is a
#: plain tuple, because each proposal creates one.
Item = tuple[int, "asyncio.Future[Any] | Batch", "bytes | Sequence[bytes]"]
#: Commands that are accepted or rejected together: one batch, or the commands of several callers with their futures.
Part = tuple["Batch | Sequence[asyncio.Future[Any]]", "Sequence[bytes]"]


class Outbox[T = bytes]:
    """Collects one event loop's proposals and submits them to the library once per iteration.

    If a caller proposes commands sequentially, each is submitted immediately.
    """

    __slots__ = (
        "_create_future",
        "_full_batch",
        "_futures",
        "_has_batches",
        "_is_sequential",
        "_loop",
        "_measures",
        "_sender",
        "_timer",
        "_waiters",
        "_waiting",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        waiters: Waiters,
        sender: Sender,
        measures: Measures | None,
    ) -> None:
        """`measures` is None for a client."""
        self._measures = measures
        self._timer = None if measures is None else ProposeTimer(measures.propose)
        self._sender = sender
        self._full_batch = sender.full_batch
        self._loop = loop
        self._create_future: Callable[[], asyncio.Future[T]] = loop.create_future
        self._waiters = waiters
        #: The futures of this event loop, by token.
        self._futures = waiters.of(loop)
        #: Queued proposals, in call order. A flush is scheduled whenever this is not empty.
        self._waiting: list[Item] = []
        #: Whether `_waiting` contains any batches.
        self._has_batches = False
        #: Whether the last iteration had a single call and nothing else pending, which indicates a sequential caller.
        self._is_sequential = False

    def put(self, command: bytes, timeout_ms: int) -> asyncio.Future[T]:
        future = self._create_future()
        if not self._waiting:
            waiters = self._waiters
            if self._is_sequential and not (waiters.pending or waiters.batches or waiters.foreign):
                if self._timer is not None:
                    self._timer.begin(future)
                self._submit_one(future, command, timeout_ms)
                return future
            self._loop.call_soon(self.flush)
        self._waiting.append((timeout_ms, future, command))
        if len(self._waiting) >= self._full_batch and len(command) <= _SMALL_COMMAND_BYTES:
            self.flush()
        return future

    def put_all(self, commands: Sequence[bytes], timeout_ms: int) -> Batch:
        """Proposes several commands, which are all accepted or all rejected. A rejection fails the batch's future."""
        batch = Batch(len(commands), self._loop.create_future())
        if not self._waiting:
            if self._is_sequential and not len(self._waiters):
                if self._timer is not None:
                    self._timer.begin(batch.future)
                self._submit_part((batch, commands), timeout_ms)
                return batch
            self._loop.call_soon(self.flush)
        self._waiting.append((timeout_ms, batch, commands))
        self._has_batches = True
        return batch

    def flush(self) -> None:
        waiting = self._waiting
        has_batches = self._has_batches
        self._waiting = []
        self._has_batches = False
        if not waiting:
            return

        try:
            self._submit_all(waiting, has_batches)
        except BaseException as error:  # such as Ctrl-C
            self._fail_unsubmitted(waiting, error)
            raise

    def _submit_all(self, waiting: list[Item], has_batches: bool) -> None:
        self._waiters.withdrawals.flush()
        self._is_sequential = len(waiting) == 1 and not len(self._waiters)
        if self._timer is not None:
            _, last, _ = waiting[-1]
            self._timer.begin(last.future if isinstance(last, Batch) else last)

        if not has_batches:
            timeouts, futures, commands = zip(*waiting)
            if timeouts.count(timeouts[0]) == len(timeouts) and not any(map(_IS_CANCELLED, futures)):
                self._submit_part((futures, commands), timeouts[0])
                return

        # Skip cancelled proposals.
        sent = [item for item in waiting if not item[1].cancelled()]
        for timeout_ms, run in groupby(sent, itemgetter(0)):
            for part in _parts(run):
                self._submit_part(part, timeout_ms)

    def _fail_unsubmitted(self, items: list[Item], error: BaseException) -> None:
        """Fails the proposals that an interrupted flush has not passed to the library."""
        submitted = {*self._futures.copy().values(), *self._waiters.batches.copy().values()}
        for _, waiter, _ in items:
            if waiter not in submitted:
                self._loop.call_soon(_fail, waiter if isinstance(waiter, Batch) else (waiter,), error)

    def _submit_part(self, part: Part, timeout_ms: int) -> None:
        waiter, commands = part
        if not isinstance(waiter, Batch) and len(commands) == 1:
            self._submit_one(waiter[0], commands[0], timeout_ms)
            return

        tokens = TOKENS.take(len(commands))
        self._waiters.expect(waiter, tokens, self._loop)
        try:
            if self._sender.send_all(tokens[0], timeout_ms, commands, can_split=not isinstance(waiter, Batch)):
                return
        except RaftError as error:
            self._waiters.forget(tokens)
            if isinstance(waiter, Batch):
                self._refused(waiter, error)
            else:
                # These commands come from different callers. One oversized command, or the first that found no room,
                # caused all of them to be rejected, so retry each separately.
                for future, command in zip(waiter, commands):
                    self._submit_one(future, command, timeout_ms)
        except BaseException as error:
            self._waiters.forget(tokens)
            self._refused(waiter, error)
            if not isinstance(error, Exception):
                raise
        else:
            self._waiters.forget(tokens)
            futures = cast("Sequence[asyncio.Future[T]]", waiter)
            half = len(commands) // 2
            self._submit_part((futures[:half], commands[:half]), timeout_ms)
            self._submit_part((futures[half:], commands[half:]), timeout_ms)

    def _submit_one(self, future: asyncio.Future[T], command: bytes, timeout_ms: int) -> None:
        token = TOKENS.one()
        self._futures[token] = future
        try:
            self._sender.send(token, timeout_ms, command)
        except BaseException as error:
            self._futures.pop(token, None)
            self._refused((future,), error)
            if not isinstance(error, Exception):
                raise

    def _refused(self, waiter: Batch | Sequence[asyncio.Future[T]], error: BaseException) -> None:
        """Reports the rejection to the caller in the next loop iteration."""
        if self._measures is not None:
            self._measures.failed(error)
        if isinstance(error, Exception):
            # Its frames hold the future that will hold it, and the commands of other callers.
            error.__traceback__ = error.__context__ = None
        self._loop.call_soon(_fail, waiter, error)

    def give_up(self, waiter: asyncio.Future[T] | Batch) -> None:
        """Stops the library from retrying a cancelled caller's commands.

        Takes effect in the next loop iteration, or before the next command is submitted.
        """
        withdrawals = self._waiters.withdrawals
        withdrawals.add(self._withdraw, waiter)
        if not self._loop.is_closed():
            self._loop.call_soon(withdrawals.flush)

    def _withdraw(self, given_up: set[asyncio.Future[T] | Batch]) -> None:
        tokens = [token for token, waiter in self._futures.copy().items() if waiter in given_up]
        for waiter in given_up:
            if isinstance(waiter, Batch):
                tokens.extend(range(waiter.first, waiter.end))
        if tokens:
            try:
                self._sender.withdraw(tokens)
            except RaftError:
                pass  # the node or client has stopped, so nothing is retried


class CrossLoopOutbox[T](Outbox[T]):
    """The outbox of an event loop other than the node's home loop. It monitors its own deadlines."""

    __slots__ = ("_default", "_other")

    def __init__(
        self,
        other: OtherLoop,
        waiters: Waiters,
        sender: Sender,
        measures: Measures | None,
        default: float,
    ) -> None:
        super().__init__(other.loop, waiters, sender, measures)
        self._other = other
        #: The default timeout in seconds.
        self._default = default

    def put(self, command: bytes, timeout_ms: int) -> asyncio.Future[T]:
        future = super().put(command, timeout_ms)
        self._other.limit(future, span(timeout_ms, self._default))
        return future

    def put_all(self, commands: Sequence[bytes], timeout_ms: int) -> Batch:
        batch = super().put_all(commands, timeout_ms)
        self._other.limit(batch.future, span(timeout_ms, self._default))
        return batch


class Outboxes[T = bytes](dict["asyncio.AbstractEventLoop | None", Outbox[T]]):
    """The outboxes of a node or client, one per calling event loop. Empty in a forked child."""

    # Every proposal calls `here`. Without slots, proposals would be 1% slower.
    __slots__ = ()

    def here(self) -> Outbox[T] | None:
        """Returns the running event loop's outbox, if it has one."""
        return self.get(asyncio._get_running_loop())


def outbox_of[T](
    outboxes: Outboxes[T], bridge: Bridge, sender: Sender, measures: Measures | None, default: float
) -> Outbox[T]:
    """Returns the calling event loop's outbox. `default` is the default timeout in seconds."""
    loop = asyncio.get_running_loop()
    outbox = outboxes.get(loop)
    if outbox is None:
        # Other threads may be doing this concurrently.
        for known_loop in list(outboxes):
            if known_loop is not None and known_loop.is_closed():
                outboxes.pop(known_loop, None)

        other = bridge.watch(loop)
        if other is None:
            outbox = Outbox(loop, bridge.waiters, sender, measures)
        else:
            outbox = CrossLoopOutbox(other, bridge.waiters, sender, measures, default)
        outboxes[loop] = outbox
    return outbox


async def outcomes_of(batch: Batch, return_exceptions: bool) -> list[Any]:
    """Waits for the outcomes of a `propose_many`, and returns them or raises the first failure."""
    try:
        await batch.future
        if batch.failed and not return_exceptions:
            raise _failure_of(batch.outcomes)
        return batch.outcomes
    finally:
        del batch  # it holds the error, whose traceback holds this frame


def _failure_of(outcomes: list[Any]) -> BaseException:
    """Returns a batch's first failure. It says `committed=False` only if that is true of all."""
    first = next(outcome for outcome in outcomes if isinstance(outcome, BaseException))
    if not isinstance(first, RaftError) or first.committed is not False:
        return first

    rejected = sum(isinstance(outcome, RaftError) and outcome.committed is False for outcome in outcomes)
    if rejected == len(outcomes):
        return first

    message = (
        f"{rejected} of {len(outcomes)} commands were not committed, but the others may be; pass "
        f"return_exceptions=True to get each outcome. The first failure: {first}"
    )
    return with_unknown_outcome(first, message)


def _parts(items: Iterable[Item]) -> list[Part]:
    """Groups the items into parts, preserving order. Consecutive single proposals form one part."""
    parts: list[Part] = []
    for is_batch, run in groupby(items, lambda item: type(item[1]) is Batch):
        if is_batch:
            parts += [(cast("Batch", batch), cast("Sequence[bytes]", commands)) for _, batch, commands in run]
        else:
            _, futures, commands = zip(*run)
            parts.append((futures, commands))
    return parts


def _fail(waiter: Batch | Sequence[asyncio.Future[Any]], error: BaseException) -> None:
    for future in (waiter.future,) if isinstance(waiter, Batch) else waiter:
        if not future.done():
            future.set_exception(error)
