"""The workload for docs/kit/rate-limits.md."""

import asyncio
from typing import NamedTuple

from .cluster import Entry
from .quota import needs_no_space
from .threads import in_thread
from .world import Client, World

BURST = 3


class Admission(NamedTuple):
    begun_at: float
    admitted_at: float
    count: int


class Limiters:
    """Waiters that time out or are cancelled, with resets and a second rate."""

    def __init__(self, world: World) -> None:
        self.world, self.random = world, world.random
        # Library format 1 does not record the rate, so it cannot carry used permits over to another one.
        self.rates = self.random.choice([[2], [2], [2, 0.5]]) if world.profile.first_format > 1 else [2]
        self.reset_chance = self.random.choice([0, 0.05, 0.15])
        self.admissions: list[Admission] = []
        self.resets: list[float] = []
        self.users: list[tuple[Client, asyncio.Task]] = []
        self.waits = self.requests = 0
        self.was_pruned_early = False
        #: When a call was last rejected.
        self.rejected_at = 0.0
        #: The limit's entry and its wait queue after the last command.
        self.limit = self.schedule = None
        world.cluster.observers.append(self._observe)

    def _observe(self, entry: Entry) -> None:
        limits, limit, schedule = self.world.cluster.state.limits, self.limit, self.schedule
        self.limit, self.schedule = limits._limit_table.limit("api"), limits.limit_schedule("api")
        if entry.name == "cancel_permits" and self.limit != limit:
            free, (rate, burst) = limit
            is_reserved = (
                schedule.queue == entry.arguments["queue"] and free / 1e9 - burst / rate > limits.raft.now - 1e-3
            )
            assert is_reserved, "a late cancellation has returned permits that were no longer reserved"
        if entry.arguments["name"] != "api":
            # After a clock jump, a limit can be pruned as idle while it has waiters. They queue again, as after a reset.
            self.was_pruned_early |= bool(schedule) and not self.schedule and self.world.profile.has("clock")
            return
        if entry.refusal:
            self.rejected_at = self.world.now
        elif entry.name == "reset_limit":
            self.resets.append(self.world.now)
        elif entry.name == "reserve_permits":
            self.requests += len(entry.arguments["requests"])
            may_repeat = self.resets or self.was_pruned_early
            assert may_repeat or self.requests <= self.waits, "a waiter has reserved its permits twice"

    def start(self, client: Client) -> None:
        self.users += [(client, client.spawn(self._user(client))) for _ in range(3)]

    async def _user(self, client: Client) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, self._use(client))
            await self.world.think(2)

    async def _use(self, client: Client) -> None:
        rate, is_blocking = self.random.choice(self.rates), self.random.random() < 0.2

        async def call(work) -> None:
            if is_blocking:
                await in_thread(client, lambda shared, _: work(shared.limiter("api", rate, BURST)))
            else:
                await work(client.shared.limiter("api", rate, BURST))

        if self.random.random() < self.reset_chance and self.world.cluster.format >= 2:
            with needs_no_space("a reset"):
                await call(lambda limiter: limiter.reset())
            return
        if self.random.random() < 0.1:  # other limits come and go, so that idle ones are pruned
            await client.shared.limiter(f"other {self.random.randrange(9)}", 5).allows()
            return
        begun_at, count = self.world.now, self.random.choice([1, 1, 2])
        has_wait_queue = self.world.cluster.format >= 2
        self.waits += 1
        if self.random.random() < self.reset_chance and not self.world.is_healed:
            # If this waiter gives up, its cancellation arrives after its permits were due, or after a reset.
            self.world.outside.call_later(0.5, self.world.inject, "cut", client, 4)
        await call(lambda limiter: limiter.wait(count, timeout=self.random.choice([None, None, 2])))
        self.admissions.append(admission := Admission(begun_at, self.world.now, count))
        if not self.world.profile.has("clock"):
            self._check_rate()
            if has_wait_queue:
                self._check_order(client, admission)

    def _check_rate(self) -> None:
        permits = 0
        for start, _, count in sorted(self.admissions, reverse=True):
            permits += count
            # A reset grants a new burst, and a waiter that has not heard of it may still use its old reservation.
            if not self.resets or self.resets[-1] < start:
                assert permits <= BURST + max(self.rates) * (self.world.now - start) + 1e-3, "the rate was exceeded"

    def _check_order(self, client: Client, admission: Admission) -> None:
        disturbed = [self.rejected_at, *self.resets, *(end + 1 for _, end, _ in client.disruptions)]
        if max(disturbed) < admission.begun_at and len(self.rates) == 1:
            slack = 6 * self.world.profile.max_latency + 0.1
            for other in self.admissions:
                is_earlier = other.admitted_at < admission.admitted_at - slack
                assert not (is_earlier and other.begun_at > admission.begun_at + slack), "a waiter was overtaken"

    async def finish(self) -> None:
        users = [task for client, task in self.users if not client.is_killed]
        await self.world.eventually(lambda: all(task.done() for task in users), 400, "every waiter is admitted")
