"""Batches concurrent requests into one call. Most of the cost of a small request is the round trip, so a batch costs
little more than a single request."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable
from functools import partial
from typing import Any, Final, Generic, TypeVar
from weakref import WeakValueDictionary

from .._errors import RaftError, RaftTimeout, Refused, plain_copy
from .._ffi.timeouts import remaining
from .._model.background import spawn
from .._model.reentrancy import inside_store, refuse_inside_store
from .._util.latch import Latch

K = TypeVar("K", bound=Hashable)
Q = TypeVar("Q")
A = TypeVar("A")

#: The maximum number of requests and bytes in a batch, which blocks the cluster while it runs.
_MAX_BATCH_REQUESTS: Final = 256
_MAX_BATCH_BYTES: Final = 1 << 18
#: A batch is held back while this many times as many requests are in flight, for at most `_MAX_BATCH_DELAY_S` seconds.
_IN_FLIGHT_RATIO: Final = 8
_MAX_BATCH_DELAY_S: Final = 0.01
#: The reply to a request that was not applied. It is retried on its own, so that its caller gets its own error.
RETRY_ALONE: Final[Any] = object()


class _Call(Generic[Q, A]):
    """A batch of requests, with their callers' futures."""

    __slots__ = ("futures", "is_due", "keys", "questions", "size", "task", "timer", "waiting", "was_sent")

    def __init__(self) -> None:
        self.questions: list[Q] = []
        self.futures: list[asyncio.Future[A]] = []
        self.keys: set[Any] = set()
        self.size = 0
        #: The number of callers that have not been cancelled.
        self.waiting = 0
        #: Whether an attempt to send it is scheduled for the next iteration of the event loop.
        self.is_due = False
        self.was_sent = False
        self.task: asyncio.Task[None] | None = None
        #: Sends the batch once it has been held back for the maximum time.
        self.timer: asyncio.TimerHandle | None = None


