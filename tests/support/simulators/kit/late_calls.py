"""Workloads whose workers and holders outlast their leases, and then act on what may belong to another by now."""

import asyncio
from collections import defaultdict
from typing import NamedTuple

from raftify_ffi import kit
from raftify_ffi.kit._queues.job_store import job_alarm
from raftify_ffi.kit._queues.job_table import DEAD
from raftify_ffi.kit._queues.messages import slot_of

from .cluster import Entry
from .holders import Holder
from .locks import Locks
from .queues import stored_jobs
from .quota import needs_no_space
from .threads import in_thread
from .world import Client, World

QUEUE = "reports"
#: The commands that report on jobs that a worker has taken.
REPORTS = ("done", "done_all", "done_late", "fail", "dead_letter_job", "renew", "renew_jobs", "leave", "leave_queues")


class Job(NamedTuple):
    token: int
    attempt: int
    worker: str
    is_dead: bool
    #: The alarm that ends its lease or its delay.
    alarm: object


class LateJobModel:
    """Follows the log, and checks that a report affects a job only if it comes from that job's latest attempt."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.jobs: dict[int, Job] = {}
        #: By job: the tokens of its attempts. One that was released does not count.
        self.attempts: defaultdict[int, list[int]] = defaultdict(list)
        #: By job: the token of the latest attempt, even if that was released.
        self.last_token: dict[int, int] = {}
        #: The dead letters that were revived. Their attempts count from 1 again.
        self.revived: set[int] = set()
        #: The number and token of each lease that a report has found still held.
        self.confirmed: set[tuple[int, int]] = set()
        world.cluster.observers.append(self._observe)

    def _observe(self, entry: Entry) -> None:
        if entry.part != "queues" or entry.refusal:
            return
        queues, before = self.world.cluster.state.queues, self.jobs
        self.jobs = {}
        for number, job in stored_jobs(queues, QUEUE).items():
            alarm = job_alarm(QUEUE, number)
            due = queues.alarms.fresh.get(alarm) or queues.alarms.times.get(alarm)
            self.jobs[number] = Job(job.token, job.taken, job.worker, job.state == DEAD, due)
        affected = self._affected(entry, before) if entry.name in REPORTS else set()
        if entry.name == "revive" and entry.result:
            self.revived.add(entry.arguments["number"])
        for number, old in before.items():
            new = self.jobs.get(number)
            if entry.name.startswith("done") and number in affected:
                assert new is None, f"job {number} was done, and is still stored"
            elif new is None or (entry.name in REPORTS and number not in affected and (old.token or old.is_dead)):
                assert new == old, f"a late {entry.name} has changed job {number} from {old} to {new}"
            if entry.name.startswith("leave") and number in affected and old.token:
                self.attempts[number].pop()
        for number, job in self.jobs.items():
            if job.token and job.token not in self.attempts[number]:
                self.attempts[number].append(job.token)
                self.last_token[number] = job.token

    def _affected(self, entry: Entry, jobs: dict[int, Job]) -> set[int]:
        """Checks the result of a report, and returns the jobs that it may change."""
        name, arguments = entry.name, entry.arguments
        if name.startswith("leave"):
            worker = arguments["worker"]
            workers = {worker, *(slot_of(worker, index) for index in range(arguments.get("count", 0)))}
            return {number for number, job in jobs.items() if job.worker in workers}
        if name == "done_late":
            job = jobs.get(arguments["number"])
            is_latest = job is not None and not job.token and job.attempt == arguments["attempt"]
            assert entry.result == is_latest, (
                f"a late done for attempt {arguments['attempt']} of {job} is {entry.result}"
            )
            return {arguments["number"]} if is_latest else set()
        if "jobs" in arguments:
            leases = zip((one[0] if name == "renew_jobs" else one for one in arguments["jobs"]), entry.result)
        else:
            leases = [((arguments["number"], arguments["token"]), entry.result)]
        affected: set[int] = set()
        for (number, token), was_held in leases:
            is_deleted = number not in jobs or (name == "done_all" and number in affected)
            is_held = not is_deleted and jobs[number].token == token
            assert was_held == is_held, f"a late {name} with the token {token} of {jobs.get(number)} is {was_held}"
            if is_held:
                affected.add(number)
                self.confirmed.add((number, token))
        return affected

    def check_answer(self, report: str, job: kit.Job, has_succeeded: bool, may_be_late: bool) -> None:
        """Checks what a handle has returned. `may_be_late` tells whether the handle could still report late."""
        is_stored, was_held = job.number in self.jobs, (job.number, job.token) in self.confirmed
        is_latest = self.attempts[job.number][-1:] == [job.token]
        if not has_succeeded:
            # Another worker may have held the job at the time of the report, and released it since.
            is_alone = is_latest and self.last_token[job.number] == job.token and job.number not in self.revived
            assert not (report == "late" and may_be_late and is_stored and is_alone), f"a late done of {job} has failed"
        elif report == "late":
            # After a release or a revival, a later attempt has the same number.
            shares_its_number = job.token not in self.attempts[job.number] or job.number in self.revived
            assert is_latest or shares_its_number, f"a late done has deleted {job} after another attempt"
        else:
            assert was_held, f"a late {report} of {job} has reported success"
        assert not (has_succeeded and report in ("done", "late") and is_stored), f"a late done has left {job} stored"


class LateJobs:
    """Workers that do not renew their jobs, and report on them once or twice, at any time, also by receipt."""

    def __init__(self, world: World) -> None:
        self.world, self.random, self.model = world, world.random, LateJobModel(world)
        self.lease = self.random.choice([1, 2])
        self.users: list[tuple[Client, asyncio.Task]] = []

    def start(self, client: Client) -> None:
        self.users += [(client, client.spawn(self._user(client))) for _ in range(2)]

    async def _user(self, client: Client) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, self._use(client))
            await self.world.think(1)

    async def _use(self, client: Client) -> None:
        queue, stored = client.shared.queue(QUEUE), self.model.jobs
        if dead := [number for number, job in stored.items() if job.is_dead and self.random.random() < 0.2]:
            await queue.revive(dead[0])
        if sum(not job.is_dead for job in stored.values()) < 3:
            await queue.put("report", attempts=self.random.choice([1, 2, 9, 9]))
        options = {"lease": self.lease, "timeout": self.random.choice([0, 3])}
        with needs_no_space("a worker's call"):
            if self.world.cluster.format >= 2 and self.random.random() < 0.4:
                jobs = await queue.take_many(2, **options)
            else:
                jobs = [await queue.take(**options)]
            for _ in range(self.random.choice([1, 1, 2])):
                await asyncio.sleep(self.random.uniform(0, 3 * self.lease))
                reports = [self._report(client, job) for job in jobs]
                for outcome in await asyncio.gather(*reports, return_exceptions=True):
                    if isinstance(outcome, BaseException):
                        raise outcome

    async def _report(self, client: Client, job: kit.Job) -> None:
        report = self.random.choice(["done", "late", "late", "fail", "renew", "release", "bury"])
        may_be_late = True
        is_late, was_settled = report == "late", job._settled
        if report == "release":
            await job.release()
            return
        if report == "fail":
            answer = await job.fail("no", retry_in=self.random.choice([0, 3]))
        elif report == "bury":
            answer = await job.dead_letter("poison")
        elif report == "renew":
            answer = await job.renew()
        elif (choice := self.random.random()) < 0.6:
            # A worker that has failed or released its job cannot finish it afterwards.
            answer, may_be_late = await job.done(late=is_late), not was_settled
        elif choice < 0.9:
            answer = await client.shared.queue(QUEUE).done(job.receipt, late=is_late)
        else:
            answers = []
            await in_thread(
                client, lambda shared, _: answers.append(shared.queue(QUEUE).done(job.receipt, late=is_late))
            )
            (answer,) = answers
        self.model.check_answer(report, job, answer, may_be_late)

    async def finish(self) -> None:
        users = [task for client, task in self.users if not client.is_killed]
        await self.world.eventually(lambda: all(task.done() for task in users), 120, "every report is answered")


class LateHolders(Locks):
    """Holders of every kind of lease that stall until it has passed on, and then renew or release it."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.ttls, self.longest_hold = [1], 2

    async def _work(self, name: str, holder: Holder, places: int = 1) -> None:
        if not self.world.is_healed and self.random.random() < 0.25:
            fault, seconds = self.random.choice(["pause", "cut"]), self.random.uniform(0.8, 3)
            self.world.outside.call_later(self.random.uniform(0, 0.3), self.world.inject, fault, holder.client, seconds)
        await super()._work(name, holder, places)
