"""`watch`: yields the result of a query whenever it changes. `query` and `call` run the same queries once.

A watch uses long polling. It sends the result that it already has, and the node replies when the result differs, or
after 30 seconds. This repeats for as long as the application iterates. A slow consumer therefore skips results instead
of building up a backlog.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, Protocol

from .._errors import Closed, RaftError, Refused
from .._ffi.event_queue import Answer
from .._ffi.logs import raft_log
from .._ffi.timeouts import Timeout, remaining
from .._util.backoff import Backoff
from .wrong_cluster import check_cluster_kind

#: Sends a query to a node or cluster. Takes the query, the last known result, and the timeout.
Ask = Callable[[bytes, Answer | None, Timeout], Awaitable[Answer]]

#: The duration of one long poll in seconds, after which a node replies that nothing has changed.
_LONG_POLL_S: Final = 30.0
_BACKOFF: Final = Backoff(first=0.05, longest=1.0)


class Question[T](Protocol):
    """A query with its arguments."""

    def write(self) -> bytes: ...

    def read(self, answer: bytes) -> T: ...

    def asks_again(self, error: Refused) -> bool:
        """Returns whether to retry the query after this error, possibly with a new encoding."""


class Plain:
    """A query given as raw bytes."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def write(self) -> bytes:
        return self._data

    def read(self, answer: bytes) -> bytes:
        return answer

    def asks_again(self, error: Refused) -> bool:
        return False


async def answer_to[T](ask: Ask, question: Question[T], known: Answer | None, limit: float | None) -> Answer:
    """Retries a query until it has a result, or until `limit` seconds have passed."""
    begun = time.monotonic()
    left = limit
    while True:
        query = question.write()
        try:
            return await ask(query, known, left)
        except Refused as error:
            check_cluster_kind(query, error)
            if not question.asks_again(error) or (left is not None and left <= _BACKOFF.first):
                raise
            if error.retryable:
                await asyncio.sleep(_BACKOFF.first)  # the cluster is being bootstrapped
        left = remaining(limit, begun)


class Watch[T](AsyncIterator[T]):
    """An async iterator that yields a query's current result, and a new one whenever it changes.

    Results never go back in time, even if they come from different nodes. Intermediate results are skipped if they
    follow each other quickly, or if you consume them slowly. While there is no leader, the iterator waits. You can
    keep using it after an exception: it resumes after the last result.
    """

    def __init__(self, ask: Ask, question: Question[T], timeout: float | None) -> None:
        self._ask = ask
        self._question = question
        #: The deadline of each attempt to get the first answer.
        self._timeout = timeout
        self._known: Answer | None = None

    def __aiter__(self) -> Watch[T]:
        return self

    async def __anext__(self) -> T:
        known, retries = self._known, 0
        while True:
            try:
                answer = await answer_to(
                    self._ask, self._question, known, self._timeout if known is None else _LONG_POLL_S
                )
            except RaftError as error:
                if not error.retryable or isinstance(error, (Closed, Refused)):
                    raise
                if known is None and retries == 0:  # the address may be wrong
                    text = "a watch is waiting for the cluster, and keeps retrying: %s"
                    raft_log.warning(text, error)
                await asyncio.sleep(_BACKOFF.delay(retries))
                retries += 1
                continue
            if known is None or answer.digest != known.digest:
                return self._take(answer)
            retries = 0

    def _take(self, answer: Answer) -> T:
        value = self._question.read(answer.data)
        self._known = answer
        return value
