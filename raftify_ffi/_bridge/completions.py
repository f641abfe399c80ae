"""Tracks one bridge's pending requests by token: single futures, and the batches of `propose_many`.

Invariants:

- A token stays registered until its completion arrives, or the applier on the home loop supplies its result, even if
  its future was cancelled. Every accepted request completes once. A batch stays registered until all of its tokens have
  an outcome.
- Outcomes are delivered only from the home loop's thread. A future that belongs to another event loop is resolved on
  that loop (`call_soon_threadsafe`).
- Threads of other event loops add tokens and remove rejected ones, which relies on single dict operations being atomic.
  Batches are guarded by a lock, acquired once per batch rather than per command. The lock is reentrant: a signal
  handler or finalizer may interrupt its holder and propose (a task may start eagerly), or find a closed event loop and
  fail its pending requests.
"""

import asyncio
from _thread import RLock
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Sequence
from typing import Any, Final

from .._util.threads import tell

Future = asyncio.Future[Any]
#: A future that belongs to another event loop, with its result or error.
Resolved = tuple[Future, Any, BaseException | None]

Withdraw = Callable[[set[Any]], None]


class Tokens:
    """Allocates the process-wide ids of pending requests, in consecutive ranges. Token 0 is the library's.

    While the lock is held, nothing is called and no GC-tracked object is allocated. A signal handler or finalizer that
    proposes therefore cannot run inside the critical section.
    """

    def __init__(self) -> None:
        self._lock = RLock()
        self._next = 1

    def take(self, count: int) -> range:
        with self._lock:
            first = self._next
            self._next = end = first + count
        return range(first, end)

    def one(self) -> int:
        with self._lock:
            token = self._next
            self._next = token + 1
        return token

    def after_fork_in_child(self) -> None:
        """Replaces the lock, which may be held by a thread that does not exist in the child."""
        self._lock = RLock()


TOKENS = Tokens()
#: A sentinel that matches no token.
NO_TOKEN: Final = -1


class Batch:
    """The commands of one `propose_many`. They share one future, and get consecutive tokens when submitted."""

    __slots__ = ("cancelled", "end", "failed", "first", "future", "left", "outcomes")

    def __init__(self, count: int, future: asyncio.Future[list[Any]]) -> None:
        self.first = 0
        #: One past the last token.
        self.end = 0
        self.future = future
        #: The future's `cancelled` method, so that a batch can be used in place of a future.
        self.cancelled = future.cancelled
        #: Each command's result or exception, or None while it is pending.
        self.outcomes: list[Any] = [None] * count
        self.left = count
        self.failed = False

    def knows(self, token: int) -> bool:
        """Returns whether the command with this token has an outcome."""
        return self.outcomes[token - self.first] is not None

    def settle(self, token: int, outcomes: Sequence[Any]) -> bool:
        """Stores outcomes starting at `token`, without overwriting any. Returns True if this completed the batch."""
        at = token - self.first
        end = at + len(outcomes)
        known = self.outcomes
        open_ones = known[at:end].count(None)
        if open_ones == len(outcomes):
            known[at:end] = outcomes
        else:
            for position, outcome in enumerate(outcomes, at):
                if known[position] is None:
                    known[position] = outcome
        self.left -= open_ones
        return self.left == 0 and open_ones > 0


