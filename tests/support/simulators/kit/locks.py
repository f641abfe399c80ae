"""Workloads for docs/kit/locks.md, and the model that checks its promises."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from functools import partial

from raftify_ffi import kit
from raftify_ffi._util.cancel_scope import finishes, shielded

from .cluster import Entry
from .holders import Holder, Holders, check_lease
from .quota import needs_no_space
from .threads import in_thread
from .world import Client, World

PLACES = 2
ITEMS = ("a", "b", "c")


@dataclass
class Claim:
    name: str
    ttl: float
    renewed_at: float
    value: str
    client: Client
    token: int = 0


class LockModel:
    """Follows the log, and checks the order of grants and the time of each expiry."""

    def __init__(self, world: World) -> None:
        self.world, self.holders = world, Holders()
        #: By owner, in the order of arrival.
        self.claims: dict[str, Claim] = {}
        #: When each name and token was broken.
        self.broken: dict[tuple[str, int], float] = {}
        self._tokens: dict[str, int] = {}
        self._exclusive_tokens: dict[str, int] = {}
        world.cluster.observers.append(self._observe)

    def _observe(self, entry: Entry) -> None:
        if entry.part != "leases" or entry.refusal:
            return
        now, arguments, actual = self.world.now, entry.arguments, self.world.cluster.state.leases.claims
        if entry.name == "claim":
            owner = arguments["owner"]
            self.claims.setdefault(
                owner, Claim(arguments["name"], arguments["ttl"], now, arguments["value"], entry.link.process)
            ).renewed_at = now
            if not entry.result and not arguments["wait"]:
                del self.claims[owner]
        elif entry.name in ("renew", "release"):
            assert entry.result == [owner for owner in arguments["owners"] if owner not in self.claims]
            for owner in set(arguments["owners"]) & self.claims.keys():
                if entry.name == "renew":
                    self.claims[owner].renewed_at = now
                else:
                    del self.claims[owner]
        elif entry.name == "break_lease":
            holding = {owner: one for owner, one in self.claims.items() if one.name == arguments["name"] and one.token}
            assert len(entry.result) == len(holding)
            for owner, claim in holding.items():
                self.broken[claim.name, claim.token] = now
                del self.claims[owner]
        has_waiter = set()
        for owner, claim in list(self.claims.items()):
            if owner not in actual:
                assert entry.name == "pass_time" and now >= claim.renewed_at + claim.ttl, f"{claim} has expired early"
                self.world.check_expiry(claim.client, claim.ttl, claim)
                if claim.name.startswith(("lock/", "election/", "partition/")):
                    late = [one for one in self.holders.working(claim.name) if one.token == claim.token]
                    assert not late, f"{claim} has expired while its holder is still working"
                del self.claims[owner]
                continue
            assert claim.token in (0, actual[owner].token), f"the token of {claim} has changed"
            claim.token = actual[owner].token
            assert not (claim.token and claim.name in has_waiter), f"{claim} has overtaken an earlier waiter"
            if not claim.token:
                has_waiter.add(claim.name)
        assert self.claims.keys() == actual.keys()
        self._check_holders_expire_first()

    def _check_holders_expire_first(self) -> None:
        for client in self.world.live_clients:
            keepers = client.shared._keeper._others.values()
            for owner, claimed in (one for keeper in keepers for kept in keeper._kept.values() for one in kept.items()):
                if (claim := self.claims.get(owner)) is not None:
                    check_lease(claimed.renewal, claim.renewed_at + claim.ttl - self.world.now, claim.name)

    def values(self, name: str) -> list[str]:
        """Returns the values of a lease's holders."""
        return [claim.value for claim in self.claims.values() if claim.name == name and claim.token]

    def lose_holders(self, name: str) -> None:
        """Ends the claims of a lease's holders without a command."""
        leases = self.world.cluster.state.leases
        for owner in [owner for owner, claim in self.claims.items() if claim.name == name and claim.token]:
            self.broken[name, self.claims.pop(owner).token] = self.world.now
            leases._leave(owner)
        for owner, claim in self.claims.items():
            claim.token = leases.claims[owner].token

    def enter(self, name: str, holder: Holder, places: int = 1):
        """Checks mutual exclusion and the fencing token at the start of a block."""
        self.world.trace("%s holds %s with token %d", holder.client.name, name, holder.token)
        if (name, holder.token) in self.broken:
            return self.holders.hold(name, holder)
        others = [other for other in self.holders.working(name) if (name, other.token) not in self.broken]
        assert len(others) < places, f"{name} has too many holders: {[*others, holder]}"
        assert not any(other.is_exclusive for other in others), f"{name} is held by a writer: {[*others, holder]}"
        earlier = self._tokens if holder.is_exclusive else self._exclusive_tokens
        assert holder.token > earlier.get(name, 0), f"the token of {name} has not risen: {holder}"
        self._tokens[name] = max(holder.token, self._tokens.get(name, 0))
        if holder.is_exclusive:
            self._exclusive_tokens[name] = holder.token
        return self.holders.hold(name, holder)


