"""Runs SQL's `WriteLock` alone, with generated clients, links and stalls on a simulated clock."""

import heapq
import itertools
import math
import random
from collections import Counter
from dataclasses import dataclass
from functools import partial

from raftify_ffi._model.prepare import WAIT, PrepareBatch
from raftify_ffi._sql.errors import Rollback
from raftify_ffi._sql.format import LARGE_MESSAGE_BYTES, Action, Begin, Request, RequestHeader
from raftify_ffi._sql.node.limits import WriteLimits
from raftify_ffi._sql.node.lock_holder import DONE, OpenTransaction
from raftify_ffi._sql.node.write_lock import Decision, WriteLock

LIMITS = WriteLimits(
    write_timeout=60, idle_timeout=10, max_write_memory=1, max_write_bytes=1, max_transaction_size=1, max_wal_bytes=1
)
LARGE = bytes(LARGE_MESSAGE_BYTES)
_MAX_EVENTS = 20_000
_WRITES = (Decision.WRITE, Decision.AUTOCOMMIT)


@dataclass(eq=False)
class Command:
    request: Request | None
    deadline: float | None = None
    on_reply: object = None


class LockDriver:
    """Plays the engine and the leader around a lock, and checks each of its decisions."""

    def __init__(self):
        self.lock = WriteLock(LIMITS)
        self.waiting = []
        self.is_interrupted = False
        #: The transaction that the database has open.
        self._open = None

    def offer(self, commands, now, *, wakes=False):
        """Runs a batch, after the waiting commands if it `wakes` them. Returns the decision for each command."""
        if wakes:
            commands = [*self.waiting, *commands]
            self.waiting = []
        batch = PrepareBatch([], 0, 0, 0, False, len(self.waiting), None, interrupted=self.is_interrupted)
        self.is_interrupted = False
        self._has_logged = False

        self.lock.start_batch(batch, [command.request for command in commands], now)
        if self.lock.holder is not self._open:
            assert self.lock.why_ended(self._open.id) in (Rollback.IDLE, Rollback.SILENT)
            assert not all(map(self._is_from_holder, commands)), "a timeout without another writer"
            self._open = None

        decisions = {command: self._run(command, now) for command in commands}
        self.lock.end_batch(now)
        return decisions

    def change_leader(self):
        self.is_interrupted = self._open is not None
        self.lock = WriteLock(LIMITS)
        self._open = None

    def _is_from_holder(self, command):
        return bool(self._open and command.request and command.request.id == self._open.id)

    def _run(self, command, now):
        request = command.request
        is_from_holder = self._is_from_holder(command)
        decision = self.lock.decide(request, command.deadline, now)
        if self.lock.holder is not self._open:
            assert is_from_holder, "a request has ended another client's transaction"
            self._open = None

        if decision is Decision.BEGIN or decision in _WRITES:
            is_replay = request and request.header and request.header.is_replay
            assert self._open is None, "a second holder"
            assert not self.waiting or is_replay or is_from_holder, "a writer has passed a waiting one"

        verdict = b"entry" if decision in _WRITES else DONE
        if decision is Decision.BEGIN:
            assert not self._has_logged, "applying the entry would end the transaction"
            self._open = OpenTransaction(request.id, request.begin, token=b"token")
            self.lock.grant(self._open, request, now)
        elif decision is Decision.STEP:
            assert is_from_holder and request.number == self._open.number + 1, "a statement is skipped or repeated"
            self._open.number = request.number
            if request.action is Action.COMMIT:
                self.lock.release(Rollback.COMMIT_NOT_LOGGED, now)
                self._open = None
                verdict = b"entry"
        elif decision is Decision.WAIT:
            self.waiting.append(command)
            verdict = WAIT
        elif decision is Decision.REJECT_LOCKED and not (request and request.is_autocommit):
            assert now > command.deadline - 0.1, "an early timeout"

        self._has_logged |= verdict == b"entry"
        self.lock.record(request, verdict)
        return decision


