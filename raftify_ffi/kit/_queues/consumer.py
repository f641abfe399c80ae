"""`Consumer`: the calls with which a worker takes jobs, from one queue or from several."""

import asyncio
import secrets
import traceback
from collections.abc import Awaitable, Callable, Iterable, Sequence
from copy import copy
from functools import partial
from typing import Any, Final, Protocol

from ..._errors import InvalidArgument, QuotaExceeded
from ..._ffi.durations import Duration
from ..._ffi.logs import raft_log
from ..._ffi.timeouts import DEFAULT, Timeout, seconds
from ..._util.cancel_scope import CancelScope, finishes
from ..._util.package_files import CODE_PREFIX
from .._common.errors import LeaseLost, QueueEmpty, unavailable
from .._common.namespace import Namespace
from .._common.releases import RELEASE_WAIT_S
from .._common.renewal import MAX_LATE_GRANTS, clock
from .._common.retry import MAX_BACKOFF_S, with_retries
from .._common.typed import ValueCodec
from .._common.values import result_of, time_of
from .calls import MIN_WAIT_S, WAIT_S, QueueCalls, Request
from .jobs import Job, is_cancellation, lease_of, printable
from .messages import MAX_JOBS_PER_COMMAND, Delivery, Taker
from .stall_guard import StallGuard

#: The default lease: how many seconds a worker has a job without renewal.
DEFAULT_LEASE_S: Final = 30.0
#: How often a waiting worker checks its `until` event.
_POLL_INTERVAL_S: Final = 0.1
_MAX_SHOWN_QUEUES: Final = 5


class Event(Protocol):
    """An `asyncio.Event` or a `threading.Event`."""

    def is_set(self) -> bool: ...


