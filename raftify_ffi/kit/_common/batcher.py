"""`Together`: calls that are made at the same time, as one call. Many small steps of the state cost little
more than one, because most of that is the way there."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable
from functools import partial
from typing import Any, Final, Generic, TypeVar
from weakref import WeakValueDictionary

from ..._client.abandoned_batches import AbandonedBatches
from ..._errors import RaftError, Refused, plain_copy
from ..._model.reentrancy import inside_store, refuse_inside_store

K = TypeVar("K", bound=Hashable)
Q = TypeVar("Q")
A = TypeVar("A")

#: The most questions in one call, and the most bytes, because the cluster stands still meanwhile.
_MOST: Final = 256
_BYTES: Final = 1 << 18
#: A call waits while this many times as many questions are under way, for at most so many seconds.
_MANY: Final = 8
_LONGEST: Final = 0.01
#: Given to each caller of a batch that one of its questions has made fail.
_RETRY_ALONE: Final[Any] = object()


class _Call(Generic[Q, A]):
    """Questions that go together, with the futures of those who ask."""

    __slots__ = ("futures", "is_due", "keys", "questions", "size", "task", "timer", "waiting", "was_sent")

    def __init__(self) -> None:
        self.questions: list[Q] = []
        self.futures: list[asyncio.Future[A]] = []
        self.keys: set[Any] = set()
        self.size = 0
        #: The number of those who have not given up.
        self.waiting = 0
        #: Whether it is looked at in the next turn of the event loop.
        self.is_due = False
        self.was_sent = False
        self.task: asyncio.Task[None] | None = None
        #: Sends the call if it has waited long enough for others.
        self.timer: asyncio.TimerHandle | None = None


class Traffic:
    """The questions of one event loop that are under way to one cluster.

    A command's way through the log costs much more than a question. So a few questions wait while many others are
    under way, and go with those that come when these are answered. Reads are cheap, and do not wait.
    """

    def __init__(self, abandoned: AbandonedBatches | None) -> None:
        self.loop = asyncio.get_running_loop()
        #: Where batches with a cancelled write are registered. None for reads.
        self.abandoned = abandoned
        self.questions = 0
        #: About the number of questions in the largest of the last calls.
        self._crowd = 0
        #: The calls that wait, with the function that sends each.
        self._waiting: dict[_Call[Any, Any], Callable[[], None]] = {}

    @property
    def is_one_by_one(self) -> bool:
        """Whether nothing is under way, and one question came after the other lately."""
        return not self.questions and self._crowd <= 1

    def lets_wait(self, call: _Call[Any, Any], send: Callable[[], None]) -> bool:
        """Returns whether a call has to wait. `send` is called when it may go."""
        if self.abandoned is None or len(call.questions) * _MANY > self.questions:
            return False
        if call not in self._waiting:
            self._waiting[call] = send
            call.timer = self.loop.call_later(_LONGEST, send)
        return True

    def begins(self, call: _Call[Any, Any]) -> None:
        """Notes that a call is sent."""
        if self._waiting.pop(call, None) is not None and call.timer is not None:
            call.timer.cancel()

    def answered(self, questions: int) -> None:
        """Notes that so many questions were answered."""
        self.questions -= questions
        self._crowd = max(questions, self._crowd // 2)
        if self._waiting and not self.loop.is_closed():
            # Those who have their answers ask again in the next turn.
            self.loop.call_soon(self._let_go, questions)

    def _let_go(self, questions: int) -> None:
        """Sends the calls that have waited for these questions, and those that need not wait any more."""
        for call, send in self._waiting.items():
            if len(call.questions) * _MANY <= questions or len(call.questions) * _MANY > self.questions:
                self.loop.call_soon(send)


class Together(Generic[Q, A]):
    """Questions about one thing, on one event loop.

    Those of one turn of the event loop go together. If somebody asks one after the other, each goes at once.
    `ask` makes a call of them, and returns the answers in the same order. If it fails by what one of them
    asks, each goes by itself.
    """

    def __init__(self, ask: Callable[[list[Q]], Awaitable[Iterable[A]]], traffic: Traffic) -> None:
        self._ask = ask
        self._traffic = traffic
        self.loop = self._traffic.loop
        #: The call that takes more questions.
        self._open: _Call[Q, A] | None = None
        #: The tasks of the calls that several questions share.
        self._tasks: set[asyncio.Task[None]] = set()

    async def ask(self, question: Q, size: int = 0, keys: Collection[Any] = ()) -> A:
        """Returns the answer. `size` is that of the question in bytes. Questions that share a key never go
        together, but one after the other."""
        call = self._open
        if call is None and self._traffic.is_one_by_one:
            return await self._alone(question)
        if inside_store():
            refuse_inside_store("a call")
        if (
            call is None
            or len(call.questions) == _MOST
            or call.size + size > _BYTES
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
        return await self._alone(question) if answer is _RETRY_ALONE else answer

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
            call.task = self.loop.create_task(self._answer(call))
            self._tasks.add(call.task)
            call.task.add_done_callback(self._tasks.discard)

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
                    future.set_result(_RETRY_ALONE)
        else:
            for (_, future), answer in zip(left, answers):
                if not future.done():
                    future.set_result(answer)
        finally:
            self._traffic.answered(len(left))


class ByName(Generic[K, Q, A]):
    """Questions about things that have names. `ask` gets the name, too. `abandoned` belongs to the client or node,
    and is None for reads. `beside` has other commands for the same cluster."""

    def __init__(
        self,
        ask: Callable[[K, list[Q]], Awaitable[Iterable[A]]],
        abandoned: AbandonedBatches | None,
        *,
        beside: ByName[Any, Any, Any] | None = None,
    ) -> None:
        self._ask = ask
        self._abandoned = abandoned
        #: The thing that was asked last.
        self._last: tuple[K, Together[Q, A]] | None = None
        #: By name and event loop: the calls under way. Nothing is kept of other things that nobody uses at the
        #: moment.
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
    """Returns whether each question would have ended like this, or may have been done."""
    return error.retryable or (error.committed is not False and not isinstance(error, Refused))