class Traffic:
    """Tracks the requests in flight from one event loop to one cluster.

    Replicating a command costs much more than adding a request to it. So a small batch is held back while many other
    requests are in flight, and picks up the requests that follow their replies. Reads are cheap, and are never held
    back.
    """

    def __init__(self, abandoned: AbandonedBatches | None) -> None:
        self.loop = asyncio.get_running_loop()
        #: Where batches with a cancelled write are registered. None for reads.
        self.abandoned = abandoned
        self.questions = 0
        #: The approximate size of the largest recent batch.
        self._crowd = 0
        #: The batches that are held back, each with the function that sends it.
        self._waiting: dict[_Call[Any, Any], Callable[[], None]] = {}

    @property
    def is_one_by_one(self) -> bool:
        """Whether nothing is in flight, and recent requests were sequential."""
        return not self.questions and self._crowd <= 1

    def lets_wait(self, call: _Call[Any, Any], send: Callable[[], None]) -> bool:
        """Returns whether a batch must be held back. If so, `send` is called when it may be sent."""
        if self.abandoned is None or len(call.questions) * _IN_FLIGHT_RATIO > self.questions:
            return False
        if call not in self._waiting:
            self._waiting[call] = send
            call.timer = self.loop.call_later(_MAX_BATCH_DELAY_S, send)
        return True

    def begins(self, call: _Call[Any, Any]) -> None:
        """Records that a batch is being sent."""
        if self._waiting.pop(call, None) is not None and call.timer is not None:
            call.timer.cancel()

    def answered(self, questions: int) -> None:
        """Records that this many requests have been answered."""
        self.questions -= questions
        self._crowd = max(questions, self._crowd // 2)
        if self._waiting and not self.loop.is_closed():
            # The callers that got a reply make their next requests in the next iteration of the event loop.
            self.loop.call_soon(self._let_go, questions)

    def _let_go(self, questions: int) -> None:
        """Sends the batches that were waiting for these requests, and any that no longer need to wait."""
        for call, send in self._waiting.items():
            if (
                len(call.questions) * _IN_FLIGHT_RATIO <= questions
                or len(call.questions) * _IN_FLIGHT_RATIO > self.questions
            ):
                self.loop.call_soon(send)


class Together(Generic[Q, A]):
    """Batches the requests for one object, on one event loop.

    Requests made in the same iteration of the event loop form a batch. Sequential requests are sent immediately. `ask`
    sends a batch, and returns the replies in order. If one request makes the batch fail, each is retried on its own.
    """

    def __init__(self, ask: Callable[[list[Q]], Awaitable[Iterable[A]]], traffic: Traffic) -> None:
        self._ask = ask
        self._traffic = traffic
        self.loop = self._traffic.loop
        #: The batch that still accepts requests.
        self._open: _Call[Q, A] | None = None
        #: The tasks that send batches.
        self._tasks: set[asyncio.Task[None]] = set()

    async def ask(self, question: Q, size: int = 0, keys: Collection[Any] = ()) -> A:
        """Sends a request of `size` bytes, and returns its reply. Requests that share a key go in successive batches,
        never in the same one."""
        call = self._open
        if call is None and self._traffic.is_one_by_one:
            return await self._alone(question)
        if inside_store():
            refuse_inside_store("a call")
        if (
            call is None
            or len(call.questions) == _MAX_BATCH_REQUESTS
            or call.size + size > _MAX_BATCH_BYTES
            or (keys and not call.keys.isdisjoint(keys))
        ):
            if call is not None:
                self._send(call, at_once=True)
            call = self._open = _Call()
        if not call.is_due:
            call.is_due = True
            self.loop.call_soon(self._send, call)
        future: asyncio.Future[A] = self.loop.create_future()
        call.questions.append(question)
        call.futures.append(future)
        if keys:
            call.keys.update(keys)
        call.size += size
        call.waiting += 1
        try:
            answer = await future
        except asyncio.CancelledError:
            call.waiting -= 1
            if call.task is not None:
                if self._traffic.abandoned is not None:
                    self._traffic.abandoned.add(call.task)
                if not call.waiting:
                    call.task.cancel()
            raise
        return await self._alone(question) if answer is RETRY_ALONE else answer

    async def _alone(self, question: Q) -> A:
        self._traffic.questions += 1
        try:
            (answer,) = await self._ask([question])
            return answer
        finally:
            self._traffic.answered(1)

    def _send(self, call: _Call[Q, A], at_once: bool = False) -> None:
        call.is_due = False
        if call.was_sent or (not at_once and self._traffic.lets_wait(call, partial(self._send, call, True))):
            return
        call.was_sent = True
        self._traffic.begins(call)
        if self._open is call:
            self._open = None
        if call.waiting:
            call.task = spawn("a batch of calls", self._answer(call), self._tasks)

    async def _answer(self, call: _Call[Q, A]) -> None:
        left = [one for one in zip(call.questions, call.futures) if not one[1].done()]
        if not left:
            return
        self._traffic.questions += len(left)
        try:
            answers = await self._ask([question for question, _ in left])
        except asyncio.CancelledError:
            for _, future in left:
                future.cancel()
            raise
        except Exception as error:
            for _, future in left:
                if future.done():
                    continue
                if isinstance(error, RaftError) and _is_for_all(error):
                    future.set_exception(plain_copy(error))
                else:
                    future.set_result(RETRY_ALONE)
        else:
            for (_, future), answer in zip(left, answers):
                if not future.done():
                    future.set_result(answer)
        finally:
            self._traffic.answered(len(left))


class ByName(Generic[K, Q, A]):
    """Batches requests by the name of their object, which is also passed to `ask`. `abandoned` belongs to the client or
    node, and is None for reads. `beside` sends other commands to the same cluster, and shares its `Traffic` with this
    one."""

    def __init__(
        self,
        ask: Callable[[K, list[Q]], Awaitable[Iterable[A]]],
        abandoned: AbandonedBatches | None,
        *,
        beside: ByName[Any, Any, Any] | None = None,
    ) -> None:
        self._ask = ask
        self._abandoned = abandoned
        #: The most recently used name and its batcher.
        self._last: tuple[K, Together[Q, A]] | None = None
        #: The batchers by name and event loop. The references are weak, so idle batchers are dropped.
        self._there: WeakValueDictionary[tuple[K, asyncio.AbstractEventLoop], Together[Q, A]] = WeakValueDictionary()
        self._traffic: WeakValueDictionary[asyncio.AbstractEventLoop, Traffic] = (
            WeakValueDictionary() if beside is None else beside._traffic
        )

    def of(self, name: K) -> Together[Q, A]:
        loop, last = asyncio.get_running_loop(), self._last
        if last is not None and last[0] == name and last[1].loop is loop:
            return last[1]
        together = self._there.get((name, loop))
        if together is None:
            traffic = self._traffic.get(loop)
            if traffic is None:
                traffic = self._traffic[loop] = Traffic(self._abandoned)
            together = self._there[name, loop] = Together(partial(self._ask, name), traffic)
        self._last = name, together
        return together


def _is_for_all(error: RaftError) -> bool:
    """Returns whether the error applies to the whole batch: each request would have failed the same way, or may have
    been applied."""
    return error.retryable or (error.committed is not False and not isinstance(error, Refused))


class AbandonedBatches(dict["asyncio.Task[Any]", Latch[None]]):
    """The batches in flight that contain a cancelled write, in the order of the cancellations.

    A session never applies a cancelled command after a later one. But a batch is one command for several callers, and
    is still retried for the others when one of them is cancelled. So later commands of the same client or node wait
    until that batch has finished.
    """

    def add(self, batch: asyncio.Task[Any]) -> None:
        if not batch.done() and batch not in self:
            self[batch] = Latch()
            batch.add_done_callback(lambda _: self.pop(batch).set(None))

    async def wait(self, limit: float | None) -> float | None:
        """Waits for the currently abandoned batches, and returns the remaining seconds of `limit`."""
        own, begun, left = asyncio.current_task(), time.monotonic(), limit
        for batch, finished in self.copy().items():
            if batch is own:
                break  # the later ones wait for this one
            if not batch.get_loop().is_running():
                continue
            try:
                await finished.wait(left)
            except asyncio.TimeoutError:
                raise RaftTimeout(
                    f"the command was not sent within {limit:g} s, because the cluster has not yet answered an earlier "
                    "write that was cancelled; check that the cluster is reachable, and retry",
                    retryable=True,
                ) from None
            left = remaining(limit, begun)
        return left
