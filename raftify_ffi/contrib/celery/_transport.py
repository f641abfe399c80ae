"""The kombu transport. It delivers messages from `drain_events`, or from Celery's event loop."""

import os
import time
from collections.abc import Callable
from importlib import metadata
from typing import Any, Final

from amqp.exceptions import RecoverableConnectionError
from celery import current_task
from celery.exceptions import ImproperlyConfigured
from kombu.transport import virtual

from ... import kit
from ..._model.url import AUTHENTICATION_ADVICE
from .._outages import reject_credentials
from ._channel import Channel
from ._expiry import ExpiringQueue, Lifetime
from ._inbox import Inbox
from ._publisher import call_kit
from ._session import BINDINGS, BackgroundCall, check_setup, session_for

#: The longest lease with which the kit passes a job to an idle worker in one step.
_DEFAULT_LEASE_S: Final = 20.0
_DEFAULT_MAX_STALL_S: Final = 3600.0
_DEFAULT_MAX_REDELIVERIES: Final = 20
#: How long the event loop delivers messages without a break. On the solo pool, a delivery runs the task.
_MAX_DELIVERY_S: Final = 0.025
_PRIORITY_SIGNS: Final = {"redis": -1, "rabbitmq": 1}
_IS_ROUND_ROBIN: Final = {"round_robin": True, "priority": False}


