"""A job that a worker has taken from a queue, for async code."""

import asyncio
import time
import weakref
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from types import TracebackType
from typing import Any, Final

from ..._classes.definition.methods import Method
from ..._errors import InvalidArgument, QuotaExceeded, RaftError
from ..._ffi.durations import Duration
from ..._ffi.timeouts import Timeout, remaining
from ..._model.background import CLOSED, spawn
from ..._util.cancel_scope import CancelScope
from .._common.errors import LeaseLost
from .._common.releases import RELEASE_WAIT_S
from .._common.renewal import MIN_TTL_S, clock
from .._common.retry import log_failure
from .._common.typed import ValueCodec
from .._common.values import text_of, time_of
from .calls import QueueCalls, Request
from .job_renewal import JobRenewal
from .messages import Delivery, Held, Receipt, Taker
from .stall_guard import StallGuard
from .state import MAX_FREE_REASON_CHARS, Queues

#: The range of the deadline for reporting the outcome of a job.
_MIN_REPORT_DEADLINE_S: Final = 5.0
_MAX_REPORT_DEADLINE_S: Final = 60.0
#: The longest delay before a failed job is retried.
_MAX_BACKOFF_S: Final = 600
_MAX_REASON_CHARS: Final = 1000


class Job[V = Any]:
    """A job that this worker has taken. No other worker gets it until its lease expires."""

    def __init__(
        self,
        calls: QueueCalls,
        limit: Timeout,
        codec: ValueCodec[V],
        queue: str,
        delivery: Delivery,
        lease: float,
        sent: float,
        guard: StallGuard | None = None,
    ) -> None:
        self._calls = calls
        self._limit = limit
        self._codec = codec
        self._queue, self._worker, taken = delivery
        self._data = taken.data
        this = weakref.ref(self)

        def renew() -> None:
            # With `auto_renew`, a job that the application has dropped would otherwise be held forever.
            if (job := this()) is None:
                renewal.expire()
                if guard is not None:
                    guard.stop()
            else:
                job._renew_soon()

        renewal: JobRenewal = JobRenewal(lease, renew)
        self._renewal = renewal
        self._renewal.confirm(sent)
        self._guard = guard
        if guard is not None:
            renewal.confirmed_natively = guard.confirmed
            guard.reset(renewal.left)
        self._renewing: set[asyncio.Task[None]] = set()
        #: Whether `done`, `fail` or `release` found the lease still held. None before any of them.
        self._settled: bool | None = None
        #: Whether one of them has been called, and has not failed.
        self._is_ending = False
        self._scope: CancelScope | None = None
        #: The name of the job's queue, and the job's number.
        self.queue = queue
        self.number = taken.number
        #: The fencing token: a worker that takes the job later gets a higher one.
        self.token = taken.token
        #: How often the job was taken, including this time.
        self.attempt = taken.taken

    @cached_property
    def value(self) -> V:
        """The payload. Raises `WrongType` if it does not have the queue's type, which fails the job inside
        `async with job:`."""
        return self._codec.decode(str(self), self._data)

    @property
    def lost(self) -> bool:
        """Whether another worker may have the job by now."""
        return self._settled is not None or self._renewal.lost

    @property
    def receipt(self) -> Receipt:
        """Three integers with which any process can finish this job, by calling `Queue.done`."""
        return Receipt(self.number, self.token, self.attempt)

    async def done(self, *, late: bool = False) -> bool:
        """Deletes the finished job. Returns False if its lease had expired, so another worker may do it too.

        With `late`, it also succeeds after the lease has expired, unless another worker has taken the job since.
        """
        is_late = late and not self._settled
        return await self._settle(self._calls.done(self._queue, self.receipt, self._report_deadline(), is_late))

    async def fail(self, reason: str = "", *, retry_in: Duration | None = None) -> bool:
        """Records a failed attempt. Returns False if the lease had expired.

        The job is retried after `retry_in` seconds, or by default with exponential backoff from 2 seconds up to 10
        minutes. After its last attempt it becomes a dead letter with this reason.
        """
        backoff = float(min(2 ** min(self.attempt, 32), _MAX_BACKOFF_S))
        delay = backoff if retry_in is None else time_of("retry_in", retry_in, may_be_0=True)
        return await self._settle(self._report_failure(Queues.fail, printable(text_of("fail()", reason)), delay))

    async def dead_letter(self, reason: str = "") -> bool:
        """Makes the job a dead letter, even if it has attempts left. Returns False if the lease had expired."""
        text = printable(text_of("dead_letter()", reason))
        return await self._settle(self._report_failure(Queues.dead_letter_job, text))

    async def _report_failure(self, command: Method[Queues, ..., bool], reason: str, *arguments: float) -> bool:
        """Stores only the start of the reason if the state has no room for more."""
        part, job = self._calls.part.within(self._report_deadline()), (self._queue, self.number, self.token)
        try:
            return await part.call(command, *job, reason, *arguments)
        except QuotaExceeded:
            return await part.call(command, *job, reason[:MAX_FREE_REASON_CHARS], *arguments)

    async def renew(self, lease: Duration | None = None) -> bool:
        """Restarts the lease, with a new length if you give one. Returns False if it had expired.

        If the cluster stalls during the call, `lost` may count with the shorter length until the next renewal.
        """
        if lease is not None and (length := lease_of(lease)) != self._renewal.ttl:
            if self._guard is not None:  # a native renewal with the old length might be applied later
                raise InvalidArgument(
                    f"renew({lease!r}): {self} was taken with max_stall, which fixes the length of its lease; call "
                    "renew() without a length"
                )
            self._renewal.change_ttl(length)

        begun, outdated = time.monotonic(), self._renewal.outdated()
        if not await self._renewer()(self._limit):
            return False

        if outdated:
            again = partial(_renew_in_background, self._renewer(), self._limit, self._renewal, str(self))
            repeat = spawn("the renewal of a job", _renew_after(outdated, again, self._renewal), self._renewing)
            await asyncio.wait([repeat], timeout=remaining(self._calls.part.caller.limit(self._limit), begun))
            if self._renewal.has_expired:
                return self._is_ending  # then the worker itself has ended the lease, after it was renewed

        self._renewal.regain()
        return True

    async def release(self) -> None:
        """Returns the job to the queue without counting the attempt. If the cluster takes longer than a second, the
        release continues in the background."""
        self._renewal.stop()
        self._stop_guard()
        self._settled, self._is_ending = self._settled is not False, True
        request = Request([self._queue], Taker(self._worker, self._renewal.ttl))
        await asyncio.wait([self._calls.leave(request)], timeout=RELEASE_WAIT_S)

    async def _settle(self, report: Awaitable[bool]) -> bool:
        # A renewal that follows the report finds no lease, which must not count as a loss.
        was_renewing = self._renewal.stop()
        self._is_ending = True
        try:
            was_held = await report
        except BaseException:
            self._is_ending = self._settled is not None
            if was_renewing:
                self._renewal.start()
            raise
        self._stop_guard()
        self._settled = self._settled or was_held
        return was_held

    def _stop_guard(self) -> None:
        if self._guard is not None:
            self._guard.stop()

    def _report_deadline(self) -> float:
        """Returns a deadline that outlasts a leader election as long as the lease does."""
        return min(max(self._renewal.left, _MIN_REPORT_DEADLINE_S), _MAX_REPORT_DEADLINE_S)

    def _renewer(self) -> Callable[[Timeout], Awaitable[bool]]:
        """Returns the call that renews the lease. It has no reference to the job, which would keep a dropped one alive."""
        return partial(_renew, self._calls, self._queue, Held(self.number, self.token), self._renewal, self._guard)

    def _renew_soon(self) -> None:
        if self._guard is not None:
            self._guard.reset(self._renewal.left)
        renewing = _renew_in_background(self._renewer(), self._renewal.deadline, self._renewal, str(self))
        spawn("the renewal of a job", renewing, self._renewing)

    # ---- `async with job:` -------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Job[V]:
        self._scope = CancelScope()
        self._begin(partial(self._scope.cancel, f"{self} was lost"))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._scope is not None and self._scope.ends(kind):
            error = None
        await self._end(error, is_shutdown=is_cancellation(error) or is_interruption(error))

    def _begin(self, on_lost: Callable[[], object] | None = None) -> None:
        """Renews the lease until `_end`."""
        if self._settled is None:
            self._renewal.on_lost = {} if on_lost is None else {self: on_lost}
            self._renewal.start()

    async def _end(self, error: BaseException | None, *, is_shutdown: bool) -> None:
        """Reports the outcome of the block. Raises `LeaseLost` if the block succeeded but the job was lost."""
        self._renewal.stop()
        try:
            await self._report(error, is_shutdown)
        except asyncio.CancelledError:
            # The report may not have arrived, and it is idempotent.
            self._calls.releases.begin(self._report_quietly(error, is_shutdown))
            raise
        finally:
            self._stop_guard()

    async def _report_quietly(self, error: BaseException | None, is_shutdown: bool) -> None:
        try:
            await self._report(error, is_shutdown)
        except LeaseLost:
            pass  # the block was cancelled, so its caller does not rely on the outcome
        except RaftError as problem:
            log_failure(f"reporting the outcome of {self}", problem, "its lease is left to expire")

    async def _report(self, error: BaseException | None, is_shutdown: bool) -> None:
        if error is None:
            hint = self._renewal.stall_hint()
            if self._settled is None and not self._renewal.lost:
                await self.done()
            if not self._settled:
                raise LeaseLost(f"{self} was lost before it was done, so another worker may also run it{hint}")
        elif self._settled is None:
            with self._calls.releases.coming():
                try:
                    await (self.release() if is_shutdown else self.fail(f"{type(error).__name__}: {error}"))
                except RaftError as problem:
                    log_failure(f"reporting the outcome of {self}", problem, "its lease is left to expire")

    def __repr__(self) -> str:
        return f"job {self.number} of the queue {self.queue}"


