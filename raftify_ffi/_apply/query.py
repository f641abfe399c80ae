"""`Query`: one run of a replicated class's query, which a worker thread and the event loop share."""

import asyncio
import threading
from contextvars import Context
from time import monotonic
from typing import Any, Final

from msgspec import Struct

from .._model.call_format import name_of_call
from .._model.isolation import Frozen, Work
from .decimal_context import DecimalContext
from .query_ticket import NO_DEADLINE, Ticket

#: Encoding a result makes several copies of it, so queries take turns at that. They hold the GIL meanwhile anyway. A
#: result of this size keeps the turn until it has been delivered.
_LARGE_RESULT_BYTES: Final = 1 << 20
#: The event loop may be blocked or gone, so no query waits longer than this for its turn.
_MAX_TURN_WAIT_S: Final = 5.0


class GivenUp(Exception):
    """The query took too long and was abandoned, or has ended. Its result is discarded."""


class QueryEnvironment:
    """What the queries of one node share while they run."""

    def __init__(self, decimal_context: DecimalContext) -> None:
        self.decimal_context = decimal_context
        #: Held by the query whose turn it is to encode its result.
        self.encoding = threading.Lock()
        #: Guards `is_encoding` and `is_given_up`, so that no query gets both.
        self.transition = threading.Lock()


class Query(Struct, eq=False):
    """A query that runs, or waits for its turn.

    A batch has hundreds of these, so every further object that they own makes the garbage collector run more often.
    """

    work: Work
    #: The method's name, that name and the path to its part in encoded form, and its encoded arguments. For a client's
    #: query, the first two are empty and `data` is the whole call.
    method: str
    prefix: bytes
    data: bytes
    environment: QueryEnvironment
    #: Receives the outcome. Cancelling it drops or abandons the query.
    future: asyncio.Future[Any]
    #: A copy of its caller's context variables. It runs in them on a thread and on the event loop alike.
    context: Context
    #: If several callers share it, this becomes the ticket of the one whose turn comes first.
    ticket: Ticket = NO_DEADLINE
    #: Whether it gets a frozen state, if the store has one.
    is_isolated: bool = False
    #: Whether it has been given to a thread, or has run on the event loop.
    is_taken: bool = False
    #: What `FastQueries` knows it by. Empty if it is too large for that.
    key: bytes = b""
    #: The engine's token if it is the run of a watch whose store has `Isolation`. Otherwise 0.
    watch: int = 0
    #: The state that it reads once it is taken, unless commands wait for it.
    frozen: Frozen | None = None

    has_turn: bool = False
    #: When it began, and how long it took.
    begun: float = 0.0
    seconds: float = 0.0
    result: bytes | None = None
    error: BaseException | None = None
    has_ended: bool = False
    is_encoding: bool = False
    is_given_up: bool = False

    @property
    def name(self) -> str:
        return self.method or name_of_call(self.data)

    def is_waiting(self) -> bool:
        return not (self.is_taken or self.future.done())

    def can_be_shared(self) -> bool:
        """Returns whether its result will reflect every command that has been applied so far."""
        return not self.future.done() and (not self.is_taken or self.frozen is None or self.frozen.is_current)

    def run_on_thread(self) -> None:
        self.begun = monotonic()
        try:
            self.context.run(self.environment.decimal_context.enter)
            self.result = self.context.run(self.work, self.data, self._begin_encoding, self.frozen)
        except BaseException as error:
            if not self.is_given_up:  # the traceback would keep the discarded result in a reference cycle
                self.error = error
        self.seconds = monotonic() - self.begun
        del self.context  # otherwise a batch would keep the copies of all its queries

        if self.result is None or len(self.result) < _LARGE_RESULT_BYTES:
            self.end_turn()
        self.has_ended = True

    def run_on_loop(self) -> None:
        """Runs the query. After Ctrl-C, it has no outcome, and can run again."""
        self.begun = monotonic()
        try:
            self.context.run(self.environment.decimal_context.enter)
            self.result = self.context.run(self.work, self.data, None, self.frozen)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            self.error = error
        self.seconds = monotonic() - self.begun
        self.is_taken = self.has_ended = True
        del self.context

    def _begin_encoding(self) -> None:
        """From here on the query cannot be abandoned, because the state must not change while the codec reads it."""
        environment = self.environment
        with environment.transition:
            if self.is_given_up:
                raise GivenUp
            self.is_encoding = True
        self.has_turn = environment.encoding.acquire(True, _MAX_TURN_WAIT_S)

    def end_turn(self) -> None:
        if self.has_turn:
            self.has_turn = False
            self.environment.encoding.release()

    def give_up(self) -> bool:
        """Abandons the query so that commands can proceed. Returns False if it is already encoding its result."""
        with self.environment.transition:
            self.is_given_up = not self.is_encoding
        return self.is_given_up

    def fail(self, error: BaseException) -> None:
        """Passes an error to the caller, unless it has an outcome. Called on the event loop."""
        if not self.future.done():
            # A future cannot hold `StopIteration`.
            self.future.set_exception(RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)
            self.future.exception()  # mark it as retrieved, since the caller may be gone

        # The error's traceback may hold this query, so the query must not keep the error.
        self.error = None
        self.future = self.future.get_loop().create_future()
        self.future.cancel()
