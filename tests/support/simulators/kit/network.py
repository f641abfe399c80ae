"""The path between a process and the simulated cluster: delays, outages, deadlines and the session."""

import asyncio
import weakref
from dataclasses import dataclass

from raftify_ffi import (
    NoLeader,
    Overloaded,
    PermissionDenied,
    QuotaExceeded,
    RaftTimeout,
    Refused,
    ResultLost,
    SessionExpired,
)
from raftify_ffi._client.remote_caller import RemoteCaller
from raftify_ffi._ffi.event_queue import Answer
from raftify_ffi._ffi.timeouts import DEFAULT, span
from raftify_ffi._model.status import LibraryFormat, Role, Status

#: How often a request tries again while the cluster is unreachable.
RETRY_S = 0.1
DEFAULT_TIMEOUT_S = 5.0


@dataclass(eq=False)
class Request:
    data: bytes
    reply: asyncio.Future
    #: The position of the command in its session, and the position at which its caller stopped waiting.
    number: int = 0
    abandoned_at: int | None = None
    may_be_applied: bool = False


class Link:
    """One process's connection. For commands, it has the interface of the library's outbox."""

    def __init__(self, cluster, process, *, is_reliable: bool = False) -> None:
        self.cluster, self.process, self.loop, self.random = cluster, process, cluster.loop, cluster.random
        self.world = cluster.world
        self.is_reliable = is_reliable
        self.is_cut = False
        #: Until then calls fail with an error that is not an outage, as they do while a certificate is replaced.
        self.denied_until = 0.0
        self.replied_at = -1.0
        self._requests: dict[asyncio.Future, Request] = {}
        self._issued = self._newest_applied = 0

    @property
    def is_up(self) -> bool:
        return self.cluster.leader is not None and not self.is_cut

    def _later(self, delay: float, function, *args) -> None:
        self.world.outside.call_later(delay, function, *args)

    def _latency(self) -> float:
        profile = self.world.profile
        if self.is_reliable:
            return self.random.uniform(0, 0.002)
        return self.random.uniform(profile.min_latency, profile.max_latency)

    def _begin(self, data: bytes, limit: float | None) -> Request:
        request = Request(data, self.loop.create_future())
        if limit is not None:
            timer = self.loop.call_later(limit, self._time_out, request)
            request.reply.add_done_callback(lambda _: timer.cancel())
        return request

    def _time_out(self, request: Request) -> None:
        error = RaftTimeout("timed out", committed=None) if request.may_be_applied else NoLeader("none", retryable=True)
        self._deliver(request, error)

    def _reply(self, request: Request, outcome: object) -> None:
        if request.reply.done():
            return
        if self.is_up:
            self.process.call_later(self._latency(), self._receive, request, outcome)
        else:
            self._later(RETRY_S, self._reply, request, outcome)

    def _receive(self, request: Request, outcome: object) -> None:
        self.replied_at = self.loop.now
        self._deliver(request, outcome)
        self.world.after_reply(self.process)

    def _deliver(self, request: Request, outcome: object) -> None:
        if request.reply.done():
            return
        self.give_up(request.reply)
        if isinstance(outcome, Exception):
            request.reply.set_exception(outcome)
        else:
            request.reply.set_result(outcome)

    # ---- commands

    def put(self, data: bytes, timeout_ms: int) -> asyncio.Future:
        request = self._begin(data, span(timeout_ms, DEFAULT_TIMEOUT_S))
        self._issued = request.number = self._issued + 1
        self._requests[request.reply] = request
        self._send(request)
        return request.reply

    def give_up(self, reply: asyncio.Future) -> None:
        if (request := self._requests.pop(reply, None)) is not None:
            request.abandoned_at = self._issued

    def _send(self, request: Request) -> None:
        if request.abandoned_at is not None:
            return
        if not self.is_up:
            self.process.call_later(self.random.uniform(0, RETRY_S), self._send, request)
        elif self.loop.now < self.denied_until:
            self._reply(request, PermissionDenied("denied", committed=False))
        elif self._misfortune():
            self._reply(request, Overloaded("busy", retryable=True))
        else:
            request.may_be_applied = True
            self._later(self.random.uniform(0, 8) if self._misfortune() else self._latency(), self._arrive, request)

    def _arrive(self, request: Request) -> None:
        if request.abandoned_at is not None and self._newest_applied > request.abandoned_at:
            return  # a later command of the session has been applied
        if not self.is_up:
            if request.abandoned_at is None or self.random.random() < 0.98:
                self._later(self.random.uniform(0, RETRY_S), self._arrive, request)
            return
        verdict = self.cluster.judge(request.data, lambda: self._later(0, self._arrive, request))
        if verdict is not request.data:
            if isinstance(verdict, QuotaExceeded):
                self._reply(request, QuotaExceeded(str(verdict), committed=False))
            return
        has_expired = self._misfortune()
        if not has_expired or self.random.random() < 0.5:
            self._newest_applied = max(self._newest_applied, request.number)
            outcome = self.cluster.apply(self, request.data)
        if has_expired:
            outcome = SessionExpired("expired", committed=None)
        elif self._misfortune():
            outcome = ResultLost("lost")
        self._reply(request, outcome)

    def _misfortune(self) -> bool:
        if self.is_reliable or self.world.is_healed or self.random.random() >= self.world.profile.error_chance:
            return False
        self.world.record_disruption(self.process, 8.0, is_outage=False)
        return True

    # ---- queries

    async def ask(self, data: bytes, known: Answer | None, limit: float | None) -> Answer:
        request = self._begin(data, limit)
        self._later(self._latency(), self._answer, request, known)
        if known is not None:
            self._later(limit * 0.9, self._reply, request, known)  # nothing has changed
        return await request.reply

    def _answer(self, request: Request, known: Answer | None) -> None:
        if request.reply.done():
            return
        if not self.is_up:
            self._later(RETRY_S, self._answer, request, known)
            return
        if self.loop.now < self.denied_until:
            self._reply(request, PermissionDenied("denied", committed=False))
            return
        answer = self.cluster.query(request.data)
        if isinstance(answer, Refused):
            self._reply(request, answer)
        elif known is None or answer != known.data:
            self._reply(request, Answer(answer, self.cluster.index, answer))
        else:
            self.cluster.watch(request.data, answer, request.reply, lambda: self._answer(request, known))


