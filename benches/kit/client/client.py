"""A program that uses one of the services, as that service's documentation says. It speaks the bench
protocol, with a word for each workload."""

import argparse
import asyncio
import itertools
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from load import BlockingRun, Map, Run, serve

#: The clients of the other services.
CLIENTS = Path(__file__).resolve().parents[2] / "out" / "peers" / "clients"
#: The seconds after which a lock passes on if its program dies.
TTL = 10
#: The number of names of locks and keys.
NAMES = 1000
#: The seconds that a server may take to start.
PATIENCE = 60


class Service(ABC):
    """What is measured, each as a whole. Values are bytes."""

    def __init__(self) -> None:
        self.rows = itertools.count()

    @abstractmethod
    async def lock(self, name: str, value: bytes) -> None:
        """Takes a lock that is free, and releases it."""

    @abstractmethod
    async def queue(self, name: str, value: bytes) -> None:
        """Puts a job into a queue, takes one, and says that it is done."""

    @abstractmethod
    async def set(self, name: str, value: bytes) -> None: ...

    @abstractmethod
    async def get(self, name: str, value: bytes) -> None: ...

    @abstractmethod
    async def insert(self, name: str, value: bytes) -> None:
        """Inserts a row with a new id."""

    async def propose(self, name: str, value: bytes) -> None:
        """Sets a value with the plainest command that there is."""
        await self.set(name, value)


class Raftify(Service):
    """`raftify_ffi.kit`, `SqliteStore` for rows, and a store of bytes."""

    def __init__(self, client: Any, shared: Any, database: Any) -> None:
        super().__init__()
        self.client, self.shared, self.database = client, shared, database
        self.jobs, self.dict = shared.queue("jobs"), shared.dict("values")

    @classmethod
    @asynccontextmanager
    async def connected(cls, addrs: list[str]) -> AsyncIterator[Service]:
        from raftify_ffi import RaftServiceClient, kit

        async with RaftServiceClient.connect(*addrs) as client, kit.on(client) as shared:
            yield cls(client, shared, kit.SqliteStore.on(client))

    async def lock(self, name: str, value: bytes) -> None:
        async with self.shared.lock(name, ttl=TTL):
            pass

    async def queue(self, name: str, value: bytes) -> None:
        await self.jobs.put(value)
        job = await self.jobs.take()
        await job.done()

    async def set(self, name: str, value: bytes) -> None:
        await self.dict.set(name, value)

    async def get(self, name: str, value: bytes) -> None:
        await self.dict.get(name)

    async def insert(self, name: str, value: bytes) -> None:
        await self.database.execute("INSERT INTO rows (name, value) VALUES (?, ?)", [name, value])

    async def propose(self, name: str, value: bytes) -> None:
        await self.client.propose(name.encode().ljust(8) + value)


class Etcd(Service):
    """etcd with aetcd. It has no queues, and the usual way to make one lets all workers compete for the
    first key. So each task has a queue of its own here."""

    def __init__(self, client: Any) -> None:
        super().__init__()
        self.client = client

    @classmethod
    @asynccontextmanager
    async def connected(cls, addrs: list[str]) -> AsyncIterator[Service]:
        import aetcd

        # Its client knows one address. That of the leader saves a step.
        addr = addrs[0]
        while True:
            async with aetcd.Client(*addr.split(":")) as client:
                (leads,) = (await client.status()).leader.client_urls
                if leads.endswith(addr):
                    yield cls(client)
                    return
                addr = leads.removeprefix("http://")

    async def lock(self, name: str, value: bytes) -> None:
        async with self.client.lock(f"lock/{name}".encode(), ttl=TTL):
            pass

    async def queue(self, name: str, value: bytes) -> None:
        client, queue = self.client, f"jobs/{name}/".encode()
        await client.put(queue + str(next(self.rows)).encode(), value)
        (job, *_) = await client.get_prefix(queue, sort_order="ascend", sort_target="create")
        changes = client.transactions
        await client.transaction(
            compare=[changes.mod(job.key) == job.mod_revision], success=[changes.delete(job.key)], failure=[]
        )

    async def set(self, name: str, value: bytes) -> None:
        await self.client.put(name.encode(), value)

    async def get(self, name: str, value: bytes) -> None:
        await self.client.get(name.encode())

    async def insert(self, name: str, value: bytes) -> None:
        await self.client.put(f"rows/{next(self.rows)}/{name}".encode(), value)