class Transport(virtual.Transport):  # type: ignore[misc]
    """A broker on the kit's queues, for URLs such as `raftify://ann:7001?node=bob:7001`."""

    Channel = Channel
    can_parse_url = True
    driver_name = "raftify_ffi"
    #: Celery enables mingle, gossip, fanout events and `worker_disable_prefetch` by this name, and all of them work.
    driver_type = "redis"
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(("direct", "topic", "fanout"))
    )
    recoverable_connection_errors = (RecoverableConnectionError,)

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.url = _url_of(client)
        check_setup(self.url)
        settings = client.transport_options
        reject_credentials(settings, "broker_transport_options", ImproperlyConfigured)
        self.lease = _seconds(settings, "lease", _DEFAULT_LEASE_S)
        self.max_stall = _seconds(settings, "max_stall", _DEFAULT_MAX_STALL_S)
        self.max_redeliveries = _count(settings, "max_redeliveries", _DEFAULT_MAX_REDELIVERIES)
        self.priority_sign = _choice(settings, "priority_order", _PRIORITY_SIGNS)
        self.round_robin = _choice(settings, "queue_order_strategy", _IS_ROUND_ROBIN)
        self._fails_fast = bool(settings.get("fail_fast", True))
        if self._fails_fast:  # without a retry policy, kombu would try to connect a producer for 6 seconds
            client.transport_options = {"max_retries": 0, **settings}
        self._reset()

    @property
    def blocking(self) -> kit.BlockingShared:
        """The kit for single calls. A running task waits through an outage and may use the headroom above a quota, so
        that it can send its retry or its chain's next step.
        """
        session = session_for(self.url)
        if current_task:
            return session.blocking.with_headroom()
        return session.fail_fast if self._fails_fast else session.blocking

    def _reset(self) -> None:
        """Starts without channels. A forked child does not touch the channels of its parent."""
        self.channels: list[Channel] = []
        self._avail_channels: list[Channel] = []
        #: For each declared queue, its subscriptions by fanout exchange. They start when the queue is bound.
        self.subscriptions: dict[str, dict[str, kit.Subscription[Any]]] = {}
        #: The queues that are bound to a direct or topic exchange.
        self.routed_queues: set[str] = set()
        #: The lifetimes of the declared queues that have one, and the queues among them that expire.
        self.lifetimes: dict[str, Lifetime] = {}
        self.expiring: dict[str, ExpiringQueue] = {}
        #: The bindings that a quota has rejected, by key: the pattern, and the background call that retries it.
        self.postponed: dict[str, tuple[str | None, BackgroundCall]] = {}
        self.inbox = Inbox()
        self._pid = os.getpid()
        self._hub: Any = None
        self._is_draining = False

    def verify_connection(self, connection: Any) -> bool:
        """Makes kombu reconnect in a forked child, which must not share its parent's inbox."""
        return self._pid == os.getpid()

    def establish_connection(self) -> Any:
        if self._pid != os.getpid():
            self.inbox.close()
            self._reset()
        shared, timeout = self.blocking, self.client.connect_timeout
        # This also checks that the cluster serves the kit, in a library format that has the calls we need.
        call_kit((shared.within(timeout) if timeout else shared).dict(BINDINGS).size)
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        hub, self._hub = self._hub, None
        if hub is not None and self._pid == os.getpid():  # a forked child shares the poller with its parent
            hub.on_tick.discard(self._on_tick)
            hub.remove(self.inbox.fileno())
        if self._pid == os.getpid():
            self.cancel_postponed(lambda key: True)
        try:
            super().close_connection(connection)
        finally:
            self.inbox.close()

    def cancel_postponed(self, matches: Callable[[str], bool]) -> None:
        """Stops retrying the bindings with these keys."""
        for key, (_, retry) in self.postponed.copy().items():
            if matches(key):
                self.postponed.pop(key, None)
                retry.cancel()

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Delivers one message, or raises `socket.timeout`."""
        deadline = None if timeout is None else time.monotonic() + timeout
        self._is_draining = True
        try:
            while True:
                while self.inbox.events:
                    if self.inbox.events.popleft()():
                        return
                self._request_jobs()
                if not self.inbox.wait(None if deadline is None else max(0.0, deadline - time.monotonic())):
                    raise TimeoutError("no message arrived in time")
        finally:
            self._is_draining = False

    def on_room(self) -> None:
        """Called when a message is settled, possibly by another thread than the one that waits for the next."""
        if self._is_draining:
            self.inbox.post()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self.inbox.fileno(), self._on_readable)
        loop.on_tick.add(self._on_tick)

    def _on_readable(self) -> None:
        self.inbox.wait(0)
        end = time.monotonic() + _MAX_DELIVERY_S
        while self.inbox.events:
            self.inbox.events.popleft()()
            if time.monotonic() > end:
                return  # Celery acknowledges tasks between two turns of its event loop

    def _on_tick(self) -> None:
        self._request_jobs()
        if self.inbox.events:
            self.inbox.post()

    def _request_jobs(self) -> None:
        for channel in self.channels:
            channel.request_jobs()

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return self.url

    def driver_version(self) -> str:
        return metadata.version("raftify_ffi")

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {}


def _url_of(client: Any) -> str:
    if len(client.alt) > 1:
        raise ImproperlyConfigured(
            "the broker has several URLs; list all nodes in one, as in raftify://HOST:PORT?node=HOST:PORT"
        )
    if client.ssl:
        raise ImproperlyConfigured(
            f"broker_use_ssl does not apply to raftify_ffi; remove it. Connections are encrypted if you {AUTHENTICATION_ADVICE}"
        )
    if not client.hostname:
        raise ImproperlyConfigured("the broker has no URL; set broker_url to raftify://HOST:PORT?node=HOST:PORT")
    if "://" in client.hostname or not client.port:
        return str(client.hostname)
    return f"raftify://{client.hostname}:{client.port}"


def _seconds(settings: dict[str, Any], name: str, default: float) -> float:
    value = settings.get(name, default)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 1 <= value <= 1e9:
        raise ImproperlyConfigured(f"the transport option {name}={value!r} must be a number of seconds, from 1 to 1e9")
    return float(value)


def _count(settings: dict[str, Any], name: str, default: int) -> int | None:
    value = settings.get(name, default)
    if value is not None and (isinstance(value, bool) or not isinstance(value, int) or value < 0):
        raise ImproperlyConfigured(
            f"the transport option {name}={value!r} must be an integer of at least 0, or None for no limit"
        )
    return value


def _choice[T](settings: dict[str, Any], name: str, choices: dict[str, T]) -> T:
    """Returns the meaning of a transport option. The first choice is the default."""
    value = settings.get(name, next(iter(choices)))
    if not isinstance(value, str) or value not in choices:
        raise ImproperlyConfigured(f"the transport option {name}={value!r} must be {' or '.join(map(repr, choices))}")
    return choices[value]
