"""The kombu channel: queues are kit queues, fanout exchanges are kit channels, and bindings are keys of a dict.

Invariants:
- Every job that has been taken is in `_arrived`, `_unacked` or `_acked` until it is settled, and the kit renews its
  lease for that long, even while a task holds the GIL. Closing the channel settles or returns all of them. The
  exception is a job that the pool acknowledges itself (`_early_acks.py`), which is dropped once the pool has it.
- At most one take is in flight, and only while `_arrived` is empty, so the prefetch count is respected.
- A forked child never touches the jobs of its parent.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import secrets
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from concurrent import futures
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar

from amqp.exceptions import RecoverableConnectionError
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils.json import dumps, loads

from ... import Closed, RaftError, Refused, kit
from ...kit._common.upgrade import OLDER_RELEASE
from ._distant import WAITS, delivery_date, find_revoked, ids_to_revoke, revoke_here, store_revoked
from ._expiry import ExpiringQueue, Lifetime, ttl_of
from ._redeliveries import Redeliveries
from ._session import (
    BINDINGS,
    FLUSH_TIMEOUT_S,
    RETRY_DELAY_S,
    Session,
    if_supported,
    is_outage,
    session_for,
    through_outages,
)

if TYPE_CHECKING:
    from ._transport import Transport

P = ParamSpec("P")
T = TypeVar("T")
Job = kit.Job[Any]
Payload = dict[str, Any]

logger = logging.getLogger("raftify.celery")

_FANOUT_PREFIX: Final = "kombu.fanout."
#: Consumers enforce the limit on redeliveries, so jobs get the most attempts. That also lets the kit lease them directly
#: to idle workers.
_ATTEMPTS: Final = 1_000_000
#: Where a message holds its idempotency key between two attempts to publish it.
_RETRY_KEY: Final = "raftify_idempotency_key"
_MAX_JOBS_PER_TAKE: Final = 1000
#: How long one wait for jobs lasts. An idle consumer notices an outage at its end.
_WAIT_S: Final = 20.0
#: How many broadcast messages are kept for a slow consumer.
_MAX_UNREAD_BROADCASTS: Final = 10_000
#: The delivery mode of Celery's monitoring events, and the prefixes of their routing keys.
_TRANSIENT: Final = 1
_EVENT_KEYS: Final = ("task.", "worker.")
#: The longest time for which acknowledgements are collected, so that they share one command.
_ACK_DELAY_S: Final = 0.025
#: The pause before a take while the consumer has little room, which makes batches larger.
_REFILL_DELAY_S: Final = 0.004
#: The pause after a take has emptied the queues, by the number of jobs that it got. It is short after a single job,
#: whose sender may be waiting for the result, and long in a stream of jobs.
_EMPTIED_DELAYS_S: Final = (0.0, 0.002, 0.008, 0.016)


class Channel(virtual.Channel):  # type: ignore[misc]
    supports_fanout = True
    do_restore = False  # `close` returns the jobs themselves, instead of publishing copies

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._transport = connection
        self._pid = os.getpid()
        #: The queues that are being consumed: their callbacks, and whether messages need no acknowledgement.
        self._receivers: dict[str, tuple[Callable[[Any], object], bool]] = {}
        self._listening: dict[str, list[futures.Future[None]]] = {}
        #: Identifies the take in flight, whose task only the session's thread uses.
        self._taking: object = None
        self._take_task: asyncio.Task[Any] | None = None
        self._arrived: deque[Job] = deque()
        self._unacked: dict[str, Job] = {}
        #: The tags in `_unacked` whose jobs the pool acknowledges.
        self._handed_over: set[str] = set()
        self._redeliveries = Redeliveries(connection.max_redeliveries)
        #: The expiring queues in the routing table that was read last.
        self._routed: dict[str, Lifetime] = {}
        self._next_delay = 0.0
        #: The acknowledged jobs that have not been reported, whether that is scheduled, and the reports in flight.
        self._acked: deque[Job] = deque()
        self._is_ack_scheduled = False
        self._sent_acks: set[asyncio.Task[None]] = set()
        self._settling: set[futures.Future[Any]] = set()

    @property
    def _session(self) -> Session:
        return session_for(self._transport.url)

    @property
    def _shared(self) -> kit.Shared:
        return self._session.shared

    @property
    def _blocking(self) -> kit.BlockingShared:
        return self._transport.blocking

    def _run(self, call: Coroutine[Any, Any, T]) -> T:
        return call_kit(self._session.run, call)

    # ---- queues and bindings -----------------------------------------------------------------------------------------

    def prepare_queue_arguments(self, arguments: Any, **options: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **options)

    def queue_bind(
        self, queue: str, exchange: str = "", routing_key: str = "", arguments: Any = None, **_: Any
    ) -> None:
        exchange = exchange or "amq.direct"
        if (kind := self.typeof(exchange)).type == "fanout":
            subscriptions = self._transport.subscriptions.setdefault(queue, {})
            if exchange not in subscriptions:
                subscriptions[exchange] = self._run(self._shared.channel(_FANOUT_PREFIX + exchange).subscribe())
            return
        self._transport.routed_queues.add(queue)
        bindings, names = self._blocking.dict(BINDINGS), [exchange, routing_key or "", queue]
        pattern = kind.prepare_bind(queue, exchange, routing_key or "", arguments)[1]
        if (expiring := self._transport.expiring.get(queue)) is not None:
            self._run(expiring.bind(self._shared, json.dumps([*names, *self._transport.lifetimes[queue]]), pattern))
        # Reading first lets a worker start, and empty its queue, while the cluster is over its quota.
        elif call_kit(bindings.entry, key := json.dumps(names)) is None:
            call_kit(bindings.set, key, pattern)

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", *_: Any, **__: Any) -> None:
        exchange = exchange or "amq.direct"
        if self._transport.subscriptions.get(queue, {}).pop(exchange, None) is not None and queue in self._receivers:
            self._listen(queue)
        for one in call_kit(self._blocking.dict(BINDINGS).scan, json.dumps([exchange, routing_key or "", queue])[:-1]):
            if queue in self._transport.expiring:
                self._transport.expiring[queue].bindings.pop(one.key, None)
            call_kit(self._blocking.dict(BINDINGS).delete, one.key)

    def get_table(self, exchange: str) -> list[tuple[str, str | None, str]]:
        found = call_kit(self._blocking.dict(BINDINGS).scan, f"[{json.dumps(exchange)},", limit=None)
        rows = [(json.loads(one.key), one.value) for one in found]
        self._routed = {key[2]: Lifetime(*key[3:5]) for key, _ in rows if key[3:]}
        return list(dict.fromkeys((key[1], pattern, key[2]) for key, pattern in rows))

    def _bindings_of(self, queue: str) -> list[str]:
        found = call_kit(self._blocking.dict(BINDINGS).scan, limit=None)
        return [one.key for one in found if json.loads(one.key)[2] == queue]

    def _counts(self, queue: str) -> int | None:
        """Returns the number of messages that no consumer has, or None if the queue has never been used."""
        try:
            counts = call_kit(self._blocking.queue(queue).counts)
        except Refused:
            return None
        return counts.waiting + counts.delayed

    def _size(self, queue: str) -> int:
        return self._counts(queue) or 0

    def _new_queue(self, queue: str, arguments: Any = None, **_: Any) -> None:
        self._transport.subscriptions.setdefault(queue, {})
        if any(lifetime := Lifetime.of(arguments)):
            self._transport.lifetimes[queue] = lifetime
            if lifetime.expires is not None:
                self._transport.expiring.setdefault(queue, ExpiringQueue(queue, lifetime.expires))
        self._mark_used(queue)

    def _mark_used(self, queue: str) -> None:
        if (expiring := self._transport.expiring.get(queue)) is not None:
            self._run(expiring.renew(self._shared))

    def _has_queue(self, queue: str, **_: Any) -> bool:
        is_declared = queue in self._transport.subscriptions
        return is_declared or self._counts(queue) is not None or bool(self._bindings_of(queue))

    def _purge(self, queue: str) -> int:
        return call_kit(self._blocking.queue(queue).purge)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if if_empty and self._size(queue):
            return
        futures.wait(self._settling.copy(), FLUSH_TIMEOUT_S)  # later, an acknowledgement would look like a lost lease
        self._transport.subscriptions.pop(queue, None)
        self._transport.routed_queues.discard(queue)
        self._transport.lifetimes.pop(queue, None)
        if (expiring := self._transport.expiring.pop(queue, None)) is not None:
            expiring.bindings.clear()
        for key in self._bindings_of(queue):
            call_kit(self._blocking.dict(BINDINGS).delete, key)
        if self._counts(queue) is not None:
            with suppress(Refused):  # another client has just deleted it
                call_kit(self._blocking.queue(queue).delete)

    # ---- publishing --------------------------------------------------------------------------------------------------

    def basic_publish(self, message: Payload, exchange: str, routing_key: str, **options: Any) -> None:
        """Gives all attempts to publish a message the same idempotency key, because a failed one may be committed."""
        if (exchange or "").endswith(".pidbox") and not routing_key and (ids := ids_to_revoke(message)):
            self._run(store_revoked(self._shared, ids))
        # kombu's retries pass the same dict of properties, and Celery's own pass the same dict of headers.
        retried = message["headers" if "task" in message["headers"] else "properties"]
        key = retried.pop(_RETRY_KEY, None) or secrets.token_hex(12)
        try:
            super().basic_publish(message, exchange, routing_key, idempotency_key=key, **options)
        except RecoverableConnectionError:
            retried[_RETRY_KEY] = key
            raise

    def _put(self, queue: str, message: Payload, idempotency_key: str | None = None, **_: Any) -> None:
        priority = self._get_message_priority(message) * self._transport.priority_sign
        routed, ttl = self._routed.get(queue), None
        if "task" not in message["headers"]:  # an expired task must reach a worker, which records it as revoked
            lifetime = routed or self._transport.lifetimes.get(queue, Lifetime())
            ttl = min(
                filter(None, (ttl_of(message["properties"].get("expiration")), lifetime.message_ttl)), default=None
            )
        jobs = self._blocking.queue(queue)
        put = partial(jobs.put, priority=priority, attempts=_ATTEMPTS, ttl=ttl, idempotency_key=idempotency_key)
        if (date := delivery_date(message["headers"])) is None or not call_kit(_put_at, put, message, date):
            call_kit(put, dumps(message))
        if routed is not None:  # if the queue has just been deleted, this message has created it again
            self._run(if_supported(self._shared.queue(queue).expire(routed.expires)))

    def _put_fanout(self, exchange: str, message: Payload, routing_key: str, **_: Any) -> None:
        publish = self._shared.channel(_FANOUT_PREFIX + exchange).publish(dumps(message))
        if message["properties"].get("delivery_mode") == _TRANSIENT and (routing_key or "").startswith(_EVENT_KEYS):
            # A worker sends events from its event loop, and would retry a heartbeat there for as long as an outage lasts.
            self._settle(_send_event(publish))
        else:
            self._run(publish)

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
            futures.wait([requeued], FLUSH_TIMEOUT_S)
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

    def _settle(self, call: Coroutine[Any, Any, None]) -> futures.Future[None]:
        """Starts a background call that `close` waits for."""
        settled = self._session.finish_later(call)
        self._settling.add(settled)
        settled.add_done_callback(self._settling.discard)
        return settled

    def _return(self, jobs: list[Job]) -> None:
        if jobs:
            with suppress(Closed):  # their leases expire
                self._session.run(_release(jobs))

    def close(self) -> None:
        super().close()
        if self._pid == os.getpid():
            self.basic_recover()
            futures.wait(self._settling.copy(), FLUSH_TIMEOUT_S)


def call_kit(call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Returns the result of a blocking call to the kit, and raises an outage as kombu's connection error."""
    try:
        return call(*args, **kwargs)
    except RaftError as error:
        if is_outage(error):
            raise RecoverableConnectionError(str(error)) from error
        raise


