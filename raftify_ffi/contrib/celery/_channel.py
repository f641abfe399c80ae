"""The kombu channel, which adds consuming and acknowledging to `Publisher`.

Invariants:
- Every job that has been taken is in `_arrived`, `_unacked` or `_acked` until it is settled, and the kit renews its
  lease for that long, even while a task holds the GIL. Closing the channel settles or returns all of them. The
  exception is a job that the pool acknowledges itself (`_early_acks.py`), which is dropped once the pool has it.
- At most one take is in flight, and only while `_arrived` is empty, so the prefetch count is respected.
- A forked child never touches the jobs of its parent.
"""

import asyncio
import os
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from amqp.exceptions import RecoverableConnectionError
from kombu.utils.json import loads

from ... import Closed, RaftError, kit
from ..._ffi.logs import package_logger
from ._distant import find_revoked, revoke_here
from ._publisher import Publisher
from ._redeliveries import Redeliveries
from ._session import (
    RETRY_DELAY_S,
    BackgroundCall,
    is_outage,
    through_outages,
)
lazy from ._transport import Transport

Job = kit.Job[Any]

logger = package_logger("raftify.celery")

_MAX_JOBS_PER_TAKE: Final = 1000
#: How long one wait for jobs lasts. An idle consumer notices an outage at its end.
_WAIT_S: Final = 20.0
#: How many broadcast messages are kept for a slow consumer.
_MAX_UNREAD_BROADCASTS: Final = 10_000
#: The longest time for which acknowledgements are collected, so that they share one command.
_ACK_DELAY_S: Final = 0.025
#: The pause before a take while the consumer has little room, which makes batches larger.
_REFILL_DELAY_S: Final = 0.004
#: The pause after a take has emptied the queues, by the number of jobs that it got. It is short after a single job,
#: whose sender may be waiting for the result, and long in a stream of jobs.
_EMPTIED_DELAYS_S: Final = (0.0, 0.002, 0.008, 0.016)