class History:
    """A few clients that write once each, while the leader stalls and changes."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.now = 0.0
        self.driver = LockDriver()
        #: How often each decision and each reason for a rollback has occurred.
        self.seen = Counter()
        self._events = []
        self._order = itertools.count()
        self._inbox = []
        self._is_stalled = False
        self._resumed_at = 0.0
        self._wake_at = math.inf

    def run(self):
        clients = [Client(self, f"client {number}") for number in range(self.random.randint(2, 5))]
        for client in clients:
            self.after(self.random.uniform(0, 1), client.start)
        for fault in self.random.choices([self._stall, self._stall, self._change_leader], k=self.random.randrange(3)):
            self.after(self.random.uniform(0, 3), fault)

        for _ in range(_MAX_EVENTS):
            if not self._events:
                break
            self.now, _, event = heapq.heappop(self._events)
            event()
        assert not self._events and all(client.is_done for client in clients), "a writer starves"
        return self.seen

    def after(self, delay, event):
        self.at(self.now + delay, event)

    def at(self, time, event):
        heapq.heappush(self._events, (max(time, self.now), next(self._order), event))

    def receive(self, command):
        self._inbox.append(command)
        self._serve()

    def _stall(self):
        if not self._is_stalled:
            self._is_stalled = True
            self.after(self.random.choice([0.9, 3.2, 4, 30]), self._resume)

    def _resume(self):
        """The first batch was formed as the stall began, so it lacks the requests that came later."""
        later = self._inbox[1:]
        del self._inbox[1:]
        self._is_stalled = False
        self._resumed_at = self.now
        self._serve()
        self._inbox = later
        self._serve()

    def _change_leader(self):
        self.driver.change_leader()
        self._wake_at = self.now
        self._serve()

    def _serve(self):
        wakes = self.now >= self._wake_at and bool(self.driver.waiting)
        if self._is_stalled or not (self._inbox or wakes):
            return

        lock = self.driver.lock
        for command, decision in self.driver.offer(self._inbox, self.now, wakes=wakes).items():
            assert self.now <= max(command.deadline or math.inf, self._resumed_at), "a missed timeout"
            outcome = lock.why_ended(command.request.id) if decision is Decision.REJECT_ENDED else decision
            self.seen[outcome] += 1
            if decision is not Decision.WAIT and command.on_reply:
                command.on_reply(outcome)
        self._inbox = []

        wake_at = lock.wake_at(self.now) if self.driver.waiting else math.inf
        if wake_at < math.inf:
            self.at(wake_at, self._serve)
        self._wake_at = wake_at


class Client:
    """Follows the protocol of one release, over a link that delivers its requests in order."""

    def __init__(self, history, name):
        choose = history.random.choice
        self._history = history
        self._name = name
        self._kind = choose(["plain", "autocommit", "locking write", *["transaction"] * 5])
        self._fate = choose(["dies", "cancels", "idles", *["finishes"] * 5])
        self._timeout = choose([1, 5, None])
        self._latency = choose([0.001, 0.02, 0.15])
        #: How long its first statement blocks the link.
        self._upload_s = choose([0, 0, 0, 0, 1.6, 5, 12])
        self._link_free_at = 0.0
        self._attempts = itertools.count()
        self._id = b""
        #: The locks that have seen how slow its link is.
        self._known_to = []
        self.is_done = False

    def start(self):
        if self._fate in ("dies", "cancels"):
            self._history.after(self._history.random.uniform(0, 1), self._give_up)
        if self._kind == "plain":
            self._send(None, self._finish, self._timeout)
        elif self._kind == "autocommit":
            self._send(Request(b"autocommit", 1, Action.COMMIT, b"", Begin()), self._autocommitted)
        else:
            self._begin()

    def _request(self, number, action, command=b"", begin=None, is_replay=False):
        header = RequestHeader(1, is_replay=is_replay)
        return Request(self._id, number, action, command, begin, None, header)

    def _later(self, delay, event, id=None):
        """Schedules an event of one attempt, by default the current one."""
        id = self._id if id is None else id
        self._history.after(delay, lambda: None if self.is_done or self._id != id else event())

    def _send(self, request, on_reply, timeout=None):
        history = self._history
        id = self._id
        is_large = request is not None and request.command is LARGE
        self._link_free_at = max(self._link_free_at, history.now) + self._upload_s * is_large
        arrival = self._link_free_at + self._latency

        def reply(outcome):
            if outcome in (Rollback.SILENT, Rollback.IDLE) and request.action is not Action.HEARTBEAT:
                self._check_timeout(outcome)
            self._later(self._latency, partial(on_reply, outcome), id)

        history.at(arrival, partial(history.receive, Command(request, timeout and arrival + timeout, reply)))
        if request and request.action in (Action.BEGIN, Action.RUN) and history.random.random() < 0.1:
            history.at(arrival + history.random.uniform(0, 1), partial(history.receive, Command(request)))

    def _check_timeout(self, reason):
        """An upload that holds up the heartbeats looks like death, but only once to each leader."""
        if reason is Rollback.IDLE and self._fate == "idles":
            return
        lock = self._history.driver.lock
        assert self._upload_s and lock not in self._known_to, "a live holder was taken for dead"
        self._known_to.append(lock)

    def _finish(self, _outcome=None):
        self.is_done = True

    def _give_up(self):
        if self._fate == "cancels":
            self._send(self._request(0, Action.ROLLBACK), self._finish)
        self._finish()

    def _autocommitted(self, outcome):
        if outcome is Decision.AUTOCOMMIT:
            self._finish()
        else:
            self._begin()

    def _begin(self, is_replay=False):
        self._attempt = next(self._attempts)
        self._id = f"{self._name}, attempt {self._attempt}".encode()
        options = Begin(client=self._name)
        self._send(self._request(1, Action.BEGIN, b"", options, is_replay), self._begun, self._timeout)

    def _begun(self, outcome):
        if outcome is Decision.REJECT_LOCKED:
            self._finish()
        elif isinstance(outcome, Rollback):
            self._begin()
        elif self._kind == "locking write":
            self._send(self._request(2, Action.WRITE), self._finish)
        else:
            self._send(self._request(2, Action.RUN, LARGE if self._upload_s else b""), self._ran)
            self._keep_alive(Decision.ACKNOWLEDGE)

    def _keep_alive(self, outcome):
        if outcome is Decision.ACKNOWLEDGE:
            self._later(0.15, partial(self._send, self._request(0, Action.HEARTBEAT), self._keep_alive))

    def _ran(self, outcome):
        if isinstance(outcome, Rollback):
            self._ended(outcome)
            return
        is_idle = self._fate == "idles" and self._attempt == 0
        pause = 11 if is_idle else self._history.random.choice([0, 0.1, 1])
        self._later(pause, partial(self._send, self._request(3, Action.COMMIT), self._ended))

    def _ended(self, outcome):
        if isinstance(outcome, Rollback):
            self._begin(is_replay=outcome is Rollback.LEADER_CHANGED)
        else:
            self._finish()