def _put_at(put: Callable[..., int], message: Payload, date: datetime) -> bool:
    """Returns False if the cluster has yet to be upgraded for this. The task then waits in a worker."""
    try:
        put(dumps({**message, WAITS: True}), at=date)
    except Refused as error:
        if error.code != OLDER_RELEASE:
            raise
        return False
    return True


async def _release(jobs: list[Job]) -> None:
    """Puts jobs back at the front of their queues, in the same order."""
    await asyncio.gather(*(job.release() for job in reversed(jobs)))


async def _send_outcome(job: Job, send: Callable[[], Awaitable[bool]]) -> None:
    try:
        if not await through_outages(send):
            logger.warning("%s was no longer leased to this consumer, so it may be delivered again", job)
    except RaftError as error:
        logger.warning("%s was not acknowledged, so it will be delivered again: %s", job, error)


async def _send_event(publish: Awaitable[None]) -> None:
    try:
        await publish
    except RaftError as error:
        logger.log(logging.DEBUG if is_outage(error) else logging.WARNING, "an event was not sent: %s", error)


async def _take_one(queue: kit.Queue[Any], transport: Transport) -> Job | None:
    try:
        return await queue.take(lease=transport.lease, timeout=0, max_stall=transport.max_stall)
    except kit.QueueEmpty:
        return None


def _raise(error: Exception) -> bool:
    raise error
