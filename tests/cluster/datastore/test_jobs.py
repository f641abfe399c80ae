"""Jobs and the rest of the kit on a datastore's cluster."""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

import pytest

from raftify_ffi import (
    Datastore,
    Outbox,
    QuotaExceeded,
    RaftError,
    RaftServiceClient,
    Refused,
    Replicated,
    Table,
    Timed,
    command,
    kit,
    query,
)
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli


@dataclass
class Mail:
    order: int


class Shop(Datastore, Timed):
    orders: Table[int, str]
    mails: Outbox[Mail]

    @command
    def place(self, number: int, text: str = "", delay: float = 0.0) -> None:
        self.orders[number] = text
        self.mails.put(Mail(number), delay=delay)
        if number % 5 == 0:
            raise Refused("out of stock")

    @command
    def remind(self, number: int) -> None:
        self.alarms.set(str(number), 0.01)

    def on_alarm(self, name: str) -> None:
        self.mails.put(Mail(int(name)))

    @query
    def numbers(self) -> list[int]:
        return list(self.orders)


class Letters(Datastore):
    letters: Outbox[str] = Outbox("app:letters")

    @command
    def send(self, text: str) -> None:
        self.letters.put(text)


class WithParts(Replicated, name="Letters"):
    jobs: kit.Queues
    leases: kit.Leases
    dicts: kit.Dicts

    def __init__(self) -> None:
        self.jobs, self.leases, self.dicts = kit.Queues(), kit.Leases(), kit.Dicts()


class Converted(Letters, name="Letters", version=2, before=WithParts):
    def upgrade(self, old: WithParts) -> None:
        pass


async def test_members_and_clients_use_the_whole_kit_beside_the_datastore(raft_cluster, tmp_path):
    cluster = await raft_cluster(Shop)
    member = cluster.followers[0].raft
    async with kit.on(member) as own, kit.connect(*cluster.addrs.values()) as remote:
        for number, shared in enumerate((own.within(TIMEOUT), remote.within(TIMEOUT)), start=1):
            mails, orders = shared.queue("mails", Mail), member.watch(Shop.numbers)
            assert await shared.counter("unused").value() == 0
            await anext(orders)

            taking = asyncio.create_task(mails.take())
            await member.call(Shop.place, number)
            async with await taking as job:
                assert job.value == Mail(number)
            assert number in await anext(orders)

            await member.call(Shop.place, number + 10, delay=0.05)
            await member.call(Shop.remind, number + 20)
            assert {(await mails.take()).value.order for _ in range(2)} == {number + 10, number + 20}

            async with shared.lock("report") as token:
                assert token > 0
            await shared.dict("settings").set("theme", number, ttl=60)
            assert await shared.dict("settings").get("theme") == number
            assert await shared.limiter("api", 100).allows()
            news = await shared.channel("news").subscribe()
            await shared.channel("news").publish("hello")
            assert await anext(news) == "hello"

            await shared.timers.every("tick", 0.1, queue=f"ticks {number}", value="tick")
            assert (await shared.queue(f"ticks {number}").take()).value == "tick"
            await shared.timers.cancel("tick")
            await shared.set_prefix_quota("app", "1MB")
            assert [usage.prefix for usage in await shared.list_prefixes()] == ["app"]

    listing = await asyncio.to_thread(raftify_cli, tmp_path, "queue", "list", member.addr)
    assert "mails" in listing.stdout
    verification = await member.verify(timeout=TIMEOUT)
    assert (verification.differences, len(verification.last.compared)) == ((), 3)


async def test_a_cache_gives_way_to_rows(raft_cluster):
    cluster = await raft_cluster(Shop, nodes=1, state_quota="2MB", enforce_state_quota=True)
    raft = cluster.leader.raft
    async with kit.on(raft) as shared:
        cache = shared.dict("cache")
        await cache.set_max_size("10MB")
        for key in range(150):
            await cache.set(str(key), b"x" * 10_000)

        for number in range(1, 600, 5):
            while True:
                with suppress(QuotaExceeded):
                    await raft.call(Shop.place, number, "x" * 10_000)
                    break
                await asyncio.sleep(0.01)
        assert await cache.size() < 100