class Consumer[V = Any]:
    """The base class of `Queue` and `QueueGroup`."""

    def __init__(
        self,
        calls: QueueCalls,
        namespace: Namespace,
        names: Sequence[str],
        codec: ValueCodec[V],
        limit: Timeout,
        round_robin: bool = False,
    ) -> None:
        self._calls = calls
        self._namespace = namespace
        self._stored = [namespace.stored(name) for name in names]
        self._codec = codec
        self._limit = limit
        self._round_robin = round_robin

    async def take(
        self,
        *,
        lease: Duration = DEFAULT_LEASE_S,
        timeout: Duration | None = None,
        auto_renew: bool = False,
        max_stall: Duration | None = None,
    ) -> Job[V]:
        """Waits for a job and takes it. Workers are served in the order in which they arrived.

        Args:
            lease: How long this worker has the job, also known as the visibility timeout. `async with job:` renews
                it.
            timeout: How long to wait for a job. 0 does not wait.
            auto_renew: Renews the lease in the background until you call `done`, `fail` or `release`, or drop the job.
            max_stall: Like `auto_renew`, but also renews the lease for up to this long while your event loop is blocked,
                or a C call holds the GIL. It needs a client, not a node.

        Raises:
            QueueEmpty: No job arrived within `timeout`.
            NoLeader: The cluster did not reply within `timeout`.
        """
        return (await self._take(1, lease, timeout, auto_renew, max_stall))[0]

    async def take_many(
        self,
        count: int,
        *,
        lease: Duration = DEFAULT_LEASE_S,
        timeout: Duration | None = None,
        auto_renew: bool = False,
        max_stall: Duration | None = None,
    ) -> list[Job[V]]:
        """Waits for a job like `take`, and takes up to `count` jobs that are ready, in one command.

        `count` is at most 1,000, and a batch ends early once its values reach 1 MiB, or if the queue's name has
        hundreds of characters. Each job has its own lease.
        """
        if isinstance(count, bool) or not isinstance(count, int) or not 1 <= count <= MAX_JOBS_PER_COMMAND:
            raise InvalidArgument(
                f"take_many({count!r}): the count must be an integer from 1 to {MAX_JOBS_PER_COMMAND:,}"
            )
        return await self._take(count, lease, timeout, auto_renew, max_stall)

    async def renew_many(self, jobs: Iterable[Job[V]], lease: Duration | None = None) -> list[bool]:
        """Calls `renew` on each job, in batches. Returns whether each lease was still held."""
        return await _for_each("renew_many()", jobs, lambda job: job.renew(lease))

    async def done_many(self, jobs: Iterable[Job[V]]) -> list[bool]:
        """Calls `done` on each job, in batches. Returns whether each lease was still held."""
        return await _for_each("done_many()", jobs, lambda job: job.done())

    async def work(
        self,
        do: Callable[[V], Awaitable[object]],
        *,
        lease: Duration = DEFAULT_LEASE_S,
        until: Event | None = None,
        max_stall: Duration | None = None,
    ) -> None:
        """Processes jobs one at a time, until the call is cancelled or `until` is set.

        Each job's lease is renewed while it runs. For concurrency, run this in several tasks.

        Args:
            do: The handler, called as `await do(value)`. If it raises, the job is retried with backoff, as in
                `Job.fail`. If the lease is lost, the handler is cancelled.
            lease: The length of each job's lease, as in `take`.
            until: An `asyncio.Event` or `threading.Event`. Once it is set, the worker finishes its current job and
                returns.
            max_stall: How long the handler may block the event loop or hold the GIL without losing its job.
        """
        check_handler(do)
        while not has_ended(until) and (job := await self._next(lease, until, max_stall)) is not None:
            try:
                async with job:
                    await result_of(do(job.value))
            except (asyncio.CancelledError, Exception) as error:
                if is_cancellation(error):
                    raise
                warn(job, error)

    async def _take(
        self, count: int, lease: Duration, timeout: Duration | None, auto_renew: bool, max_stall: Duration | None
    ) -> list[Job[V]]:
        length, limit = lease_of(lease), seconds(timeout, None)
        stall = None if max_stall is None else time_of("max_stall", max_stall)
        auto_renew = auto_renew or stall is not None
        waits, scope = limit != 0, CancelScope()
        wait = min(max(length, MIN_WAIT_S), WAIT_S)
        taker = Taker(secrets.token_hex(12), length, wait if waits else 0.0)
        request = Request(self._stored, taker, count, self._round_robin, direct=bool(auto_renew))
        limit = limit or seconds(self._limit, None)
        timer = asyncio.get_running_loop().call_later(limit, scope.cancel, "timeout") if limit else None

        sent, applied, renewals = 0.0, 0, None

        def job_of(delivery: Delivery) -> Job[V]:
            queue, _, (number, _, token, _) = delivery
            guard = StallGuard(renewals, queue, number, token, length, stall) if renewals and stall else None
            return Job(
                self._calls, self._limit, self._codec, self._namespace.local(queue), delivery, length, sent, guard
            )

        async def ask() -> list[Job[V]]:
            nonlocal sent, applied, renewals
            renewals = None if stall is None else await self._calls.native_renewals()
            sent = clock()
            deliveries, applied = await self._calls.take(request)
            return [job_of(one) for one in deliveries]

        is_answered, late = False, 0
        try:
            jobs = await (ask() if self._limit is DEFAULT else with_retries(ask))
            while jobs or waits:
                is_answered = True
                if not jobs:
                    assigned = partial(self._calls.assigned, self._calls.part.within(self._limit), request, applied)
                    called = asyncio.ensure_future(with_retries(assigned))
                    if await finishes(called, wait / 2) and (delivery := called.result()) is not None:
                        jobs = [job_of(delivery)]  # its lease began after the last call
                        continue
                elif all(job._renewal.is_usable(late) for job in jobs):
                    for job in jobs if auto_renew else ():
                        job._begin()
                    return jobs
                elif (late := late + 1) > MAX_LATE_GRANTS:
                    raise LeaseLost(
                        f"{jobs[0]} arrived after its lease of {length:g} s had expired, because calls take longer than "
                        "that; use a longer lease"
                    )
                jobs = await (with_retries(ask) if waits else ask())  # asking again restarts the same jobs' leases
            raise QueueEmpty(f"no job is ready in the {self._label()}", retryable=True)
        except (asyncio.CancelledError, Exception) as error:
            timed_out = scope.ends(type(error))
            if not is_answered and getattr(error, "committed", None) is False:
                raise
            left = self._calls.leave(request)
            if not timed_out:
                raise
        finally:
            if timer is not None:
                timer.cancel()
        assert limit is not None
        if is_answered:
            await asyncio.wait([left], timeout=RELEASE_WAIT_S)  # it shows whether the cluster still answers
        if not (left.done() and left.result()):
            raise unavailable(self._label(), limit)
        raise QueueEmpty(f"no job arrived in the {self._label()} within {limit:g} s", retryable=True)

    def _label(self) -> str:
        names = ", ".join(map(self._namespace.local, self._stored[:_MAX_SHOWN_QUEUES]))
        more = len(self._stored) - _MAX_SHOWN_QUEUES
        return f"queue{'s' * (len(self._stored) > 1)} {names}{f' and {more} more' if more > 0 else ''}"

    async def _next(
        self, lease: Duration, until: Event | None = None, max_stall: Duration | None = None
    ) -> Job[V] | None:
        """Waits for a job and takes it, through outages of any length. Returns None once `until` is set."""
        patient = copy(self)
        patient._limit = DEFAULT
        scope = CancelScope()
        end = None if until is None else asyncio.ensure_future(_end_of(until))
        if end is not None:
            end.add_done_callback(lambda task: None if task.cancelled() else scope.cancel("the worker is stopping"))
        try:
            while True:
                try:
                    job = await with_retries(partial(patient.take, lease=lease, max_stall=max_stall))
                except (LeaseLost, QuotaExceeded) as error:
                    raft_log.warning("%s", error)
                    await asyncio.sleep(MAX_BACKOFF_S)
                else:
                    scope.ends(None)
                    return job
        except BaseException as error:
            if not scope.ends(type(error)):
                raise
            return None
        finally:
            if end is not None:
                end.cancel()


