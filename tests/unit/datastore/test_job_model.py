"""Each committed command has exactly its jobs, and no other has any, whatever happens to the batches and the nodes."""

import random
from contextlib import suppress
from dataclasses import dataclass

import pytest

from raftify_ffi import Datastore, Outbox, Refused, Table, command
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._datastore.commands import batch
from raftify_ffi.kit import Counters, Queues
from raftify_ffi.kit._prefixes import PrefixQuotas
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import Pair
from support.replicated.hosted_kit import ask_kit, kit_call, stored_jobs


@dataclass
class Mail:
    order: int
    text: str = ""


class WithoutJobs(Datastore, name="Shop"):
    orders: Table[int, str]

    @command
    def place(self, number: int, ending: str) -> None:
        if ending != "ok":
            raise Refused("no")
        self.orders[number] = "silent"


class Shop(WithoutJobs, name="Shop"):
    mails: Outbox[Mail] = Outbox("shop:mails")

    @command
    def place(self, number: int, ending: str) -> None:
        self.orders[number] = "mailed"
        self.mails.put(Mail(number, "x" * (number % 300)), delay=number % 2 * 100, idempotency_key=str(number))
        self.mails.put(Mail(number, "duplicate"), idempotency_key=str(number))
        if ending == "nested":
            with suppress(Refused):
                self.place(-number, "refused")
        elif ending == "refused":
            raise Refused("no")
        elif ending == "invalid":
            self.orders[number] = None


class MigratedShop(Shop, name="Shop", version=2, before=Shop):
    def upgrade(self, old):
        self.orders[0] = "silent"


class World:
    def __init__(self, rng):
        self.rng = rng
        self.release = Shop
        self.pair = Pair(Shop)
        self.number = 0
        #: The jobs that the current batch has given to workers.
        self.taken = []
        #: The committed orders that have put a job, those whose job is done, and the value of the kit's counter.
        self.mailed, self.done, self.counted = [], set(), 0

    def random_call(self):
        """Returns the call, and a function that takes its result."""
        rng, choice = self.rng, self.rng.random()
        if choice < 0.6:
            number = self.number = self.number + 1
            call = self.pair.encode(
                self.release.place, number, rng.choice(("ok", "ok", "nested", "refused", "invalid"))
            )
            return call, lambda _: self.release is WithoutJobs or self.mailed.append(number)
        if choice < 0.8:
            return kit_call("queues", Queues.take, "shop:mails", f"worker {rng.random()}", 1000.0), self.finish
        if choice < 0.95:
            return kit_call("counters", Counters.add, "visits", 1), self.count
        return kit_call("_quotas", PrefixQuotas.set_prefix_quota, "shop", rng.choice((None, None, 2000))), id

    def count(self, result):
        self.counted += 1
        assert signature_of(Counters.add).result(result) == self.counted

    def finish(self, result):
        if (job := signature_of(Queues.take).result(result)) is not None:
            self.taken.append(job)

    def run_batch(self):
        calls, handlers = zip(*(self.random_call() for _ in range(self.rng.randint(1, 6))))
        verdicts = self.pair.prepare(*calls, is_full=self.rng.random() < 0.1)
        committed = len(calls) if self.rng.random() < 0.8 else self.rng.randrange(len(calls))  # a leader was killed

        self.taken = []
        for verdict, handle in zip(verdicts[:committed], handlers):
            if isinstance(verdict, bytes):
                handle(self.pair.apply(verdict))
        for job in self.taken:
            self.pair.commit(kit_call("queues", Queues.done, "shop:mails", job.number, job.token))
            self.done.add(self.mailed[job.number - 1])

    async def restart(self, release):
        self.release = release
        await self.pair.restart(release)

    async def restore_older_state(self):
        """As from a backup, into nodes that have gone on."""
        snapshot, saved = await snapshot_of(self.pair.leader), (self.mailed.copy(), self.done.copy(), self.counted)
        self.run_batch()
        for machine in (self.pair.leader, self.pair.follower):
            machine.restore(snapshot)
        self.mailed, self.done, self.counted = saved

    def check(self):
        for machine in (self.pair.leader, self.pair.follower):
            assert [number for number, how in machine.state.orders.items() if how == "mailed"] == self.mailed
            expected = [{"order": one, "text": "x" * (one % 300)} for one in self.mailed if one not in self.done]
            assert stored_jobs(machine, "shop:mails") == expected
        if self.rng.random() < 0.2:
            assert ask_kit(self.pair.follower, "counters", Counters.value, "visits") == self.counted


@pytest.mark.parametrize("seed", range(3))
async def test_a_job_exists_exactly_if_its_command_has_committed(seed, monkeypatch):
    monkeypatch.setattr(batch, "MAX_BATCH_SECONDS", 1000)
    rng = random.Random(seed)
    world = World(rng)
    for turn in range(80):
        if turn == 60:
            await world.restart(MigratedShop)
            await world.pair.upgrade(2)
        elif rng.random() < 0.08:
            await world.restart(rng.choice((Shop, Shop, WithoutJobs)) if turn < 60 else MigratedShop)
        elif rng.random() < 0.08 or turn == 0:
            await world.restore_older_state()
        else:
            world.run_batch()
        world.check()
    await world.pair.assert_equal()
    assert world.mailed
