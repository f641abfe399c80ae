"""Batches concurrent requests into one call. Most of the cost of a small request is the round trip, so a batch costs
little more than a single request."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

from .._errors import RaftError, RaftTimeout, Refused, plain_copy
from .._ffi.timeouts import remaining
from .._model.background import spawn
from .._model.reentrancy import inside_store, refuse_inside_store
from .._util.latch import Latch

#: The maximum number of requests and bytes in a batch, which blocks the cluster while it runs.
_MAX_BATCH_REQUESTS: Final = 256
_MAX_BATCH_BYTES: Final = 1 << 18
#: A batch is held back while this many times as many requests are in flight, for at most `_MAX_BATCH_DELAY_S` seconds.
_IN_FLIGHT_RATIO: Final = 8
_MAX_BATCH_DELAY_S: Final = 0.01
#: The reply to a request that was not applied. It is retried on its own, so that its caller gets its own error.
RETRY_ALONE: Final[Any] = object()


class _Batch[Q, A]:
    """A batch of requests, with their callers' futures."""

    __slots__ = ("futures", "is_due", "keys", "requests", "size", "task", "timer", "waiting", "was_sent")

    def __init__(self) -> None:
        self.requests: list[Q] = []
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
        self.in_flight = 0
        #: The approximate size of the largest recent batch.
        self._recent_batch_size = 0
        #: The batches that are held back, each with the function that sends it.
        self._delayed: dict[_Batch[Any, Any], Callable[[], None]] = {}

    @property
    def is_sequential(self) -> bool:
        """Whether nothing is in flight, and recent requests were sequential."""
        return not self.in_flight and self._recent_batch_size <= 1

    def should_delay(self, batch: _Batch[Any, Any], send: Callable[[], None]) -> bool:
        """Returns whether a batch must be held back. If so, `send` is called when it may be sent."""
        if self.abandoned is None or len(batch.requests) * _IN_FLIGHT_RATIO > self.in_flight:
            return False
        if batch not in self._delayed:
            self._delayed[batch] = send
            batch.timer = self.loop.call_later(_MAX_BATCH_DELAY_S, send)
        return True

    def sending(self, batch: _Batch[Any, Any]) -> None:
        """Records that a batch is being sent."""
        if self._delayed.pop(batch, None) is not None and batch.timer is not None:
            batch.timer.cancel()

    def answered(self, count: int) -> None:
        """Records that this many requests have been answered."""
        self.in_flight -= count
        self._recent_batch_size = max(count, self._recent_batch_size // 2)
        if self._delayed and not self.loop.is_closed():
            # The callers that got a reply make their next requests in the next iteration of the event loop.
            self.loop.call_soon(self._send_delayed, count)

    def _send_delayed(self, count: int) -> None:
        """Sends the batches that were waiting for these requests, and any that no longer need to wait."""
        for batch, send in self._delayed.items():
            threshold = len(batch.requests) * _IN_FLIGHT_RATIO
            if threshold <= count or threshold > self.in_flight:
                self.loop.call_soon(send)


class Batcher[Q, A]:
    """Batches the requests for one object, on one event loop.

    Requests made in the same iteration of the event loop form a batch. Sequential requests are sent immediately. `ask`
    sends a batch, and returns the replies in order. If one request makes the batch fail, each is retried on its own.
    """

    def __init__(self, ask: Callable[[list[Q]], Awaitable[Iterable[A]]], traffic: Traffic) -> None:
        self._ask = ask
        self._traffic = traffic
        self.loop = self._traffic.loop
        #: The batch that still accepts requests.
        self._open: _Batch[Q, A] | None = None
        #: The tasks that send batches.
        self._tasks: set[asyncio.Task[None]] = set()

    async def ask(self, request: Q, size: int = 0, keys: Collection[Any] = ()) -> A:
        """Sends a request of `size` bytes, and returns its reply. Requests that share a key go in successive batches,
        never in the same one."""
        batch = self._open
        if batch is not None or not self._traffic.is_sequential:
            if inside_store():
                refuse_inside_store("a call")
            if (
                batch is None
                or len(batch.requests) == _MAX_BATCH_REQUESTS
                or batch.size + size > _MAX_BATCH_BYTES
                or (keys and not batch.keys.isdisjoint(keys))
            ):
                batch = self._open_next_batch()
            if not batch.is_due:
                batch.is_due = True
                self.loop.call_soon(self._send, batch)

            future: asyncio.Future[A] = self.loop.create_future()
            batch.requests.append(request)
            batch.futures.append(future)
            if keys:
                batch.keys.update(keys)
            batch.size += size
            batch.waiting += 1

            try:
                answer = await future
            except asyncio.CancelledError:
                self._on_caller_cancelled(batch)
                raise
            finally:
                del future, batch  # they hold the error, whose traceback holds this frame
            if answer is not RETRY_ALONE:
                return answer

        # Send the request on its own.
        self._traffic.in_flight += 1
        try:
            (answer,) = await self._ask([request])
            return answer
        finally:
            self._traffic.answered(1)

    def _open_next_batch(self) -> _Batch[Q, A]:
        if self._open is not None:
            self._send(self._open, immediately=True)
        self._open = _Batch()
        return self._open

    def _on_caller_cancelled(self, batch: _Batch[Q, A]) -> None:
        batch.waiting -= 1
        if batch.task is None:
            return
        if self._traffic.abandoned is not None:
            self._traffic.abandoned.add(batch.task)
        if not batch.waiting:
            batch.task.cancel()

    def _send(self, batch: _Batch[Q, A], immediately: bool = False) -> None:
        batch.is_due = False
        if batch.was_sent or (not immediately and self._traffic.should_delay(batch, partial(self._send, batch, True))):
            return

        batch.was_sent = True
        self._traffic.sending(batch)
        if self._open is batch:
            self._open = None
        if batch.waiting:
            batch.task = spawn("a batch of calls", self._answer(batch), self._tasks)

    async def _answer(self, batch: _Batch[Q, A]) -> None:
        left = [one for one in zip(batch.requests, batch.futures) if not one[1].done()]
        if not left:
            return
        self._traffic.in_flight += len(left)
        try:
            answers = await self._ask([request for request, _ in left])
        except asyncio.CancelledError:
            for _, future in left:
                future.cancel()
            raise
        except Exception as error:
            for _, future in left:
                if future.done():
                    continue
                if isinstance(error, RaftError) and _fails_whole_batch(error):
                    future.set_exception(plain_copy(error))
                else:
                    future.set_result(RETRY_ALONE)
        else:
            for (_, future), answer in zip(left, answers):
                if not future.done():
                    future.set_result(answer)
        finally:
            self._traffic.answered(len(left))


class ByName[K: Hashable, Q, A]:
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
        self._last: tuple[K, Batcher[Q, A]] | None = None
        #: The batchers by name and event loop. The references are weak, so idle batchers are dropped.
        self._batchers: WeakValueDictionary[tuple[K, asyncio.AbstractEventLoop], Batcher[Q, A]] = WeakValueDictionary()
        self._traffic: WeakValueDictionary[asyncio.AbstractEventLoop, Traffic] = (
            WeakValueDictionary() if beside is None else beside._traffic
        )

    def of(self, name: K) -> Batcher[Q, A]:
        loop = asyncio.get_running_loop()
        last = self._last
        if last is not None and last[0] == name and last[1].loop is loop:
            return last[1]

        batcher = self._batchers.get((name, loop))
        if batcher is None:
            traffic = self._traffic.get(loop)
            if traffic is None:
                traffic = self._traffic[loop] = Traffic(self._abandoned)
            batcher = self._batchers[name, loop] = Batcher(partial(self._ask, name), traffic)
        self._last = name, batcher
        return batcher


def _fails_whole_batch(error: RaftError) -> bool:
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
        own = asyncio.current_task()
        begun = time.monotonic()
        left = limit
        for batch, finished in self.copy().items():
            if batch is own:
                break  # the later ones wait for this one
            if not batch.get_loop().is_running():
                continue
            try:
                await finished.wait(left)
            except TimeoutError:
                raise RaftTimeout(
                    f"the command was not sent within {limit:g} s, because the cluster has not yet answered an earlier "
                    "write that was cancelled; check that the cluster is reachable, and retry",
                    retryable=True,
                ) from None
            left = remaining(limit, begun)
        return left