class SimulatedRepeat:
    """The native client's repeating command. It uses no session, and continues while its process is paused."""

    def __init__(self, link: Link, command: bytes, schedule) -> None:
        self._latest = None
        this, started, later = weakref.ref(self), link.loop.now, link.world.outside.call_later

        def send() -> None:
            if this() is not None and not link.process.is_killed and link.loop.now < started + schedule.duration:
                later(link._latency(), arrive, link.loop.now - started)
                later(schedule.interval, send)

        def arrive(sent_after: float) -> None:
            if link.is_up and not link.cluster.rejects(command):
                later(link._latency(), receive, sent_after, link.cluster.apply(link, command))

        def receive(sent_after: float, outcome: object) -> None:
            if (repeat := this()) is not None and isinstance(outcome, bytes):
                repeat._latest = sent_after, outcome

        later(schedule.delay, send)

    def latest(self):
        return self._latest


class SimulatedCaller(RemoteCaller):
    """The calls of a real client, with a `Link` in place of the native library."""

    default_timeout = DEFAULT_TIMEOUT_S

    def __init__(self, link: Link) -> None:
        super().__init__()
        self.link = link

    def outbox(self, in_session):
        return self.link

    async def open_outbox(self, in_session, timeout):
        return self.link, timeout

    def ask(self, query, known, timeout):
        return self.link.ask(query, known, self.limit(timeout))

    def repeat(self, command, schedule):
        return SimulatedRepeat(self.link, command, schedule)

    async def status(self, timeout=DEFAULT):
        cluster = self.link.cluster
        leader_id = None if cluster.leader is None else cluster.leader.node_id
        return Status(2, "simulated:2", Role.FOLLOWER, cluster.term, leader_id, format=LibraryFormat(cluster.format))