class Locks:
    """Locks, read-write locks, semaphores and elections, with mixed TTLs and timeouts."""

    def __init__(self, world: World) -> None:
        self.world, self.random, self.model = world, world.random, LockModel(world)
        self.kinds = self.random.sample(
            ["lock", "other lock", "thread", "rwlock", "semaphore", "election", "several"], 2
        )
        self.ttls = self.random.choice([[1], [3], [1, 10], [0.7, 6]])
        self.longest_hold = self.random.choice([0.3, 3, 14])
        self.users: list[tuple[Client, asyncio.Task]] = []

    def start(self, client: Client) -> None:
        self.users += [(client, client.spawn(self._user(client))) for _ in range(2)]

    async def _user(self, client: Client) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, self._use(client))
            await self.world.think(2)

    async def _use(self, client: Client) -> None:
        kind, ttl = self.random.choice(self.kinds), self.random.choice(self.ttls)
        options = {"ttl": ttl, "timeout": self.random.choice([None, None, None, 0, 1.5])}
        shared = client.shared.within(2) if self.random.random() < 0.1 else client.shared
        begun_at = self.world.now
        try:
            if kind == "thread":
                await self._hold_like_a_thread(client, shared.lock("lock", **options))
            elif kind == "several":
                await self._hold_several(client, ttl)
            elif kind == "rwlock":
                await self._read_or_write(client, shared.rwlock("prices", **options))
            elif kind == "semaphore":
                async with shared.semaphore("seats", PLACES, **options) as token:
                    await self._work("semaphore/seats", Holder(client, token, is_exclusive=False), PLACES)
            elif kind == "election":
                election = shared.election("mailer", client.name, **options)
                await election.run(lambda term: self._work("election/mailer", Holder(client, term)))
            else:
                async with shared.lock(kind, **options) as token:
                    await self._work(f"lock/{kind}", Holder(client, token))
        except kit.LeaseLost:
            assert self.world.may_lose_lease(client, ttl, begun_at), f"{client.name} has lost a lease needlessly"
        except kit.NotAcquired:
            assert client.link.replied_at > self.world.now - 0.01 or client.resumed_at > 0, "an outage is no refusal"

    async def _work(self, name: str, holder: Holder, places: int = 1) -> None:
        with self.model.enter(name, holder, places):
            await self.world.think(0.3 if self.world.is_healed else self.longest_hold)

    async def _hold_several(self, client: Client, ttl: float) -> None:
        """Holds locks that are renewed together, and released in the same turn of the event loop."""
        ended = asyncio.Event()

        async def hold(name: str) -> None:
            async with client.shared.lock(name, ttl=ttl):
                await ended.wait()

        client.call_later(self.random.uniform(0, 3), ended.set)
        await asyncio.gather(*(self.world.attempt(client, hold(f"{client.name} {number}")) for number in range(3)))

    async def _read_or_write(self, client: Client, lock: kit.ReadWriteLock) -> None:
        is_writer = self.random.random() < 0.4
        async with lock.write() if is_writer else lock.read() as token:
            await self._work("rwlock/prices", Holder(client, token, is_writer), 1 if is_writer else 1000)
            if not is_writer and self.random.random() < 0.3:
                async with lock.read() as again:
                    assert again == token

    async def _hold_like_a_thread(self, client: Client, lock: kit.Lease) -> None:
        """Makes the calls of `BlockingLease`: nothing cancels the block, and it polls `held.lost`."""
        claimed = await lock._claim()
        held = kit.Held(claimed)
        try:
            assert not held.lost, "a lock is lost as soon as it is acquired"
            await self._work("lock/lock", Holder(client, held.token, sees_loss=lambda: claimed.renewal.left <= 0))
            saw_loss = held.lost
        finally:
            await lock._release(claimed)
        assert held.lost or not saw_loss, "the block has skipped work, and its end raises nothing"
        if held.lost:
            raise claimed.error()

    async def finish(self) -> None:
        users = [task for client, task in self.users if not client.is_killed]
        await self.world.eventually(lambda: all(task.done() for task in users), 120, "every waiter gets its turn")


