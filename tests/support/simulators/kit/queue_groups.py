"""A workload for several queues, batches, TTLs, dates, stalls, purges, listings and timer options, in async and
blocking code."""

import asyncio
import itertools
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

from msgspec import msgpack

from raftify_ffi import RaftError, Refused, kit
from raftify_ffi.kit._queues.job_table import DEAD, TAKEN
from raftify_ffi.kit._queues.messages import STATES

from .cluster import EPOCH, Entry
from .holders import Holder, Holders, check_lease
from .limits import limit
from .queues import stored_jobs
from .quota import needs_no_space
from .threads import in_thread
from .world import Client, World

QUEUES = ("high", "low", "bulk")
ZONE = ZoneInfo("Asia/Kathmandu")
TTL_S = 2.0
QUEUE_TTL_S = 3.0


@dataclass(frozen=True)
class Task:
    id: int


@dataclass
class Job:
    queue: str
    #: The earliest times at which it may be taken and may expire.
    due_at: float
    expires_at: float
    token: int = 0
    leased_until: float = 0.0
    #: The date before which it must not be taken, and how often it has been taken.
    date: float = 0.0
    attempt: int = 0


class QueueGroups:
    def __init__(self, world: World) -> None:
        self.world, self.random, self.holders = world, world.random, Holders()
        self.lease = self.random.choice([1, 4])
        self.ids = itertools.count()
        #: The stored jobs by number, the task of every number so far, and the jobs that a worker has reported as done.
        self.jobs: dict[int, Job] = {}
        self.tasks: dict[int, int] = {}
        self.finished: set[int] = set()
        #: The tasks whose idempotency keys were stored, in order, and the jobs that workers have.
        self.keys: list[int] = []
        self.held: list[kit.Job] = []
        #: The queue and state of each job, after every command.
        self.states: list[dict[int, tuple[str, int]]] = [{}]
        #: The earliest time at which each queue may expire.
        self.queue_expires_at: dict[str, float] = {}
        self.stop = asyncio.Event()
        self.alarm_at = (EPOCH + world.now) // 60 * 60 + 60
        world.cluster.observers.append(self._observe)

    # ---- the model

    def _observe(self, entry: Entry) -> None:
        if entry.part != "queues" or entry.refusal:
            return
        if entry.name.startswith("put"):
            self._put_applied(entry)
        if entry.name == "expire_queue":
            self.queue_expires_at[entry.arguments["queue"]] = self.world.now + (entry.arguments["ttl"] or 1e9)
        if not entry.name.startswith("renew"):
            self._compare(entry)
        for number, token, lease in self._leases_of(entry):
            if (job := self.jobs.get(number)) is not None and job.token == token:
                job.leased_until = self.world.now + lease
        self._check_leases()

    def _leases_of(self, entry: Entry) -> list[tuple[int, int, float]]:
        """Returns the number, token and length of each lease that the command starts or restarts."""
        arguments = entry.arguments
        if entry.name == "renew":
            return [(arguments["number"], arguments["token"], arguments["lease"])]
        if entry.name == "renew_jobs":
            return [(*held, lease) for held, lease in arguments["jobs"]]
        if entry.name == "take_from_queues":
            taken = [delivery[2] for delivery in entry.result[0]]
        else:
            taken = {"take": [entry.result], "take_all": entry.result}.get(entry.name, [])
        return [(number, token, self.lease) for number, _, token, _ in filter(None, taken)]

    def _check_leases(self) -> None:
        for held in self.held:
            if (job := self.jobs.get(held.number)) is not None and job.token == held.token:
                check_lease(held._renewal, job.leased_until - self.world.now, held)

    def _compare(self, entry: Entry) -> None:
        queues, now, arguments = self.world.cluster.state.queues, self.world.now, entry.arguments
        stored = {number: job for queue in QUEUES for number, job in stored_jobs(queues, queue).items()}
        assert stored.keys() <= self.jobs.keys(), "a job has come back"
        self.states.append({number: (self.jobs[number].queue, job.state) for number, job in stored.items()})
        for number, job in list(self.jobs.items()):
            actual = stored.get(number)
            if entry.name == "pass_time" and job.token and (actual is None or actual.token != job.token):
                assert now >= job.leased_until, f"the lease of {job} has expired early"
            if actual is None:
                is_done = entry.name.startswith("done") and job.token and number in self.finished
                if entry.name == "done_late":
                    assert not job.token and job.attempt == arguments["attempt"], f"{job} was taken by another worker"
                    is_done = number in self.finished
                is_dropped = entry.name == "pass_time" and now >= self.queue_expires_at.get(job.queue, 1e9)
                is_purged = entry.name == "purge_jobs" and arguments["queue"] == job.queue and not job.token
                assert is_done or is_purged or is_dropped or now >= job.expires_at, f"{job} was lost"
                del self.jobs[number]
            elif actual.token != job.token:
                if actual.token:
                    assert now >= job.due_at and queues.raft.now >= job.date, f"{job} has come early"
                    assert not queues._has_expired(actual), f"{job} was taken after it had expired"
                job.token, job.leased_until = actual.token, now + self.lease
            if actual is not None:
                job.attempt = actual.taken
                if entry.name == "dead_letter_job" and number == arguments["number"] and entry.result:
                    assert actual.state == DEAD, f"{job} is no dead letter"
        for queue in QUEUES:
            assert not (queues.idle.count(queue) and queues._head_job(queue)), "a worker waits beside a job"
        assert sum(job.state != DEAD for job in stored_jobs(queues, "ticks").values()) <= 1, "a periodic job overlaps"
        assert not stored_jobs(queues, "alarms") or queues.raft.now >= self.alarm_at, "a cron timer has fired early"
        assert len(queues._busy_slots) <= sum(job.state == TAKEN for job in stored.values()) + 1

    def _put_applied(self, entry: Entry) -> None:
        arguments, now = entry.arguments, self.world.now
        if entry.name == "put":
            jobs = [(([arguments["data"], 0, arguments["delay"]], None), entry.result)]
        elif entry.name == "put_job_at":
            jobs = [(arguments["put"], entry.result)]
        else:
            jobs = zip(((job, None) if entry.name == "put_all" else job for job in arguments["jobs"]), entry.result)
        for ((data, _, delay, *_), ttl, *key), number in jobs:
            task, has_key = msgpack.decode(data)["id"], any(key)
            if number not in self.tasks:
                if task in self.tasks.values():
                    assert has_key, "a task was put twice"
                    later = self.keys[::-1].index(task)
                    assert later >= limit("kit._queues.recent_keys.KEYS_PER_GENERATION"), "a key was forgotten early"
                self.jobs[number] = Job(
                    arguments["queue"], now + delay, now + (ttl or 1e9), date=arguments.get("date", 0)
                )
                self.keys += [task] * has_key
            assert self.tasks.setdefault(number, task) == task, "a put has returned the job of another task"

    # ---- the clients

    def start(self, client: Client) -> None:
        client.spawn(self._repeat(client, self._produce, 9, until_healed=True))
        client.spawn(self._repeat(client, self._operate, 8, until_healed=True))
        client.spawn(self._repeat(client, self.random.choice([self._consume, self._consume_blocking]), 1))

    async def _repeat(self, client: Client, step, pause: float, *, until_healed: bool = False) -> None:
        while not (self.world.is_healed if until_healed else self.stop.is_set()):
            await self.world.attempt(client, self._step(step, client))
            await asyncio.sleep(self.random.uniform(0, pause))

    async def _step(self, step, client: Client) -> None:
        try:
            with nullcontext() if step in (self._produce, self._operate) else needs_no_space("a worker's call"):
                await step(client)
        except Refused as error:
            if error.code != "no_queue":
                raise

    def _put_options(self) -> dict[str, object]:
        choose = self.random.choice
        times = {"delay": choose([0, 0, 1.5]), "ttl": choose([None, None, TTL_S])}
        # After the leader's clock was set back, a date would not arrive within the run.
        if self.world.cluster.format >= 3 and not self.world.profile.has("clock") and self.random.random() < 0.25:
            times.update(delay=0, at=datetime.fromtimestamp(EPOCH + self.world.now + choose([-1, 1, 12]), UTC))
        return {"priority": choose([0, 1]), "attempts": choose([5, 2000]), **times}

    async def _produce(self, client: Client) -> None:
        name = self.random.choice(QUEUES)
        if self.random.random() < 0.2:
            task, options = Task(next(self.ids)), self._put_options()
            await in_thread(client, lambda shared, _: shared.queue(name, Task).put(task, **options))
            return
        queue = client.shared.queue(name, Task)
        put = self._put_twice if self.random.random() < 0.35 else self._put
        puts = [put(queue, Task(next(self.ids)), self._put_options()) for _ in range(self.random.choice([1, 4]))]
        for outcome in await asyncio.gather(*puts, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome

    async def _put(self, queue: kit.Queue, task: Task, options: dict[str, object]) -> None:
        number = await queue.put(task, **options)
        assert self.tasks[number] == task.id, "a put has returned the job of another task"

    async def _put_twice(self, queue: kit.Queue, task: Task, options: dict[str, object]) -> None:
        options["idempotency_key"] = str(task.id)
        with suppress(RaftError):
            await self._put(queue, task, options)
        await self.world.think(1)
        await self._put(queue, task, options)

    async def _operate(self, client: Client) -> None:
        name, state = self.random.choice(QUEUES), self.random.choice(["waiting", "delayed", "taken"])
        local = datetime.fromtimestamp(self.alarm_at, ZONE)
        schedule = f"{local.minute} {local.hour} * * *"
        call = self.random.choice(
            [
                lambda shared: shared.queue(name).purge(),
                lambda shared: shared.queue(name, Task).jobs(state, after=2, limit=3),
                lambda shared: shared.list_queues(after="high"),
                lambda shared: shared.timers.every("tick", 1.5, queue="ticks", value={"id": -1}, overlap=False),
                lambda shared: shared.timers.cron("alarm", schedule, queue="alarms", tz=ZONE),
            ]
        )
        if self.world.cluster.format >= 3 and self.random.random() < 0.15:
            await client.shared.queue(name).expire(self.random.choice([None, QUEUE_TTL_S]))
        results, first = [], len(self.states) - 1
        if self.random.random() < 0.5:
            await in_thread(client, lambda shared, _: results.append(call(shared)))
        else:
            results.append(await call(client.shared))
        if isinstance(page := results[0], list) and page and isinstance(page[0], kit.JobInfo):
            numbers = [job.number for job in page]
            assert numbers == sorted(set(numbers)) and numbers[0] > 2 and len(page) <= 3
            assert all(self.tasks[job.number] == job.value.id and job.state == state for job in page)
            lasting = [
                number
                for number in self.states[first]
                if all(one.get(number) == (name, STATES[state]) for one in self.states[first:])
            ]
            is_full = len(page) == 3
            assert all(one <= 2 or one in numbers or (is_full and one > numbers[-1]) for one in lasting), (
                "a listing has skipped a job"
            )

    def _group(self, shared):
        names = self.random.sample([*QUEUES, "ticks"], self.random.choice([1, 4, 4]))
        return shared.queues(names, Task, round_robin=self.random.random() < 0.5)

    def _take_options(self) -> dict[str, object]:
        timeout = self.random.choice([0, 3, 15])
        renewal = self.random.choice([{"auto_renew": True}, {"max_stall": 2}, {"max_stall": 60}])
        return {"count": self.random.choice([1, 4]), "lease": self.lease, "timeout": timeout, **renewal}

    async def _consume(self, client: Client) -> None:
        group = self._group(client.shared)
        jobs = await group.take_many(**(options := self._take_options()))
        try:
            await self._run(client, jobs)
            await group.renew_many(jobs, None if "max_stall" in options else self.lease * 2)
            if self.world.cluster.format >= 3 and self.random.random() < 0.1:
                await jobs[0].dead_letter("poison")
            if self.random.random() < 0.5:
                await group.done_many(jobs)
            for job in jobs:
                if job._settled is None:
                    await job.done(late=True)
        finally:
            self._release(client, jobs)

    async def _consume_blocking(self, client: Client) -> None:
        def program(shared: kit.BlockingShared, wait) -> None:
            group = self._group(shared)
            jobs = group.take_many(**(options := self._take_options()))
            try:
                wait(lambda: self._run(client, jobs))
                group.renew_many(jobs, None if "max_stall" in options else self.lease * 2)
                group.done_many(jobs)
            finally:
                wait(lambda: self._release(client, [job._job for job in jobs]) or asyncio.sleep(0))

        await in_thread(client, program)

    def _release(self, client: Client, jobs: list[kit.Job]) -> None:
        self.held = [job for job in self.held if job not in jobs]
        for job in jobs:
            if job._settled is None:
                client.spawn(job.release())

    async def _run(self, client: Client, jobs) -> None:
        assert len({job.number for job in jobs}) == len(jobs)
        self.held += [getattr(job, "_job", job) for job in jobs]
        self._check_leases()
        for job in jobs:
            if not job.lost:
                if job.queue != "ticks":
                    assert self.jobs[job.number].queue == job.queue and self.tasks[job.number] == job.value.id
                assert not self.holders.working(job.number), f"job {job.number} has two workers"
                with self.holders.hold(job.number, Holder(client, job.token, sees_loss=lambda job=job: job.lost)):
                    await self.world.think(1.5)
            self.finished.add(job.number)

    async def finish(self) -> None:
        queues = self.world.cluster.state.queues
        await asyncio.sleep(9)  # the last calls arrive
        for name in ("tick", "alarm"):
            await self.world.live_clients[0].shared.timers.cancel(name)

        def is_drained() -> bool:
            return all(job.state == DEAD for queue in QUEUES for job in stored_jobs(queues, queue).values())

        await self.world.eventually(is_drained, 200, "every job is done, expired, purged or a dead letter")
        self.stop.set()
        for client in self.world.live_clients:
            for call in client.calls:
                self.world.cancel(client, call)