async def _for_each[V](where: str, jobs: Iterable[Job[V]], call: Callable[[Job[V]], Awaitable[bool]]) -> list[bool]:
    """Makes the calls concurrently, so that they are batched. An error is raised only after all of them have ended."""
    results = await asyncio.gather(*map(call, list_of(where, jobs, Job)), return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return [result is True for result in results]


def list_of[T](where: str, items: Iterable[T], kind: type[Any]) -> list[T]:
    """Returns the items, or raises `InvalidArgument` unless they are a collection of `kind`."""
    found = list(items) if isinstance(items, Iterable) and not isinstance(items, (str, bytes)) else None
    if found is None or not all(isinstance(item, kind) for item in found):
        raise InvalidArgument(f"{where}: expected a list of {kind.__name__}, not {repr(found or items)[:200]}")
    return found


def check_handler(do: object) -> None:
    """Raises `InvalidArgument` for a handler that would fail every job."""
    if not callable(do):
        raise InvalidArgument(
            f"work(): the handler must be a function, not {repr(do)[:200]}; pass it without calling it"
        )


def has_ended(until: Event | None) -> bool:
    """Returns whether the worker should stop taking jobs."""
    if until is not None and not hasattr(until, "is_set"):
        raise InvalidArgument(f"work(): until must be an asyncio.Event or a threading.Event, not {until!r}")
    return until is not None and until.is_set()


async def _end_of(until: Event) -> None:
    while not has_ended(until):  # noqa: ASYNC110 (it may be a threading.Event)
        await asyncio.sleep(_POLL_INTERVAL_S)


def warn(job: Job[Any], error: BaseException) -> None:
    """Logs why a job failed, with the traceback if it includes the user's code."""
    files = (frame.f_code.co_filename for frame, _ in traceback.walk_tb(error.__traceback__))
    shown = error if any(not file.startswith(CODE_PREFIX) for file in files) and _can_be_written(error) else None
    text = "%s failed on attempt %d: %s: %s"
    reason = printable(str(error))
    raft_log.warning(text, job, job.attempt, type(error).__name__, reason, exc_info=shown)


def _can_be_written(error: BaseException) -> bool:
    """Returns whether the traceback can be encoded. A lone surrogate would make a log file drop the record."""
    try:
        "".join(traceback.format_exception(error)).encode()
    except UnicodeEncodeError:
        return False
    return True