class Breaks(Locks):
    """Locks that an operator breaks, or that a repair takes away. They are held in blocks, or acquired and released by different tasks."""

    TTL = 60

    def __init__(self, world: World) -> None:
        super().__init__(world)
        world.cluster.divergences.append(self._diverge)

    def _diverge(self, _: bool) -> None:
        if self.world.cluster.state.raft._format >= 2:
            self.model.lose_holders("lock/report")

    async def _use(self, client: Client) -> None:
        lock, choice = client.shared.lock("report", ttl=self.TTL), self.random.random()
        if choice < 0.3 and self.world.cluster.format >= 2:
            with needs_no_space("a break"):
                await client.shared.break_lock("report")
            return
        try:
            if choice < 0.6:
                async with lock as token:
                    await self._hold(client, token, asyncio.Event())
            elif choice < 0.75:
                await in_thread(client, partial(self._acquire_in_thread, client))
            else:
                lost = asyncio.Event()
                held = await lock.acquire(on_lost=lost.set)
                try:
                    await self._hold(client, held.token, lost)
                    assert held.lost or not lost.is_set()
                finally:
                    release = asyncio.ensure_future(lock.release(held))
                    release.add_done_callback(lambda task: task.cancelled() or task.exception())
                    await shielded(release)
        except kit.LeaseLost as error:
            if "broken by an operator" not in str(error) or not self.model.broken:
                raise AssertionError(f"{client.name} has lost a lease needlessly") from error

    def _acquire_in_thread(self, client: Client, shared: kit.BlockingShared, wait) -> None:
        lock, lost = shared.lock("report", ttl=self.TTL), asyncio.Event()
        held = lock.acquire()
        try:
            wait(lambda: self._hold(client, held.token, lost, lambda: held.lost))
        finally:
            lock.release()

    async def _hold(self, client: Client, token: int, lost: asyncio.Event, sees_loss=bool) -> None:
        begun_at = self.world.now
        with self.model.enter("lock/report", Holder(client, token)):
            await finishes(asyncio.ensure_future(lost.wait()), self.random.uniform(0, 4))
        if not (lost.is_set() or sees_loss()) and not client.disruptions:
            broken_at = max(begun_at, self.model.broken.get(("lock/report", token), self.world.now))
            assert self.world.now < broken_at + 1.5, "a holder was not told that its lock was broken"

    async def finish(self) -> None:
        users = [task for client, task in self.users if not client.is_killed]
        patience = 2 * self.TTL * len(self.world.clients)
        await self.world.eventually(lambda: all(task.done() for task in users), patience, "every waiter gets its turn")


class Barriers:
    def __init__(self, world: World) -> None:
        self.world, self.model = world, LockModel(world)
        self.parties = world.random.choice([3, 4])
        self.passed: Counter[int] = Counter()
        self.waiting: list[Client] = []

    def start(self, client: Client) -> None:
        client.spawn(self._user(client))

    async def _user(self, client: Client) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, self._wait(client))
            await self.world.think(3)

    async def _wait(self, client: Client) -> None:
        self.waiting.append(client)
        try:
            number = await client.shared.barrier("start", self.parties, ttl=1.2).wait()
        finally:
            self.waiting.remove(client)
        self.passed[number] += 1
        assert self.passed[number] <= self.parties, "too many have passed the barrier together"

    async def finish(self) -> None:
        def waiting() -> int:
            return sum(not client.is_killed for client in self.waiting)

        await asyncio.sleep(15)  # the claims of killed clients expire
        assert waiting() < self.parties, "the barrier stays closed although all parties wait"
        if waiting():
            for _ in range(self.parties - waiting()):
                client = self.world.new_client()
                client.spawn(self._wait(client))
            await asyncio.sleep(5)
            assert not waiting(), "the barrier stays closed although all parties wait"


class Partitions:
    """Partitions, which are made of a group and a lock for each item."""

    def __init__(self, world: World) -> None:
        self.world, self.model = world, LockModel(world)
        self.is_over = False

    def start(self, client: Client) -> None:
        client.spawn(self._user(client))

    async def _user(self, client: Client) -> None:
        async def serve(item: str, token: int) -> None:
            with self.model.enter(f"partition/shards/{item}", Holder(client, token)):
                await asyncio.Future()

        while not self.is_over:
            await self.world.attempt(client, client.shared.partition("shards", ITEMS, ttl=3).run(serve))
            await self.world.think(1)

    async def finish(self) -> None:
        def is_balanced() -> bool:
            holders = [self.model.holders.working(f"partition/shards/{item}") for item in ITEMS]
            return {one.client for item in holders for one in item} == set(self.world.live_clients)

        await self.world.eventually(is_balanced, 40, "each of the three clients serves one item")
        self.is_over = True
        for client in self.world.live_clients:
            for call in client.calls:
                self.world.cancel(client, call)
