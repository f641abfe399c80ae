"""The callers that wait for answers: the futures of one bridge's requests, and the batches of
`propose_many`, by token.

Invariants:
- A token stays here until its completion has come, or its result from the applier on the home loop,
  even if its future was cancelled. Every accepted request completes once. A batch stays until its
  last token has its outcome.
- Outcomes are given on the thread of the home loop only. A future of another event loop gets its
  outcome on that loop (`call_soon_threadsafe`).
- Single operations on the dictionaries are atomic, because threads of other event loops add tokens
  and remove those that were refused. The batches have a lock, which is taken once for a batch and
  not for each of its commands. The thread that holds the lock may take it again: the handler of a
  signal or a finalizer may run in the middle and propose (a task may begin at once), or find a
  closed event loop and end what waits for it.
"""

from __future__ import annotations

import asyncio
import threading
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Sequence
from typing import Any, Final

from .._util.threads import tell
from .withdrawals import Withdrawals

Future = asyncio.Future[Any]
#: A future of another event loop, with its result or its error.
Resolved = tuple[Future, Any, BaseException | None]


class Tokens:
    """The numbers by which pending requests are known in the whole process. They are given out in
    rows of any length. 0 belongs to the library.

    While the lock is held nothing is called, and no object is made that the garbage collector
    tracks. So no handler of a signal and no finalizer that proposes can run in the middle.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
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
        """Makes a new lock, because a thread that does not exist in the child may hold the old one."""
        self._lock = threading.Lock()


TOKENS = Tokens()
#: Stands for "no token" where a token is expected.
NO_TOKEN: Final = -1


class Batch:
    """The commands of one `propose_many`. They have tokens in a row, once they are on their way to
    the library, and one future for all of them."""

    __slots__ = ("cancelled", "end", "failed", "first", "future", "left", "outcomes")

    def __init__(self, count: int, future: asyncio.Future[list[Any]]) -> None:
        self.first = 0
        #: The token after the last one.
        self.end = 0
        self.future = future
        #: The method `cancelled` of the future, so that a batch can stand in the place of one.
        self.cancelled = future.cancelled
        #: The outcome of each command: its result, or its exception. None if it is not known yet.
        self.outcomes: list[Any] = [None] * count
        self.left = count
        self.failed = False

    def knows(self, token: int) -> bool:
        """Returns whether the outcome of that command is known."""
        return self.outcomes[token - self.first] is not None

    def settle(self, token: int, outcomes: Sequence[Any]) -> bool:
        """Stores the outcomes of the commands from that token on. An outcome that is known already
        stays. Returns True if no other outcome is missing any more."""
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
    """The callers that wait for answers of one bridge."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        #: The futures of the home loop, or objects that stand for several of them.
        self.pending: dict[int, Any] = {}
        #: The futures of other event loops.
        self.foreign: dict[int, Future] = {}
        #: The batches of any event loop that still wait for an outcome, by their first token.
        self.batches: dict[int, Batch] = {}
        #: The first tokens of the batches in order, to find the batch of any token. It is changed
        #: together with `batches`, under the lock.
        self._firsts: list[int] = []
        self._lock = threading.RLock()
        #: The outcomes for futures of other event loops that `tell_others` will send.
        self._elsewhere: dict[asyncio.AbstractEventLoop, list[Resolved]] = {}
        self.withdrawals = Withdrawals()

    def __len__(self) -> int:
        return len(self.pending) + len(self.foreign) + len(self.batches)

    # ---- before a request is handed down, and if it is not accepted ------------------------------------------------------------------

    def of(self, loop: asyncio.AbstractEventLoop) -> dict[int, Any]:
        """Returns the dictionary that has the futures of that event loop by token. It stays the
        same as long as this object lives."""
        return self.pending if loop is self._loop else self.foreign

    def expect(self, waiter: Batch | Sequence[Future], tokens: range, loop: asyncio.AbstractEventLoop) -> None:
        """Notes who waits for these tokens: a batch, or futures of that event loop, one for each
        token."""
        if isinstance(waiter, Batch):
            waiter.first, waiter.end = tokens.start, tokens.stop
            with self._lock:
                self.batches[waiter.first] = waiter
                insort(self._firsts, waiter.first)
            return
        self.of(loop).update(zip(tokens, waiter))

    def forget(self, tokens: range) -> None:
        """Forgets these tokens, because they were not handed to the library and no answer will come
        for them."""
        for token in tokens:
            self.pending.pop(token, None)
            self.foreign.pop(token, None)
        with self._lock:
            low, high = bisect_left(self._firsts, tokens.start), bisect_left(self._firsts, tokens.stop)
            for first in self._firsts[low:high]:
                self._forget_batch(first)

    def _forget_batch(self, first: int) -> bool:
        """Forgets one batch. Returns False if there is none. Called with the lock held."""
        if self.batches.pop(first, None) is None:
            return False
        at = bisect_left(self._firsts, first)
        if self._firsts[at : at + 1] == [first]:
            del self._firsts[at]
        return True

    # ---- outcomes, on the home loop --------------------------------------------------------------------------------------------------

    def batch_of(self, token: int) -> Batch | None:
        """Returns the batch that waits for this token, or None."""
        batch = self.batches.get(token)
        if batch is None:
            with self._lock:
                at = bisect_right(self._firsts, token)
                batch = self.batches.get(self._firsts[at - 1]) if at else None
        return batch if batch is not None and token < batch.end else None

    def complete(self, token: int, data: Any, failure: Callable[[], BaseException] | None) -> None:
        """Gives the outcome of a request to the one that waits for it: the data, or the error that
        `failure` returns. Futures of other event loops get it with `tell_others`.

        If nobody waits, the applier has told the proposer already: `apply` raised on its command.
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
            self._elsewhere.setdefault(future.get_loop(), []).append(outcome)

    def tell_others(self) -> None:
        """Sends the outcomes for other event loops, with one wake-up for each loop."""
        elsewhere, self._elsewhere = self._elsewhere, {}
        for loop, resolved in elsewhere.items():
            in_loop(loop, resolved)

    def tell_foreign(self, token: int, result: Any) -> None:
        """Gives a result to a future of another event loop. If the request has failed before, its
        future is no longer here, and nothing happens."""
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
        """Ends everything that waits with an error, because no more answers will come."""
        for token in list(self.foreign):
            # Another thread may remove a request that was refused.
            if (future := self.foreign.pop(token, None)) is not None:
                in_loop(future.get_loop(), [(future, None, error())])
        while self.pending:
            _, waiter = self.pending.popitem()
            if not self._loop.is_closed() and not waiter.done():
                waiter.set_exception(error())
        for batch in list(self.batches.values()):
            batch.failed = True
            self.settle(batch, batch.first, [error() for _ in batch.outcomes])


class Run:
    """The results of commands that follow one another in one `propose_many`. They are stored in one
    go, at the latest with the last of them."""

    __slots__ = ("_batch", "_first", "_results", "_waiters")

    def __init__(self, waiters: Waiters) -> None:
        self._waiters = waiters
        self._batch: Batch | None = None
        self._first = 0
        self._results: list[bytes] = []

    def begin(self, token: int, result: bytes) -> tuple[Callable[[bytes], None], int, int]:
        """Gives a result to the batch that waits for it, as the first one of a new run, or else to
        a future of another event loop.

        Returns the function that takes the results of the following tokens, in order, the token
        that continues the run, and the token after its last one. Nothing continues a run that is
        complete.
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
        """Stores the results of the run, and ends it."""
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
