"""Makes the calls of the kit at their largest legal size.

Usage: careless_client.py SEED URL LARGEST_COMMAND MANY ACTION... It prints a JSON line for each kind of error, and a
last one with the calls that it has made. `MANY` is the number of keys in one call, and the other counts follow from it.
With an odd seed, it runs the actions concurrently.
"""

import asyncio
import json
import random
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from raftify_ffi import RaftError, Refused, kit

#: Together, these make every call. They stay within the quota of the URL's prefix, and delete what they have stored.
ACTIONS = (
    *("large_values", "many_keys", "stored_values", "cache", "sets_and_counters", "channels"),
    *("large_jobs", "stored_jobs", "many_jobs", "timers", "leases", "limiters"),
)
#: Each of these uses many names and deletes them again, so that only the kit's own records of them remain.
BOOKKEEPING = ("used_channels", "used_locks", "used_queues", "used_dicts", "used_limiters", "used_caches")
#: Each returns a value of about that many encoded bytes. Most take many times more memory once they are decoded.
SHAPES: tuple[Callable[[int], Any], ...] = (
    lambda size: [{"n": 1}] * (size // 4),
    lambda size: [[]] * size,
    lambda size: [1.5] * (size // 9),
    lambda size: ["ab"] * (size // 3),
    lambda size: dict.fromkeys(map("{:06x}".format, range(size // 8))),
    lambda size: [[[[[[[[[0]]]]]]]]] * (size // 9),
    lambda size: "x" * size + "😀",
    bytes,
)
#: These refusals answer a mistaken call, or follow from an earlier rejection.
ANSWERS = ("no_queue", "not_an_integer", "changed")
#: The name of a handle also has the URL's prefix.
NAME = "n" * 1000
KEY = "k" * 16_384
MEMBER_BYTES = 64 << 10
MESSAGE_BYTES = (1 << 20) - 16
#: The largest value that nodes with enough memory accept.
DEFAULT_VALUE_BYTES = (16 << 20) - (64 << 10)
TIMEOUT_S = 60


class Careless:
    def __init__(self, shared: kit.Shared, seed: int, largest_command: int, count: int) -> None:
        self.shared, self.random = shared, random.Random(seed)
        self.value_bytes, self.count, self.watchers = largest_command - (64 << 10), count, max(2, count // 500)
        self.called: set[str] = set()
        self._errors: set[str] = set()

    async def call(self, method: Any, *args: Any, **kwargs: Any) -> Any:
        """Returns the result, or the first item of an iterator, or None after an error."""
        self.called.add(method.__qualname__)
        try:
            result = method(*args, **kwargs)
            return await (anext(result) if isinstance(result, AsyncIterator) else result)
        except kit.QueueEmpty:
            return None
        except RaftError as error:
            self._report(method.__qualname__, error)
            return None

    def _report(self, call: str, error: RaftError) -> None:
        if isinstance(error, Refused) and error.code in ANSWERS:
            return
        if (kind := re.sub(r"\d+", "", f"{call} {error}")) not in self._errors:
            self._errors.add(kind)
            print(json.dumps({"call": call, "error": type(error).__name__, "message": str(error)}), flush=True)

    async def many(self, count: int, method: Any, *args: Any, **kwargs: Any) -> None:
        async def one() -> None:
            await self.call(method, *args, **kwargs)

        await asyncio.gather(*(one() for _ in range(count)))

    @asynccontextmanager
    async def background(self, count: int, method: Any, *args: Any, **kwargs: Any) -> AsyncIterator[None]:
        """Keeps that many watches or other endless calls running, and then cancels them."""
        self.called.add(method.__qualname__)

        async def one() -> None:
            try:
                result = method(*args, **kwargs)
                result = result if isinstance(result, AsyncIterator) else await result
                if isinstance(result, AsyncIterator):
                    async for _ in result:
                        pass
            except kit.BeginAgain, kit.MessagesMissed:
                pass  # the feed or the subscriber has fallen behind, which is no rejection
            except RaftError as error:
                self._report(method.__qualname__, error)

        tasks = [asyncio.create_task(one()) for _ in range(count)]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            for task in tasks:
                with suppress(asyncio.CancelledError):
                    await task

    def value(self, size: int | None = None) -> bytes:
        return self.random.randbytes(16) + bytes((size or self.value_bytes) - 16)

    async def large_values(self) -> None:
        call, files = self.call, self.shared.dict(NAME)
        async with self.background(self.watchers, files.watch, "watched"), self.background(5, files.changes):
            await call(files.set, "watched", self.value(1 << 20))
            await self.many(4, files.set, KEY, self.value(DEFAULT_VALUE_BYTES))
            await self.many(4, files.set, KEY, self.value(), ttl=3600)
            await call(files.replace, KEY, self.value())
            await self.many(8, files.get, KEY)
            await call(files.get_many, [KEY] * 5)
            await self.many(4, files.contents)
            for method in (files.entry, files.ttl):
                await call(method, KEY)
            await call(files.touch, KEY, 60)
            await call(files.scan, limit=10_000)
            await call(files.delete, KEY)
        await call(files.clear)

    async def many_keys(self) -> None:
        call, keys = self.call, self.shared.dict("keys")
        values = dict.fromkeys(map(str, range(self.count)), 0)

        async def rewrite(transaction: kit.Transaction[Any]) -> None:
            await transaction.get("0")
            for key in values:
                transaction.set(key, 1)

        await call(keys.update, values, ttl=3600)
        await call(keys.transaction, rewrite)
        await call(self.shared.dict(NAME + "2").update, values, ttl=3600)
        await self.many(4, keys.contents)
        await call(keys.get_many, values)
        await call(keys.size)
        await call(keys.increment, KEY)
        await call(keys.hit_moving_window, KEY[:-100], self.count, limit=self.count, window=60)
        await call(
            keys.hit_sliding_window, KEY, self.count, limit=self.count, previous="p" * len(KEY), weight=0.5, ttl=60
        )
        await call(keys.clear)
        await call(self.shared.dict(NAME + "2").clear)

    async def store(self, shape: Callable[[int], Any], size: int, write: Callable[[Any], Awaitable[Any]]) -> Any:
        """Halves the value until it is accepted. `write` returns None if it is not."""
        while (result := await write(shape(size))) is None and size > 1000:
            size //= 2
        return result

    async def stored_values(self) -> None:
        """Aims small commands and queries at large values."""
        call, stats = self.call, self.shared.dict("stats")
        read = self.random.choice(SHAPES)  # decoding every shape would keep this process busy for too long
        for shape in SHAPES:
            await self.store(shape, self.value_bytes, lambda value: call(stats.set, "large", value))
            await self.many(3, stats.increment, "large")
            await call(stats.hit_moving_window, "large", limit=self.count * 100, window=60)
            for key, previous in (("large", "small"), ("small", "large")):
                await call(stats.hit_sliding_window, key, limit=10, previous=previous, weight=0.5, ttl=60)
            await call(stats.touch, "large", 60)
            await call(stats.ttl, "large")
            await call(stats.set, "large", 0, if_version=0)
            if shape is read:
                await call(self.random.choice((stats.scan, stats.contents)))
            await call(stats.replace, "large", 0)
        await call(stats.clear)

    async def stored_jobs(self) -> None:
        """Moves a large job through its states, and lets a timer and a channel copy large values."""
        call, queue, timers = self.call, self.shared.queue("stored"), self.shared.timers
        for shape in self.random.sample(SHAPES, 2):
            number = await self.store(shape, self.value_bytes, lambda value: call(queue.put, value))
            for finish in ("release", "dead_letter"):
                if job := await call(queue.take, timeout=0):
                    await call(job.renew)
                    await call(getattr(job, finish))
            await call(queue.dead_letters)
            await call(queue.revive, number or 1)
            await call(self.shared.list_queues)
            await call(queue.purge)
            await call(timers.every, "stored", 0.05, queue="stored", value=shape(self.value_bytes // 3))
            await call(queue.take, timeout=1)
            await call(timers.page)
            await call(timers.cancel, "stored")
            await call(queue.delete)
            await call(self.shared.channel("stored").publish, shape(MESSAGE_BYTES - 100))
            await call(self.shared.channel("stored").delete)

    async def cache(self) -> None:
        cache = self.shared.dict("cache")
        await self.call(cache.set_max_size, 1 << 40)
        for key in range(6):
            await self.call(cache.set, str(key), self.value())
        await self.call(cache.cache_info)
        await self.call(cache.clear)

    async def sets_and_counters(self) -> None:
        call, members, counter = self.call, self.shared.set(NAME), self.shared.counter(NAME)
        async with self.background(self.watchers, counter.watch), self.background(3, members.watch):
            for batch in (range(self.count), [self.value(MEMBER_BYTES) for _ in range(self.count // 400)]):
                await call(members.add, *batch)
                await self.many(4, members.contents)
                await call(members.has, batch[0])
                await call(members.size)
                await call(members.discard, *batch)
            await self.many(self.count // 50, counter.add, 1 << 40)
            await call(counter.value)
            await call(counter.set, 0)

    async def channels(self) -> None:
        channel = self.shared.channel(NAME)
        async with self.background(self.watchers, channel.subscribe):
            await self.call(self.shared.list_channels, limit=self.count)
            await self.call(channel.publish, self.value(MESSAGE_BYTES))
            await self.call(self.shared.list_prefixes)
        await self.many(40, channel.publish, self.value(MESSAGE_BYTES))
        await self.call(channel.delete)

    async def large_jobs(self) -> None:
        call, queue = self.call, self.shared.queue(NAME)
        await call(queue.put, "small", attempts=1)  # a node that is short of memory rejects all the others
        for _ in range(3):
            await call(queue.put, self.value(), attempts=1, idempotency_key=self.random.randbytes(100).hex())
        for info in await call(queue.jobs, limit=None) or []:
            await self.many(4, queue.job, info.number)
        for job in await call(queue.take_many, 1000, timeout=0) or []:
            await call(job.dead_letter, "r" * 100_000)
        await self.many(4, queue.dead_letters)
        await call(queue.delete)

    async def many_jobs(self) -> None:
        call, queue = self.call, self.shared.queue("jobs")
        await self.many(self.count // 30, queue.put, self.value(1000))
        jobs = await call(queue.take_many, self.count // 100, lease=600, timeout=0) or []
        await call(queue.renew_many, jobs)
        await call(queue.done_many, jobs)
        for finish in ("renew", "release", "done", "fail", "dead_letter"):
            if job := await call(queue.take, timeout=0):
                await call(getattr(job, finish))
                await call(queue.done, job.receipt)
                await call(queue.revive, job.number)
                await call(queue.remove, job.number)
        async with self.background(self.watchers, queue.work, forever):
            await call(self.shared.list_queues, limit=1000)
            await call(queue.counts)
        await call(self.shared.queues(["jobs", *(f"{number}{NAME}" for number in range(999))]).take, timeout=0)
        await call(queue.expire, 3600)
        await call(queue.purge)
        await call(queue.delete)

    async def timers(self) -> None:
        call, timers = self.call, self.shared.timers
        # A timer needs room for its value twice. Its firings can then exceed the quota by one more job.
        await call(timers.every, NAME, 0.1, queue="fired", value=self.value(self.value_bytes // 3))
        await call(timers.cron, "cron", "* * * * *", queue="fired", value=self.value())
        await call(timers.at, "at", datetime.now(UTC) + timedelta(1), queue="fired", value=self.value())
        for _ in range(20):  # each job that is taken makes way for another
            await asyncio.sleep(0.1)
            if job := await call(self.shared.queue("fired").take, timeout=0):
                await call(job.dead_letter)
        await call(timers.get, NAME)
        await self.many(4, timers.page)
        await call(timers.all)
        for name in (NAME, "cron", "at"):
            await call(timers.cancel, name)
        await call(self.shared.queue("fired").delete)

    async def leases(self) -> None:
        call, shared = self.call, self.shared
        lock, election = shared.lock(NAME), shared.election(NAME, value="v" * 1000)
        group, partition = shared.group(NAME), shared.partition("shards", map(str, range(300)))
        held = await call(lock.acquire)
        async with (
            self.background(self.watchers, lock.acquire, timeout=None),
            self.background(self.watchers, shared.barrier(NAME, self.watchers + 1).wait),
            self.background(self.watchers, election.watch),
            self.background(self.watchers, group.watch),
            self.background(1, election.run, forever),
            self.background(1, partition.run, forever),
        ):
            await self.many(self.watchers, shared.semaphore(NAME, self.watchers).acquire)
            for method in (lock.holders, election.leader, group.members, shared.locks):
                await call(method)
            await call(shared.list_locks, limit=self.count)
        if held is not None:
            await call(lock.release)
        await call(shared.break_lock, f"semaphore/{NAME}")

    async def limiters(self) -> None:
        limiter = self.shared.limiter(NAME, 1_000_000, burst=1_000_000_000)
        await self.many(self.count // 100, limiter.allows, 1_000_000)
        await self.call(limiter.wait, 1000)
        await self.call(self.shared.list_limiters, limit=self.count)
        await self.call(limiter.reset)

    async def for_many_names(self, count: int, use: Callable[[str], Awaitable[object]]) -> None:
        for first in range(0, count, 500):
            await asyncio.gather(*(use(f"{number:06}{NAME}") for number in range(first, first + 500)))

    async def used_channels(self) -> None:
        await self.for_many_names(self.count // 3, lambda name: self.call(self.shared.channel(name).publish, 0))
        while page := await self.shared.list_channels():
            await asyncio.gather(*(self.shared.channel(info.name).delete() for info in page))

    async def used_locks(self) -> None:
        async def use(name: str) -> None:
            if await self.call((lock := self.shared.lock(name, ttl="24h")).acquire) is not None:
                await lock.release()

        await self.for_many_names(self.count // 8, use)

    async def used_queues(self) -> None:
        async def use(name: str) -> None:
            queue = self.shared.queue(name)
            await self.call(queue.put, 0, delay="12h", ttl="24h", idempotency_key=name[:200])
            await self.call(queue.expire, "24h")
            await queue.delete()

        await self.for_many_names(self.count // 12, use)

    async def used_dicts(self) -> None:
        async def use(name: str) -> None:
            await self.call(self.shared.dict(name).set, name, 0, ttl="24h")
            await self.shared.dict(name).delete(name)

        await self.for_many_names(self.count // 8, use)

    async def used_limiters(self) -> None:
        await self.for_many_names(self.count // 8, lambda name: self.call(self.shared.limiter(name, 1e-6).allows))
        await self.for_many_names(self.count // 8, lambda name: self.shared.limiter(name, 1e-6).reset())

    async def used_caches(self) -> None:
        await self.for_many_names(self.count // 10, lambda name: self.call(self.shared.dict(name).set_max_size, 1000))
        await self.for_many_names(self.count // 10, lambda name: self.shared.dict(name).set_max_size(None))


async def forever(*_: object) -> None:
    await asyncio.Event().wait()


async def main(seed: str, url: str, largest_command: str, count: str, *actions: str) -> None:
    async with kit.connect(url).within(TIMEOUT_S) as shared:
        client = Careless(shared, int(seed), int(largest_command), int(count))
        for group in [actions] if int(seed) % 2 else zip(actions):
            print(json.dumps({"action": group}), flush=True)
            await asyncio.gather(*(getattr(client, action)() for action in group))
        print(json.dumps({"called": sorted(client.called)}), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