class Redis(Service):
    """Redis with redis-py."""

    def __init__(self, client: Any) -> None:
        super().__init__()
        self.client = client

    @classmethod
    @asynccontextmanager
    async def connected(cls, addrs: list[str]) -> AsyncIterator[Service]:
        import redis.asyncio

        async with redis.asyncio.Redis.from_url(f"redis://{addrs[0]}", max_connections=1000) as client:
            yield cls(client)

    async def lock(self, name: str, value: bytes) -> None:
        async with self.client.lock(f"lock:{name}", timeout=TTL):
            pass

    async def queue(self, name: str, value: bytes) -> None:
        await self.client.rpush("jobs", value)
        job = await self.client.blmove("jobs", "taken", 0, "LEFT", "RIGHT")
        await self.client.lrem("taken", 1, job)

    async def set(self, name: str, value: bytes) -> None:
        await self.client.set(name, value)

    async def get(self, name: str, value: bytes) -> None:
        await self.client.get(name)

    async def insert(self, name: str, value: bytes) -> None:
        await self.client.hset(f"row:{next(self.rows)}", mapping={"name": name, "value": value})


SERVICES: dict[str, Any] = {"raftify": Raftify, "sql": Raftify, "store": Raftify, "etcd": Etcd, "redis": Redis}


def blocking_works(service: str, addrs: list[str]) -> dict[str, Callable[[str, bytes], object]]:
    """Returns the workloads of a service's synchronous client, which connects on first use. aetcd has none."""
    if service == "raftify":
        from raftify_ffi import kit

        shared = kit.connect_blocking(*addrs)
        jobs, values = shared.queue("jobs"), shared.dict("values")

        def lock(name: str, value: bytes) -> None:
            with shared.lock(name, ttl=TTL):
                pass

        def queue(name: str, value: bytes) -> None:
            jobs.put(value)
            with jobs.take():
                pass

        return {"set": values.set, "get": lambda name, _: values.get(name), "lock": lock, "queue": queue}
    if service == "redis":
        import redis

        client = redis.Redis.from_url(f"redis://{addrs[0]}")
        return {"set": client.set, "get": lambda name, _: client.get(name)}
    return {}


def named[T](work: Callable[[str, bytes], T]) -> Callable[[bytes], T]:
    """Returns a workload for commands of the bench: eight bytes that say which key, and the value."""
    return lambda command: work(str(int.from_bytes(command[:8], "big") % NAMES), command[8:])


async def prepared(name: str, service: Service) -> None:
    """Waits for the servers, and makes what the workloads read."""
    for left in reversed(range(PATIENCE)):
        try:
            if name == "sql":
                await service.database.execute(  # type: ignore[attr-defined]
                    "CREATE TABLE rows (id INTEGER PRIMARY KEY, name TEXT, value BLOB)"
                )
                return
            if name == "store":
                await service.propose("0", b"")
                return
            await service.set("0", b"")
            break
        except Exception:
            if not left:
                raise
            await asyncio.sleep(1)
    for first in range(0, NAMES, 50):
        await asyncio.gather(*(service.set(str(number), bytes(120)) for number in range(first, first + 50)))


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--id", type=int, required=True, help="0: it is no node")
    parser.add_argument("--peers", required=True, help="1=host:port,2=host:port,…")
    parser.add_argument("--dir", required=True, help="not used")
    parser.add_argument("service", choices=SERVICES)
    args = parser.parse_args()
    sys.path.append(str(CLIENTS))
    addrs = [one.partition("=")[2] for one in args.peers.split(",")]
    async with SERVICES[args.service].connected(addrs) as service:
        await prepared(args.service, service)
        works: dict[str, Callable[[int], Run]] = {
            work: partial(Run, propose=named(getattr(service, work)))
            for work in ("lock", "queue", "set", "get", "insert", "propose")
        }
        for name, work in blocking_works(args.service, addrs).items():
            works[f"blocking-{name}"] = partial(BlockingRun, work=named(work))
        await serve(args.id, lambda: args.id, named(service.set), Map(), works=works)


asyncio.run(main())
