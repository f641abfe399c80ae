"""A workload for docs/kit/queues.md, and the model that checks its promises."""

import asyncio
import itertools
from dataclasses import dataclass
from datetime import UTC, datetime

from msgspec import msgpack

from raftify_ffi import RaftError, kit
from raftify_ffi.kit._queues.job_table import DEAD, Record
from raftify_ffi.kit._queues.messages import STATES

from .cluster import EPOCH, Entry
from .holders import Holder, Holders, check_lease
from .quota import needs_no_space
from .world import Client, World

QUEUE = "mail"
TICK_S = 0.5


def stored_jobs(queues: kit.Queues, queue: str) -> dict[int, Record]:
    return {job.number: job for state in STATES.values() for job in queues._scan_jobs(queue, state, 0)}


class JobFailed(Exception):
    pass


@dataclass
class Job:
    value: int
    priority: int
    attempts: int
    #: The earliest time at which a worker may get it.
    due_at: float
    is_delayed: bool
    was_assigned: bool = False
    worker: str = ""
    token: int = 0
    expires_at: float = 0.0
    #: The client that took it last, and the length of that lease.
    client: Client | None = None
    lease: float = 0.0
    #: The failures and expired leases so far.
    failures: int = 0
    is_done: bool = False


class QueueModel:
    """Follows the log, and checks who gets which job and when."""

    def __init__(self, world: World) -> None:
        self.world, self.holders = world, Holders()
        self.jobs: dict[int, Job] = {}
        self.numbers: dict[int, int] = {}
        #: The workers that wait, in the order of arrival.
        self._idle: list[str] = []
        world.cluster.observers.append(self._observe)

    def _observe(self, entry: Entry) -> None:
        if entry.part != "queues" or entry.refusal:
            return
        if entry.arguments.get("queue") == QUEUE:
            self._apply(entry)
        self._compare(entry)

    def check_lease(self, job: kit.Job) -> None:
        if (stored := self.jobs[job.number]).token == job.token:
            check_lease(job._renewal, stored.expires_at - self.world.now, job)

    def _apply(self, entry: Entry) -> None:
        now, name, arguments = self.world.now, entry.name, entry.arguments

        def each(batch: str, *fields: str):
            if name.endswith("_all"):
                return zip(arguments[batch], entry.result)
            return [([arguments[field] for field in fields], entry.result)]

        if name.startswith("put"):
            for (data, priority, delay, attempts), number in each("jobs", "data", "priority", "delay", "attempts"):
                value = msgpack.decode(data)
                assert self.numbers.setdefault(value, number) == number, f"the value {value} was put twice"
                self.jobs[number] = Job(value, priority, attempts, now + delay, bool(delay))
        elif name.startswith("take"):
            for (worker, lease, wait), taken in each("takers", "worker", "lease", "wait"):
                if taken is not None:
                    number, _, token, attempt = taken
                    job = self.jobs[number]
                    assert not job.is_done and job.token in (0, token), f"{job} was given to a second worker"
                    assert attempt == job.failures + 1 <= job.attempts, f"{job} is at attempt {attempt}"
                    job.token, job.expires_at, job.client, job.lease = token, now + lease, entry.link.process, lease
                elif wait and worker not in self._idle:
                    self._idle.append(worker)
        elif name.startswith("done"):
            for (number, token), was_held in each("jobs", "number", "token"):
                job = self.jobs[number]
                assert was_held == (job.token == token)
                if was_held:
                    job.is_done, job.token = True, 0
        elif name == "renew_jobs":
            for ((number, token), lease), was_held in zip(arguments["jobs"], entry.result):
                assert was_held == (self.jobs[number].token == token)
                if was_held:
                    self.jobs[number].expires_at = now + lease
        elif name in ("renew", "fail"):
            job = self.jobs[arguments["number"]]
            assert entry.result == (job.token == arguments["token"])
            if entry.result and name == "renew":
                job.expires_at = now + arguments["lease"]
            elif entry.result:
                job.token, job.failures, job.due_at = 0, job.failures + 1, now + arguments["delay"]
        elif name == "leave":
            for job in self.jobs.values():
                if job.worker == arguments["worker"]:
                    job.token = 0

    def _compare(self, entry: Entry) -> None:
        queues, now = self.world.cluster.state.queues, self.world.now
        pending = {number: job for number, job in self.jobs.items() if not job.is_done}
        stored = stored_jobs(queues, QUEUE)
        assert pending.keys() == stored.keys(), "a job was lost, or has come back"
        assigned = []
        for number, job in pending.items():
            actual = stored[number]
            if job.token != actual.token:
                assert entry.name == "pass_time" and now >= job.expires_at, f"the lease of {job} has expired early"
                assert not self.holders.working(number), f"the lease of {job} has expired while it is being worked on"
                self.world.check_expiry(job.client, job.lease, job)
                job.token, job.failures = 0, job.failures + 1
            assert (actual.state == DEAD) == (job.failures == job.attempts)
            if actual.worker and actual.worker != job.worker:
                assert now >= job.due_at, f"{job} has come early"
                assigned.append((number, job, job.was_assigned))
                job.was_assigned = True
            job.worker = actual.worker
        still_idle = [worker for worker in self._idle if queues.idle.has(QUEUE, worker)]
        for number, job, is_retry in assigned:
            for other_number, other in pending.items():
                came_later = entry.name == "put_all" and other_number > number
                if not (other.was_assigned or other.is_delayed or came_later):
                    is_ahead = other.priority == job.priority and other_number < number and not is_retry
                    assert not (is_ahead or other.priority > job.priority), f"{job} has overtaken {other}"
            if still_idle and job.worker in self._idle:
                assert self._idle.index(job.worker) < self._idle.index(still_idle[0]), "a worker has jumped the queue"
        self._idle = still_idle