async def _renew(
    calls: QueueCalls, queue: str, held: Held, renewal: JobRenewal, guard: StallGuard | None, limit: Timeout
) -> bool:
    sent, ttl = clock(), renewal.certain_ttl()
    is_held = await calls.renew(queue, held, renewal, limit)
    if is_held:
        renewal.confirm(sent, ttl)
    else:
        if guard is not None:
            guard.stop()
        renewal.expire()
    return is_held


async def _renew_after(
    outdated: list[asyncio.Future[None]], renew: Callable[[], Awaitable[None]], renewal: JobRenewal
) -> None:
    """Repeats a renewal once those with an earlier TTL have ended, because they may have been applied last."""
    while outdated:
        await asyncio.wait(outdated)
        outdated = renewal.outdated()
        await renew()


async def _renew_in_background(
    renew: Callable[[Timeout], Awaitable[bool]], limit: Timeout, renewal: JobRenewal, job: str
) -> None:
    try:
        await renew(limit)
    except CLOSED:
        renewal.give_up()
    except RaftError as error:
        log_failure(f"the renewal of {job}", error)


def lease_of(lease: Duration) -> float:
    """Returns the seconds of a job's lease. Raises `InvalidArgument` if it is out of range."""
    return max(time_of("lease", lease), MIN_TTL_S)


def is_cancellation(error: BaseException | None) -> bool:
    """Returns whether the current task is being cancelled, as opposed to having awaited another task that was."""
    if not isinstance(error, asyncio.CancelledError):
        return False
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


def is_interruption(error: BaseException | None) -> bool:
    """Returns whether the exception stops the worker from outside. `SystemExit` does not: a job can raise it."""
    return isinstance(error, (KeyboardInterrupt, GeneratorExit))


def printable(reason: str) -> str:
    """Returns a reason that is short and can be encoded as UTF-8."""
    return reason[:_MAX_REASON_CHARS].encode(errors="backslashreplace").decode()
