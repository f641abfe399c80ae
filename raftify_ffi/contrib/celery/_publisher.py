"""The half of the kombu channel that declares queues and publishes messages.

Queues are kit queues, fanout exchanges are kit channels, and bindings are keys of a dict.
"""

import asyncio
import json
import logging
import secrets
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final

from amqp.exceptions import RecoverableConnectionError
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils.json import dumps

from ... import QuotaExceeded, RaftError, Refused, kit
from ..._ffi.logs import package_logger
from ._distant import WAITS, control_command, delivery_date, ids_to_revoke, store_revoked
from ._expiry import ExpiringQueue, Lifetime, ttl_of
from ._session import (
    BINDINGS,
    BackgroundCall,
    Session,
    is_outage,
    session_for,
    through_outages,
)
lazy from ._transport import Transport

Payload = dict[str, Any]

logger = package_logger("raftify.celery")

_FANOUT_PREFIX: Final = "kombu.fanout."
#: Consumers enforce the limit on redeliveries, so jobs get the most attempts. That also lets the kit lease them directly
#: to idle workers.
_ATTEMPTS: Final = 1_000_000
#: Where a message holds its idempotency key between two attempts to publish it.
_RETRY_KEY: Final = "raftify_idempotency_key"
#: The delivery mode of Celery's monitoring events, and the prefixes of their routing keys.
_TRANSIENT: Final = 1
_EVENT_KEYS: Final = ("task.", "worker.")
#: The end of the names of the exchanges for remote control and its replies.
_CONTROL_SUFFIX: Final = ".pidbox"
#: The delay before a binding that a quota has rejected is retried.
_REBIND_DELAY_S: Final = 1.0