class Queues:
    """Producers, workers that succeed, fail or dawdle, and timers."""

    def __init__(self, world: World) -> None:
        self.world, self.random, self.model = world, world.random, QueueModel(world)
        self.lease = self.random.choice([0.4, 1, 4])
        self.longest_job = self.random.choice([0.2, 3, 8])
        self.values = itertools.count()
        self.acknowledged: dict[int, int] = {}
        self.rejected: list[int] = []
        self.completed: set[int] = set()
        self.tokens: dict[int, int] = {}
        self.stop = asyncio.Event()
        self.workers: list[tuple[Client, asyncio.Task]] = []
        self.has_timers = self.random.random() < 0.3
        self.is_launch_set = False
        self.launch = datetime.fromtimestamp(EPOCH + world.now + 5, UTC)
        if self.has_timers:
            world.cluster.observers.append(self._check_launch)

    def _check_launch(self, _: Entry) -> None:
        queues = self.world.cluster.state.queues
        is_due = queues.raft.now >= self.launch.timestamp()
        assert is_due or not stored_jobs(queues, "launches"), "a timer with a date has fired early"

    def start(self, client: Client) -> None:
        client.spawn(self._producer(client))
        self.workers += [(client, client.spawn(self._worker(client))) for _ in range(self.random.choice([1, 2]))]
        if self.has_timers:
            client.spawn(self.world.attempt(client, self._set_timers(client)))

    async def _set_timers(self, client: Client) -> None:
        await client.shared.timers.every("tick", TICK_S, queue="ticks")
        await client.shared.timers.at("launch", self.launch, queue="launches")
        self.is_launch_set = True

    async def _producer(self, client: Client) -> None:
        while not self.world.is_healed:
            puts = [self.world.attempt(client, self._put(client)) for _ in range(self.random.choice([1, 1, 3]))]
            await asyncio.gather(*puts)
            await asyncio.sleep(self.random.uniform(0, 14))

    async def _put(self, client: Client) -> None:
        value, choose = next(self.values), self.random.choice
        try:
            self.acknowledged[value] = await client.shared.queue(QUEUE).put(
                value, priority=choose([0, 0, 1]), delay=choose([0, 0, 0, 1.5]), attempts=choose([1, 3])
            )
        except RaftError as error:
            if error.committed is False:
                self.rejected.append(value)

    async def _worker(self, client: Client) -> None:
        queue, takes = client.shared.queue(QUEUE), self.random.random() < 0.6
        while not self.stop.is_set():
            if takes:
                await self.world.attempt(client, self._take(client, queue))
            else:
                await self.world.attempt(client, queue.work(lambda value: self._do(client, value), lease=self.lease))
            await self.world.think(1)

    async def _take(self, client: Client, queue: kit.Queue) -> None:
        begun_at = self.world.now
        with needs_no_space("taking a job"):
            job = await queue.take(lease=self.lease, timeout=self.random.choice([None, None, None, 0, 3]))
        self.model.check_lease(job)
        assert not job.lost and job.token > self.tokens.get(job.number, 0), f"{job} is stale on arrival"
        self.tokens[job.number] = job.token
        ending, was_held = self.random.choice([None, None, None, "done", "fail", "release", "renew"]), None
        try:
            async with job:
                if ending == "renew":
                    await self._renew_concurrently(job)
                    self.model.check_lease(job)
                await self._do(client, job.value)
                self.model.check_lease(job)
                if ending == "done":
                    was_held = await job.done()
                elif ending == "fail":
                    was_held = await job.fail("no", retry_in=0.5)
                elif ending == "release":
                    await job.release()
                if was_held:
                    await self.world.think(2)
        except kit.LeaseLost:
            assert not was_held, f"{job} was settled, and is reported as lost"
            assert self.world.may_lose_lease(client, self.lease, begun_at), f"{client.name} has lost a job needlessly"
        except JobFailed:
            pass

    async def _renew_concurrently(self, job: kit.Job) -> None:
        async def renew_later(lease: float | None) -> None:
            await asyncio.sleep(self.random.random() * self.random.choice([0.01, 0.3]))
            await job.renew(lease)

        leases = [None, self.lease * 2, self.random.choice([None, self.lease, self.lease * 4])]
        for outcome in await asyncio.gather(*map(renew_later, leases), return_exceptions=True):
            if outcome is not None:
                raise outcome

    async def _do(self, client: Client, value: int) -> None:
        number = self.model.numbers[value]
        assert not self.model.jobs[number].is_done, f"job {number} runs after it was done"
        assert not self.model.holders.working(number), f"job {number} has two workers"
        with self.model.holders.hold(number, Holder(client, 0)):
            await self.world.think(self.longest_job)
        if self.random.random() < 0.15:
            raise JobFailed
        self.completed.add(number)

    async def finish(self) -> None:
        jobs, queues = self.model.jobs, self.world.cluster.state.queues
        await asyncio.sleep(9)  # the last puts arrive
        if self.has_timers:
            assert len(stored_jobs(queues, "ticks")) <= 1, "missed firings have not become one job"
            assert len(stored_jobs(queues, "launches")) <= 1, "a timer with a date has fired twice"
            if self.is_launch_set and not self.world.profile.has("clock"):
                await self.world.eventually(lambda: stored_jobs(queues, "launches"), 15, "a timer with a date fires")
                assert stored_jobs(queues, "ticks"), "a periodic timer has not fired"
            for name in ("tick", "launch"):
                await self.world.live_clients[0].shared.timers.cancel(name)

        def is_drained() -> bool:
            return all(job.is_done or job.failures == job.attempts for job in jobs.values())

        await self.world.eventually(is_drained, 200, "every job is done or a dead letter")
        assert all(self.model.numbers.get(value) == number for value, number in self.acknowledged.items())
        assert not any(value in self.model.numbers for value in self.rejected), "a rejected put was applied"
        assert all(number in self.completed for number, job in jobs.items() if job.is_done), "a job was skipped"
        self.stop.set()
        for client in self.world.live_clients:
            for call in client.calls:
                self.world.cancel(client, call)