@pytest.mark.parametrize("prefix", ["", "app"])
async def test_a_cache_gives_way_to_one_large_command(raft_cluster, prefix):
    cluster = await raft_cluster(Letters, nodes=1, state_quota="100MB" if prefix else "2MB", enforce_state_quota=True)
    raft = cluster.leader.raft
    async with kit.on(raft).within(TIMEOUT) as shared:
        await shared.set_prefix_quota("app", "2MB" if prefix else "100MB")
        cache = shared.dict("app:cache")
        await cache.set_max_size("10MB")
        for key in range(15):
            await cache.set(str(key), b"x" * 100_000)
        assert await cache.size() == 15

        await raft.within(TIMEOUT).call(Letters.send, "x" * 900_000)
        assert await cache.size() < 15


async def test_a_conversion_keeps_the_jobs_timers_and_locks_of_the_old_class(raft_cluster):
    releases = [WithParts]
    cluster = await raft_cluster(lambda: releases[-1](), nodes=1)
    async with kit.on(cluster.leader.raft, queues="jobs") as shared:
        await shared.queue("app:letters").put("old", delay=0.1)
        await shared.timers.cron("nightly", "0 3 * * *", queue="reports")
        await shared.dict("settings").set("theme", "dark")

    releases.append(Converted)
    await cluster.restart_all()
    async with kit.on(cluster.leader.raft).within(TIMEOUT) as shared, shared.lock("report"):
        await cluster.leader.raft.set_version(2, timeout=TIMEOUT)
        async with kit.connect(cluster.addrs[1]) as other:
            with pytest.raises(kit.NotAcquired):
                async with other.lock("report", timeout=0):
                    pass
        await cluster.call(Converted.send, "new")

    await cluster.leader.kill()
    await cluster.nodes[0].start()
    async with kit.connect(cluster.addrs[1]).within(TIMEOUT) as shared:
        assert {(await shared.queue("app:letters").take()).value for _ in range(2)} == {"old", "new"}
        assert (await shared.timers.get("nightly")).queue == "reports"
        assert await shared.dict("settings").get("theme") == "dark"


@pytest.mark.parametrize("seed", range(1))
async def test_each_committed_command_has_one_job_through_killed_leaders_and_snapshots(raft_cluster, seed):
    rng = random.Random(seed)
    cluster = await raft_cluster(Shop)
    numbers, acknowledged, handled = iter(range(1, 1 << 30)), [], Counter()

    async def place(client):
        while not stopping.is_set():
            with suppress(RaftError):
                await client.within(rng.choice((0.002, 1, 5))).call(Shop.place, number := next(numbers))
                acknowledged.append(number)

    async def wait_for_progress():
        goal = len(handled) + 20
        await until(lambda: len(handled) >= goal)

    stopping, addrs = asyncio.Event(), cluster.addrs.values()
    async with RaftServiceClient.connect(*addrs) as client, kit.connect(*addrs) as shared, asyncio.TaskGroup() as tasks:
        producers = [tasks.create_task(place(client)) for _ in range(2)]
        worker = tasks.create_task(shared.queue("mails", Mail).work(lambda mail: handled.update([mail.order]), lease=1))
        for _ in range(2):
            await wait_for_progress()
            await rng.choice(cluster.nodes).raft.snapshot()
            leader = await cluster.wait_for_leader()
            await leader.kill()
            await wait_for_progress()
            await leader.start()

        stopping.set()
        await asyncio.gather(*producers)
        await cluster.restart_all()
        await client.within(TIMEOUT).call(Shop.place, 1 << 31)  # no earlier command can commit after it
        committed = await client.within(TIMEOUT).call(Shop.numbers)
        await until(lambda: handled.keys() >= set(committed))
        worker.cancel()
        assert await shared.within(TIMEOUT).queue("count").put(None) == len(committed) + 1  # jobs are numbered in turn

    assert handled.keys() == set(committed) >= set(acknowledged)
    assert all(number % 5 for number in committed)