class Publisher(virtual.Channel):  # type: ignore[misc]
    supports_fanout = True

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._transport = connection
        #: The expiring queues in the routing table that was read last.
        self._routed: dict[str, Lifetime] = {}
        #: The background calls that `close` waits for.
        self._settling: set[BackgroundCall] = set()
        self._is_dropping_events = False

    @property
    def _session(self) -> Session:
        return session_for(self._transport.url)

    @property
    def _shared(self) -> kit.Shared:
        return self._session.shared

    @property
    def _blocking(self) -> kit.BlockingShared:
        return self._transport.blocking

    def _run[T](self, call: Coroutine[Any, Any, T]) -> T:
        return call_kit(self._session.run, call)

    def _settle(self, call: Coroutine[Any, Any, None]) -> BackgroundCall:
        """Starts a background call that `close` waits for."""
        return self._session.finish_later(call, self._settling)

    def _listen(self, queue: str) -> None:
        """Makes the queue's background calls match its consumers and fanout bindings."""
        raise NotImplementedError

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
        bindings, names = self._blocking.with_headroom().dict(BINDINGS), [exchange, routing_key or "", queue]
        pattern = kind.prepare_bind(queue, exchange, routing_key or "", arguments)[1]
        expiring = self._transport.expiring.get(queue)
        key = json.dumps(names if expiring is None else [*names, *self._transport.lifetimes[queue]])
        try:
            if expiring is not None:
                self._run(expiring.bind(self._shared, key, pattern))
            elif call_kit(bindings.entry, key) is None:
                call_kit(bindings.set, key, pattern)
        except QuotaExceeded as error:  # a worker must still start, because it is what frees the space
            if key not in self._transport.postponed:
                logger.warning("the queue %r will be bound to %r once there is room: %s", queue, exchange, error)
                self._transport.postponed[key] = pattern, self._session.start(self._bind_later(key, pattern, expiring))

    async def _bind_later(self, key: str, pattern: str | None, expiring: ExpiringQueue | None) -> None:
        bind = (
            self._shared.with_headroom().dict(BINDINGS).set
            if expiring is None
            else partial(expiring.bind, self._shared)
        )
        while True:
            await asyncio.sleep(_REBIND_DELAY_S)
            with suppress(QuotaExceeded):
                await through_outages(partial(bind, key, pattern))
                break
        self._transport.postponed.pop(key, None)

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", *_: Any, **__: Any) -> None:
        exchange = exchange or "amq.direct"
        if self._transport.subscriptions.get(queue, {}).pop(exchange, None) is not None:
            self._listen(queue)
        start = json.dumps([exchange, routing_key or "", queue])[:-1]
        self._transport.cancel_postponed(lambda key: key.startswith(start))
        for one in call_kit(self._blocking.dict(BINDINGS).scan, start):
            if queue in self._transport.expiring:
                self._transport.expiring[queue].bindings.pop(one.key, None)
            call_kit(self._blocking.dict(BINDINGS).delete, one.key)

    def get_table(self, exchange: str) -> list[tuple[str, str | None, str]]:
        start = f"[{json.dumps(exchange)},"
        patterns = {
            key: pattern for key, (pattern, _) in self._transport.postponed.copy().items() if key.startswith(start)
        }
        patterns.update((one.key, one.value) for one in call_kit(self._blocking.dict(BINDINGS).scan, start, limit=None))
        rows = [(json.loads(key), pattern) for key, pattern in patterns.items()]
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
        self._session.flush(self._settling)  # later, an acknowledgement would look like a lost lease
        self._transport.subscriptions.pop(queue, None)
        self._transport.routed_queues.discard(queue)
        self._transport.lifetimes.pop(queue, None)
        if (expiring := self._transport.expiring.pop(queue, None)) is not None:
            expiring.bindings.clear()
        self._transport.cancel_postponed(lambda key: json.loads(key)[2] == queue)
        for key in self._bindings_of(queue):
            call_kit(self._blocking.dict(BINDINGS).delete, key)
        if self._counts(queue) is not None:
            with suppress(Refused):  # another client has just deleted it
                call_kit(self._blocking.queue(queue).delete)

    # ---- publishing --------------------------------------------------------------------------------------------------

    def basic_publish(self, message: Payload, exchange: str, routing_key: str, **options: Any) -> None:
        """Gives all attempts to publish a message the same idempotency key, because a failed one may be committed."""
        command = control_command(message) if (exchange or "").endswith(_CONTROL_SUFFIX) and not routing_key else {}
        if ids := ids_to_revoke(command):
            self._run(store_revoked(self._shared.with_headroom(), ids))
        # kombu's retries pass the same dict of properties, and Celery's own pass the same dict of headers.
        retried = message["headers" if "task" in message["headers"] else "properties"]
        key = retried.pop(_RETRY_KEY, None) or secrets.token_hex(12)
        try:
            super().basic_publish(message, exchange, routing_key, idempotency_key=key, **options)
        except RecoverableConnectionError:
            retried[_RETRY_KEY] = key
            raise
        except QuotaExceeded as error:
            if command.get("method") != "hello":
                raise
            logger.warning("this worker starts without asking the others for their revoked tasks: %s", error)

    def _put(self, queue: str, message: Payload, idempotency_key: str | None = None, **_: Any) -> None:
        priority = self._get_message_priority(message) * self._transport.priority_sign
        routed, ttl = self._routed.get(queue), None
        if "task" not in message["headers"]:  # an expired task must reach a worker, which records it as revoked
            lifetime = routed or self._transport.lifetimes.get(queue, Lifetime())
            ttl = min(
                filter(None, (ttl_of(message["properties"].get("expiration")), lifetime.message_ttl)), default=None
            )
        is_reply = (message["properties"]["delivery_info"].get("exchange") or "").endswith(_CONTROL_SUFFIX)
        jobs = (self._blocking.with_headroom() if is_reply else self._blocking).queue(queue)
        put = partial(jobs.put, priority=priority, attempts=_ATTEMPTS, ttl=ttl, idempotency_key=idempotency_key)
        if (date := delivery_date(message["headers"])) is None:
            call_kit(put, dumps(message))
        else:
            call_kit(put, dumps({**message, WAITS: True}), at=date)
        if routed is not None:  # if the queue has just been deleted, this message has created it again
            self._run(self._shared.queue(queue).expire(routed.expires))

    def _put_fanout(self, exchange: str, message: Payload, routing_key: str, **_: Any) -> None:
        shared = self._shared.with_headroom() if exchange.endswith(_CONTROL_SUFFIX) else self._shared
        publish = shared.channel(_FANOUT_PREFIX + exchange).publish(dumps(message))
        if message["properties"].get("delivery_mode") == _TRANSIENT and (routing_key or "").startswith(_EVENT_KEYS):
            # A worker sends events from its event loop, and would retry a heartbeat there for as long as an outage lasts.
            self._settle(self._send_event(publish))
        else:
            self._run(publish)

    async def _send_event(self, publish: Awaitable[None]) -> None:
        try:
            await publish
            self._is_dropping_events = False
        except RaftError as error:
            is_news = not is_outage(error) and not self._is_dropping_events
            self._is_dropping_events = not is_outage(error)
            logger.log(logging.WARNING if is_news else logging.DEBUG, "events are not being sent: %s", error)


def call_kit[**P, T](call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Returns the result of a blocking call to the kit, and raises an outage as kombu's connection error."""
    try:
        return call(*args, **kwargs)
    except RaftError as error:
        if is_outage(error):
            raise RecoverableConnectionError(str(error)) from error
        raise