class Waiters:
    """The pending requests of one bridge."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        #: Futures on the home loop, or proxies for several of them.
        self.pending: dict[int, Any] = {}
        #: The futures of other event loops.
        self.foreign: dict[int, Future] = {}
        #: Incomplete batches from any event loop, keyed by first token.
        self.batches: dict[int, Batch] = {}
        #: The sorted keys of `batches`, for finding the batch that contains a token. Updated together with `batches`,
        #: under the lock.
        self._firsts: list[int] = []
        self._lock = RLock()
        #: Outcomes for futures on other event loops, buffered until `tell_others`.
        self.elsewhere: dict[asyncio.AbstractEventLoop, list[Resolved]] = {}
        self.withdrawals = Withdrawals()

    def __len__(self) -> int:
        return len(self.pending) + len(self.foreign) + len(self.batches)

    # ---- registering requests, and removing rejected ones ------------------------------------------------------------

    def of(self, loop: asyncio.AbstractEventLoop) -> dict[int, Any]:
        """Returns the token-to-future dict for `loop`. The dict is never replaced, so callers may cache it."""
        return self.pending if loop is self._loop else self.foreign

    def expect(self, waiter: Batch | Sequence[Future], tokens: range, loop: asyncio.AbstractEventLoop) -> None:
        """Registers the waiter for these tokens: either a batch, or one future on `loop` per token."""
        if isinstance(waiter, Batch):
            waiter.first, waiter.end = tokens.start, tokens.stop
            with self._lock:
                self.batches[waiter.first] = waiter
                insort(self._firsts, waiter.first)
            return
        self.of(loop).update(zip(tokens, waiter))

    def forget(self, tokens: range) -> None:
        """Unregisters tokens that the library did not accept, and that will therefore never complete."""
        for token in tokens:
            self.pending.pop(token, None)
            self.foreign.pop(token, None)
        with self._lock:
            low, high = bisect_left(self._firsts, tokens.start), bisect_left(self._firsts, tokens.stop)
            for first in self._firsts[low:high]:
                self._forget_batch(first)

    def _forget_batch(self, first: int) -> bool:
        """Removes one batch, or returns False if it does not exist. The caller must hold the lock."""
        if self.batches.pop(first, None) is None:
            return False
        at = bisect_left(self._firsts, first)
        if self._firsts[at : at + 1] == [first]:
            del self._firsts[at]
        return True

    # ---- outcomes, on the home loop ----------------------------------------------------------------------------------

    def batch_of(self, token: int) -> Batch | None:
        """Returns the pending batch that contains this token, or None."""
        batch = self.batches.get(token)
        if batch is None:
            with self._lock:
                at = bisect_right(self._firsts, token)
                batch = self.batches.get(self._firsts[at - 1]) if at else None
        return batch if batch is not None and token < batch.end else None

    def complete(self, token: int, data: Any, failure: Callable[[], BaseException] | None) -> None:
        """Resolves a request with `data`, or with the error that `failure` returns.

        Futures on other event loops are resolved later, by `tell_others`. If there is no waiter, `apply` raised on the
        command and the applier has already notified the proposer.
        """
        waiter = self.pending.pop(token, None)
        if waiter is not None:
            if failure is not None:
                error = failure()
                if not waiter.done():
                    waiter.set_exception(error)
            elif not waiter.done():
                waiter.set_result(data)
        elif (batch := self.batch_of(token)) is not None:
            if failure is None:
                self.settle(batch, token, (data,))
            elif not batch.knows(token):
                self.fail(batch, token, failure())
        elif (future := self.foreign.pop(token, None)) is not None:
            outcome = (future, data, failure() if failure is not None else None)
            self.elsewhere.setdefault(future.get_loop(), []).append(outcome)

    def tell_others(self) -> None:
        """Sends the buffered outcomes to other event loops, waking each loop once."""
        elsewhere, self.elsewhere = self.elsewhere, {}
        for loop, resolved in elsewhere.items():
            in_loop(loop, resolved)

    def tell_foreign(self, token: int, result: Any) -> None:
        """Resolves a future on another event loop. Does nothing if the request has already failed and been removed."""
        future = self.foreign.pop(token, None)
        if future is not None:
            in_loop(future.get_loop(), [(future, result, None)])

    def settle(self, batch: Batch, token: int, outcomes: Sequence[Any]) -> None:
        if not batch.settle(token, outcomes):
            return
        with self._lock:
            self._forget_batch(batch.first)
        future = batch.future
        home = future.get_loop()
        if home is not self._loop:
            in_loop(home, [(future, batch.outcomes, None)])
        elif not self._loop.is_closed() and not future.done():
            future.set_result(batch.outcomes)

    def fail(self, batch: Batch, token: int, error: BaseException) -> None:
        batch.failed = True
        self.settle(batch, token, (error,))

    def end(self, error: Callable[[], BaseException]) -> None:
        """Fails every pending request, because no more completions will arrive."""
        for token in list(self.foreign):
            # Another thread may concurrently remove a rejected request.
            if (future := self.foreign.pop(token, None)) is not None:
                in_loop(future.get_loop(), [(future, None, error())])
        for token in list(self.pending):
            waiter = self.pending.pop(token, None)
            if waiter is not None and not self._loop.is_closed() and not waiter.done():
                waiter.set_exception(error())
        for batch in list(self.batches.values()):
            batch.failed = True
            self.settle(batch, batch.first, [error() for _ in batch.outcomes])


class Run:
    """Buffers the results of consecutive commands of one `propose_many`, and stores them together, at the latest
    when the last one arrives.
    """

    __slots__ = ("_batch", "_first", "_results", "_waiters")

    def __init__(self, waiters: Waiters) -> None:
        self._waiters = waiters
        self._batch: Batch | None = None
        self._first = 0
        self._results: list[bytes] = []

    def begin(self, token: int, result: bytes) -> tuple[Callable[[bytes], None], int, int]:
        """Starts a new run with this result if the token belongs to a batch. Otherwise resolves a future on another
        event loop.

        Returns a function that appends the results of the following tokens in order, the next expected token, and the
        token one past the end of the run. If no more results are expected, both tokens are `NO_TOKEN`.
        """
        batch = self._waiters.batch_of(token)
        if batch is None:
            self._waiters.tell_foreign(token, result)
            return self._results.append, NO_TOKEN, NO_TOKEN
        self.tell()
        self._batch, self._first, self._results = batch, token, [result]
        if token + 1 == batch.end:
            self.tell()
            return self._results.append, NO_TOKEN, NO_TOKEN
        return self._results.append, token + 1, batch.end

    def tell(self) -> None:
        """Stores the buffered results and ends the run."""
        batch, self._batch = self._batch, None
        if batch is not None:
            self._waiters.settle(batch, self._first, self._results)


def in_loop(loop: asyncio.AbstractEventLoop, resolved: list[Resolved]) -> None:
    tell(loop, _resolve, resolved)


def _resolve(resolved: list[Resolved]) -> None:
    for future, data, error in resolved:
        if future.done():
            continue
        if error is None:
            future.set_result(data)
        else:
            future.set_exception(error)


class Withdrawals:
    """The cancelled callers whose commands the library still retries, because it has not been told about them yet.

    They are withdrawn in bulk, because finding their tokens takes a scan of all pending requests.
    Every outbox calls `flush` before it submits commands: a session can only keep a cancelled
    command from being applied after a later one if it learns of the cancellation first. The later
    command may come through another outbox, on another thread.
    """

    def __init__(self) -> None:
        self._pending: dict[Withdraw, set[Any]] = {}
        #: Held until the library has been told. Reentrant, because a signal handler or a finalizer
        #: may propose in the middle.
        self._lock = RLock()

    def add(self, withdraw: Withdraw, waiter: Any) -> None:
        """Queues a future or batch. `flush` calls `withdraw` once with all that were queued for it."""
        with self._lock:
            self._pending.setdefault(withdraw, set()).add(waiter)

    def flush(self) -> None:
        with self._lock:
            while self._pending:
                withdraw, waiters = self._pending.popitem()
                withdraw(waiters)
