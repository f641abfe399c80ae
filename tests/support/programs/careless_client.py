"""Makes every call of the kit at its largest legal size, first one at a time and then concurrently.

Usage: careless_client.py SEED URL LARGEST_COMMAND. It prints a JSON line for each kind of error, and a last one with
the calls that it has made. The seeds 2N and 2N + 1 each make half of the calls one at a time.
"""

from __future__ import annotations

import asyncio
import json
import random
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from datetime import datetime, timedelta, timezone
from typing import Any

from raftify_ffi import RaftError, Refused, kit

#: The name of a handle also has the URL's prefix.
NAME = "n" * 1000
KEY = "k" * 16_384
MEMBER_BYTES = 64 << 10
MESSAGE_BYTES = (1 << 20) - 16
#: The largest value that these nodes accept, and the largest that nodes with enough memory do.
VALUE_BYTES = int(sys.argv[3]) - (64 << 10)
DEFAULT_VALUE_BYTES = (16 << 20) - (64 << 10)
MANY = 100_000
WATCHERS = 200
TIMEOUT_S = 60


class Careless:
    def __init__(self, shared: kit.Shared, seed: int) -> None:
        self.shared, self.random = shared, random.Random(seed)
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
        if isinstance(error, Refused) and error.code == "no_queue":
            return  # the call that would have created the queue was rejected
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
            except (kit.BeginAgain, kit.MessagesMissed):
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

    def value(self, size: int = VALUE_BYTES) -> bytes:
        return self.random.randbytes(16) + bytes(size - 16)

    async def large_values(self) -> None:
        call, files = self.call, self.shared.dict(NAME)
        async with self.background(WATCHERS, files.watch, "watched"), self.background(5, files.changes):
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
        values = dict.fromkeys(map(str, range(MANY)), 0)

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
        await call(keys.hit_moving_window, KEY[:-100], MANY, limit=MANY, window=60)
        await call(keys.hit_sliding_window, KEY, MANY, limit=MANY, previous="p" * len(KEY), weight=0.5, ttl=60)
        await call(keys.clear)
        await call(self.shared.dict(NAME + "2").clear)

    async def cache(self) -> None:
        cache = self.shared.dict("cache")
        await self.call(cache.set_max_size, 1 << 40)
        for key in range(6):
            await self.call(cache.set, str(key), self.value())
        await self.call(cache.cache_info)
        await self.call(cache.clear)

    async def sets_and_counters(self) -> None:
        call, members, counter = self.call, self.shared.set(NAME), self.shared.counter(NAME)
        async with self.background(WATCHERS, counter.watch), self.background(3, members.watch):
            for batch in (range(MANY), [self.value(MEMBER_BYTES) for _ in range(250)]):
                await call(members.add, *batch)
                await self.many(4, members.contents)
                await call(members.has, batch[0])
                await call(members.size)
                await call(members.discard, *batch)
            await self.many(2000, counter.add, 1 << 40)
            await call(counter.value)
            await call(counter.set, 0)

    async def channels(self) -> None:
        channel = self.shared.channel(NAME)
        async with self.background(WATCHERS, channel.subscribe):
            await self.call(self.shared.list_channels, limit=MANY)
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
        await self.many(3000, queue.put, self.value(1000))
        jobs = await call(queue.take_many, 1000, lease=600, timeout=0) or []
        await call(queue.renew_many, jobs)
        await call(queue.done_many, jobs)
        for finish in ("renew", "release", "done", "fail", "dead_letter"):
            if job := await call(queue.take, timeout=0):
                await call(getattr(job, finish))
                await call(queue.done, job.receipt)
                await call(queue.revive, job.number)
                await call(queue.remove, job.number)
        async with self.background(WATCHERS, queue.work, forever):
            await call(self.shared.list_queues, limit=1000)
            await call(queue.counts)
        await call(self.shared.queues(["jobs", *(f"{number}{NAME}" for number in range(999))]).take, timeout=0)
        await call(queue.expire, 3600)
        await call(queue.purge)
        await call(queue.delete)

    async def timers(self) -> None:
        call, timers = self.call, self.shared.timers
        # A timer needs room for its value twice. Its firings can then exceed the quota by one more job.
        await call(timers.every, NAME, 0.1, queue="fired", value=self.value(VALUE_BYTES // 3))
        await call(timers.cron, "cron", "* * * * *", queue="fired", value=self.value())
        await call(timers.at, "at", datetime.now(timezone.utc) + timedelta(1), queue="fired", value=self.value())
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
            self.background(WATCHERS, lock.acquire, timeout=None),
            self.background(WATCHERS, shared.barrier(NAME, WATCHERS + 1).wait),
            self.background(WATCHERS, election.watch),
            self.background(WATCHERS, group.watch),
            self.background(1, election.run, forever),
            self.background(1, partition.run, forever),
        ):
            await self.many(WATCHERS, shared.semaphore(NAME, WATCHERS).acquire)
            for method in (lock.holders, election.leader, group.members, shared.locks):
                await call(method)
            await call(shared.list_locks, limit=MANY)
        if held is not None:
            await call(lock.release)
        await call(shared.break_lock, f"semaphore/{NAME}")

    async def limiters(self) -> None:
        limiter = self.shared.limiter(NAME, 1_000_000, burst=1_000_000_000)
        await self.many(1000, limiter.allows, 1_000_000)
        await self.call(limiter.wait, 1000)
        await self.call(self.shared.list_limiters, limit=MANY)
        await self.call(limiter.reset)


async def forever(*_: object) -> None:
    await asyncio.Event().wait()


async def main(seed: int, url: str) -> None:
    async with kit.connect(url).within(TIMEOUT_S) as shared:
        client = Careless(shared, seed)
        parts: list[Callable[[], Awaitable[None]]] = [
            client.large_values,
            client.many_keys,
            client.cache,
            client.sets_and_counters,
            client.channels,
            client.large_jobs,
            client.many_jobs,
            client.timers,
            client.leases,
            client.limiters,
        ]
        random.Random(seed // 2).shuffle(parts)
        for part in parts[seed % 2 :: 2]:
            print(json.dumps({"part": part.__name__}), flush=True)
            await part()
        print(json.dumps({"part": "all"}), flush=True)
        await asyncio.gather(*(part() for part in parts))
        print(json.dumps({"called": sorted(client.called)}), flush=True)


asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