class Channel(Publisher):
    do_restore = False  # `close` returns the jobs themselves, instead of publishing copies

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._pid = os.getpid()
        #: The queues that are being consumed: their callbacks, and whether messages need no acknowledgement.
        self._receivers: dict[str, tuple[Callable[[Any], object], bool]] = {}
        self._listening: dict[str, list[BackgroundCall]] = {}
        #: Identifies the take in flight, whose task only the session's thread uses.
        self._taking: object = None
        self._take_task: asyncio.Task[Any] | None = None
        self._arrived: deque[Job] = deque()
        self._unacked: dict[str, Job] = {}
        #: The tags in `_unacked` whose jobs the pool acknowledges.
        self._handed_over: set[str] = set()
        self._redeliveries = Redeliveries(connection.max_redeliveries)
        self._next_delay = 0.0
        #: The acknowledged jobs that have not been reported, whether that is scheduled, and the reports in flight.
        self._acked: deque[Job] = deque()
        self._is_ack_scheduled = False
        self._sent_acks: set[asyncio.Task[None]] = set()

    # ---- consuming ---------------------------------------------------------------------------------------------------

    def basic_consume(self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **options: Any) -> None:
        super().basic_consume(queue, no_ack, callback, consumer_tag, **options)
        self._transport.inbox.open()
        self._receivers[queue] = callback, no_ack
        self._listen(queue)
        if self._has_jobs(queue):
            self._stop_taking()  # the next take includes this queue

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = self._tag_to_queue.get(consumer_tag)
        super().basic_cancel(consumer_tag)
        if queue in self._receivers and queue not in self._active_queues and self._pid == os.getpid():
            del self._receivers[queue]
            self._listen(queue)
            self._stop_taking()
            self._return([self._arrived.popleft() for _ in range(len(self._arrived))])

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        self._mark_used(queue)
        while (job := self._run(_take_one(self._shared.queue(queue), self._transport))) is not None:
            if (message := self._accept(job, no_ack)) is not None:
                return message
        return None

    def _has_jobs(self, queue: str) -> bool:
        """Returns False for a queue that only receives broadcasts, and so does not exist in the cluster."""
        return queue in self._transport.routed_queues or not self._transport.subscriptions.get(queue)

    def request_jobs(self) -> None:
        """Starts a take if the consumers have room for more messages."""
        if self._taking is not None or self._arrived or not self._receivers or not self.qos.can_consume():
            return
        if self._redeliveries.must_wait(self._unacked.values()):
            return
        if queues := [queue for queue in self._receivers if self._has_jobs(queue)]:
            self._taking = take = object()
            self._session.start(self._take(take, queues))

    def _room(self) -> int:
        """Returns how many jobs to take."""
        # worker_disable_prefetch replaces `can_consume`, which must then be asked for every message.
        room = 1 if "can_consume" in vars(self.qos) else self.qos.can_consume_max_estimate() or 1
        return min(room, _MAX_JOBS_PER_TAKE)

    async def _take(self, take: object, queues: list[str]) -> None:
        transport, failure = self._transport, None
        self._take_task = asyncio.current_task()
        if delay := self._next_delay or (_REFILL_DELAY_S if 2 * self._room() < self.qos.prefetch_count else 0.0):
            await asyncio.sleep(delay)
        # Acknowledgements share a write to the log with this take. In a backlog, waiting gives them larger batches.
        if self._next_delay and self._flush_acks():
            await asyncio.sleep(0)
        count = self._room()
        try:
            group = self._shared.queues(queues, round_robin=transport.round_robin)
            jobs = await group.take_many(count, lease=transport.lease, timeout=_WAIT_S, max_stall=transport.max_stall)
            jobs = await self._screen(jobs)
        except kit.QueueEmpty:
            jobs = []
        except Exception as error:
            jobs, failure = [], error
            await asyncio.sleep(RETRY_DELAY_S)
        self._next_delay = _EMPTIED_DELAYS_S[: len(jobs) + 1][-1] if len(jobs) < count else 0.0
        self._arrived.extend(jobs)
        transport.inbox.post(partial(self._end_take, take, failure), *[self._deliver_job] * len(jobs))

    async def _screen(self, jobs: list[Job]) -> list[Job]:
        """Returns the jobs to deliver, after telling the worker which of them were revoked."""
        try:
            if revoked := await through_outages(partial(find_revoked, self._shared, jobs)):
                self._transport.inbox.post(partial(revoke_here, revoked))
            return await self._redeliveries.screen(jobs, self._unacked.values())
        except BaseException:
            await _release(jobs)
            raise

    def _end_take(self, take: object, failure: Exception | None) -> bool:
        if take is self._taking:
            self._taking = None
            if failure is not None:
                self._report(failure)
        return False

    def _report(self, failure: Exception) -> None:
        if not is_outage(failure) and not isinstance(failure, kit.LeaseLost):
            raise failure
        # After a connection error, Celery closes its channels. That would redeliver the tasks that are still running.
        if not any(channel._unacked for channel in self._transport.channels):
            raise RecoverableConnectionError(str(failure)) from failure
        logger.warning("cannot take messages from %s, and will retry: %s", self._transport.url, failure)

    def _stop_taking(self) -> None:
        """Cancels the take in flight. Afterwards, the kit has returned its jobs, or they are in `_arrived`."""

        async def stop() -> None:
            if self._take_task is not None and self._take_task.cancel():
                await asyncio.wait([self._take_task])

        if self._taking is not None:
            self._taking = None
            with suppress(Closed):
                self._session.run(stop())

    def _deliver_job(self) -> bool:
        if not self._arrived:
            return False  # a cancelled consumer has returned it
        job = self._arrived.popleft()
        if job.lost:  # this process was paused or cut off, so another worker may have it
            self._settle(job.release())
            return False
        callback, no_ack = self._receivers[job.queue]
        if (message := self._accept(job, no_ack)) is not None:
            callback(message)
        return message is not None

    def _accept(self, job: Job, no_ack: bool) -> Any:
        """Returns the message in a job, or None if another kind of client has put something else into the queue."""
        if (message := self._parse(job.value, job)) is None:
            self._settle(_send_outcome(job, partial(job.fail, "not a kombu message")))
            return None
        # The token makes the tag unique, even if this channel gets the same job again after its lease has expired.
        message.delivery_tag = message.properties["delivery_tag"] = tag = f"{job.number}.{job.token}"
        message.delivery_info["redelivered"] = job.attempt > 1
        if no_ack:
            self._ack(job)
        else:
            self._unacked[tag] = job
            self.qos.append(message, tag)
        return message

    def _parse(self, value: Any, source: object) -> Any:
        try:
            payload = loads(value)
            payload["properties"]["delivery_info"].setdefault("redelivered", False)
            return self.Message(payload, channel=self)
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            logger.error("skipping %s, which is not a kombu message: %r", source, error)
            return None

    # ---- broadcasts --------------------------------------------------------------------------------------------------

    def _listen(self, queue: str) -> None:
        """Makes the queue's background calls match its consumers and fanout bindings."""
        for listener in self._listening.pop(queue, ()):
            listener.cancel()
        if queue in self._receivers:
            subscriptions = self._transport.subscriptions.get(queue, {}).values()
            self._listening[queue] = [self._session.start(self._forward(queue, one)) for one in subscriptions]
            if (expiring := self._transport.expiring.get(queue)) is not None and self._has_jobs(queue):
                self._listening[queue].append(self._session.start(expiring.renew_until_cancelled(self._shared)))

    async def _forward(self, queue: str, subscription: kit.Subscription[Any]) -> None:
        inbox, is_dropping = self._transport.inbox, False
        while True:
            try:
                value = await through_outages(partial(anext, subscription))
            except kit.MessagesMissed as error:
                logger.warning("%s", error)
                continue
            except RaftError as error:
                inbox.post(partial(_raise, error))
                return
            was_dropping, is_dropping = is_dropping, len(inbox.events) >= _MAX_UNREAD_BROADCASTS
            if not is_dropping:
                inbox.post(partial(self._deliver_broadcast, queue, value))
            elif not was_dropping:
                logger.warning("the consumer of %r is too slow, so broadcast messages are being dropped", queue)

    def _deliver_broadcast(self, queue: str, value: Any) -> bool:
        if queue not in self._receivers or (message := self._parse(value, f"a broadcast for {queue!r}")) is None:
            return False
        self._receivers[queue][0](message)
        return True

    # ---- settling ----------------------------------------------------------------------------------------------------

    def describe_job(self, delivery_tag: str) -> tuple[str, str, kit.Receipt] | None:
        """Returns the URL, queue and receipt with which another process can acknowledge a message."""
        job = self._unacked.get(delivery_tag)
        return None if job is None else (self._transport.url, job.queue, job.receipt)

    def hand_over(self, delivery_tag: str) -> None:
        """Leaves a message's acknowledgement to the pool. `basic_ack` then only makes room for the next message."""
        if delivery_tag in self._unacked:
            self._handed_over.add(delivery_tag)

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        tags = list(self._unacked) if multiple and delivery_tag in self._unacked else [delivery_tag]
        for tag in tags[: tags.index(delivery_tag) + 1]:
            is_handed_over = tag in self._handed_over
            if (job := self._pop(tag)) is not None and not is_handed_over:
                self._ack(job)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if (job := self._pop(delivery_tag)) is None:
            return
        if requeue:  # this waits, because the caller may ask for the message again right away
            requeued = self._settle(_send_outcome(job, partial(job.fail, "requeued", retry_in=0)))
            self._session.flush({requeued})
        else:
            self._ack(job)

    def basic_recover(self, requeue: bool = False) -> None:
        self._return([job for tag in list(self._unacked) if (job := self._pop(tag)) is not None])

    def _pop(self, tag: str) -> Job | None:
        job = self._unacked.pop(tag, None) if self._pid == os.getpid() else None
        if job is not None:
            self._handed_over.discard(tag)
            self.qos.ack(tag)
            self._transport.on_room()
        return job

    def _ack(self, job: Job) -> None:
        self._acked.append(job)
        if not self._is_ack_scheduled:
            self._is_ack_scheduled = True
            self._settle(self._send_acks())

    async def _send_acks(self) -> None:
        await asyncio.sleep(_ACK_DELAY_S)
        self._is_ack_scheduled = False  # first, so that a job that is added from now on schedules another call
        self._flush_acks()
        if self._sent_acks:
            await asyncio.wait(self._sent_acks)

    def _flush_acks(self) -> bool:
        """Starts to report the acknowledged jobs, and returns whether there are any. `_send_acks` waits for them."""
        jobs = [self._acked.popleft() for _ in range(len(self._acked))]
        for job in jobs:
            self._sent_acks.add(task := asyncio.ensure_future(_send_outcome(job, partial(job.done, late=True))))
            task.add_done_callback(self._sent_acks.discard)
        return bool(jobs)

    def _return(self, jobs: list[Job]) -> None:
        if jobs:
            with suppress(Closed):  # their leases expire
                self._session.run(_release(jobs))

    def close(self) -> None:
        super().close()
        if self._pid == os.getpid():
            self.basic_recover()
            self._session.flush(self._settling)


async def _release(jobs: list[Job]) -> None:
    """Puts jobs back at the front of their queues, in the same order."""
    await asyncio.gather(*(job.release() for job in reversed(jobs)))


async def _send_outcome(job: Job, send: Callable[[], Awaitable[bool]]) -> None:
    try:
        if not await through_outages(send):
            logger.warning("%s was no longer leased to this consumer, so it may be delivered again", job)
    except RaftError as error:
        logger.warning("%s was not acknowledged, so it will be delivered again: %s", job, error)


async def _take_one(queue: kit.Queue[Any], transport: Transport) -> Job | None:
    try:
        return await queue.take(lease=transport.lease, timeout=0, max_stall=transport.max_stall)
    except kit.QueueEmpty:
        return None


def _raise(error: Exception) -> bool:
    raise error
