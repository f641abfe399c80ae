"""Counts the network round trips of common calls, on three nodes whose links are all delayed.

A call's round trips are its fastest time with the delay, minus its fastest time without it, divided by the delay.
"""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from cluster import DATA

from raftify_ffi import Config, Raft, RaftConfig, RaftServiceClient, command, dbapi, kit, query
from raftify_ffi.testing import free_ports
from support.infrastructure.delayed_links import DelayedLinks

TIMEOUT_S = 60.0
WRITERS = 16
STATEMENTS = 10
UPDATE = "UPDATE stock SET number = number + 1"
SELECT = "SELECT number FROM stock"

Call = Callable[[], Awaitable[object]]
#: The calls of one place by name. They run in this order, so one can prepare the next.
Calls = dict[str, Call]


class Site(kit.SharedState):
    visits: int

    def __init__(self) -> None:
        super().__init__()
        self.visits = 0

    @command
    def visit(self) -> None:
        self.visits += 1

    @query
    def count(self) -> int:
        return self.visits


@contextlib.asynccontextmanager
async def cluster(name: str, store: Callable[[int], Any], links: DelayedLinks) -> AsyncIterator[list[Any]]:
    """Yields a client, a follower and the leader."""
    ports = free_ports(6)
    peers = {number: f"127.0.0.1:{port}" for number, port in enumerate(ports[:3], start=1)}
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(links.forwarding(dict(zip(ports[:3], ports[3:]))))
        nodes = []
        for (number, addr), port in zip(peers.items(), ports[3:]):
            config = Config(
                RaftConfig(election_tick=30), DATA / name, listen_addr=f"127.0.0.1:{port}", request_timeout=TIMEOUT_S
            )
            nodes.append(await stack.enter_async_context(Raft.build(number, addr, store(number), config, peers)))
        for node in nodes:
            await node.wait_for(ready=True, timeout=TIMEOUT_S)
        nodes.sort(key=lambda node: node.status.leader_id == node.node_id)
        client = RaftServiceClient.connect(f"raftify://{nodes[-1].addr}?timeout={TIMEOUT_S}")
        yield [await stack.enter_async_context(client), *nodes[1:]]


def kit_calls(place: Any, shared: kit.Shared) -> Calls:
    values, jobs, lock = shared.dict("values"), shared.queue("jobs"), shared.lock("lock", ttl=TIMEOUT_S)
    taken = []

    async def take() -> None:
        taken.append(await jobs.take())

    return {
        "A command of a class": partial(place.call, Site.visit),
        "A query of a class": partial(place.call, Site.count),
        "`dict.set`": partial(values.set, "key", 1),
        "`dict.get`": partial(values.get, "key"),
        "`counter.add`": shared.counter("counter").add,
        "`limiter.allows`": shared.limiter("limiter", 1000, burst=1000).allows,
        "`channel.publish`": partial(shared.channel("channel").publish, 1),
        "`lock.acquire`, if it is free": lock.acquire,
        "`lock.release`": lock.release,
        "`queue.put`": partial(jobs.put, 1),
        "`queue.take`, if a job is ready": take,
        "`job.done`": lambda: taken.pop().done(),
    }


def sql_calls(place: Any) -> Calls:
    db = kit.SqliteStore.on(place)

    async def transact() -> None:
        async with db.begin() as tx:
            for _ in range(STATEMENTS):
                await tx.execute(UPDATE)

    return {
        "`db.execute`": partial(db.execute, UPDATE),
        "`db.query`": partial(db.query, SELECT),
        f"`db.begin`, {STATEMENTS} statements and the commit": transact,
    }


def dbapi_calls(connection: Any) -> Calls:
    def run(isolation_level: str | None, *statements: str) -> None:
        connection.isolation_level = isolation_level
        for sql in statements:
            connection.execute(sql)

    scripts: dict[str, list[Any]] = {
        "a query": [None, SELECT],
        "an autocommit write": [None, UPDATE],
        "1 write and its commit": ["", UPDATE, "COMMIT"],
        f"{STATEMENTS} writes and their commit": ["", *[UPDATE] * STATEMENTS, "COMMIT"],
        "`BEGIN`, a query, a write and the commit": [None, "BEGIN", SELECT, UPDATE, "COMMIT"],
    }
    return {f"DB-API: {name}": partial(asyncio.to_thread, run, *script) for name, script in scripts.items()}


async def fastest(calls: Calls, runs: int) -> dict[str, float]:
    times = dict.fromkeys(calls, float("inf"))
    for _, (name, call) in itertools.product(range(runs), calls.items()):
        began = time.monotonic()
        await call()
        times[name] = min(times[name], time.monotonic() - began)
    return times


async def print_rows(places: list[Calls], links: DelayedLinks, delay: float, runs: int) -> None:
    columns = []
    for calls in places:
        links.seconds = 0.0
        local = await fastest(calls, runs + 1)
        links.seconds = delay
        columns.append(
            {name: (seconds - local[name]) / delay for name, seconds in (await fastest(calls, runs)).items()}
        )
    for name in places[0]:
        print(f"| {name} |", *(f"{column[name]:.1f} |" if name in column else "|" for column in columns), flush=True)


def orm_rate(addr: str, seconds: float) -> float:
    """Returns the transactions a second of SQLAlchemy sessions that each add one object."""
    from sqlalchemy import Column, Integer, Table, create_engine  # only this workload needs SQLAlchemy
    from sqlalchemy.orm import Session, registry

    class Order:
        pass

    mapper = registry()
    mapper.map_imperatively(Order, Table("orders", mapper.metadata, Column("id", Integer, primary_key=True)))
    engine = create_engine(f"sqlite+raftify://{addr}?timeout={TIMEOUT_S}", pool_size=WRITERS)
    mapper.metadata.create_all(engine)
    began = time.monotonic()

    def write(_: int) -> int:
        count = 0
        while time.monotonic() < began + seconds:
            with Session(engine) as session, session.begin():
                session.add(Order())
            count += 1
        return count

    with ThreadPoolExecutor(WRITERS) as pool:
        rate = sum(pool.map(write, range(WRITERS))) / (time.monotonic() - began)
    engine.dispose()
    return rate


async def measure(delay: float, runs: int, seconds: float) -> None:
    links = DelayedLinks()
    print(f"\nround trips of {delay * 1000:g} ms\n\n| Call | Client | Follower | Leader |\n|---|---|---|---|")
    async with cluster("kit", lambda _: Site(), links) as places, contextlib.AsyncExitStack() as stack:
        calls = [kit_calls(place, await stack.enter_async_context(kit.on(place))) for place in places]
        await print_rows(calls, links, delay, runs)
    async with cluster("sql", lambda number: kit.SqliteStore(DATA / f"{number}.db"), links) as places:
        await kit.SqliteStore.on(places[0]).executescript("CREATE TABLE stock (number); INSERT INTO stock VALUES (0)")
        calls, addr = list(map(sql_calls, places)), places[-1].addr
        connection = await asyncio.to_thread(dbapi.connect, f"raftify://{addr}", TIMEOUT_S, check_same_thread=False)
        try:
            calls[0] |= dbapi_calls(connection)
            await print_rows(calls, links, delay, runs)
        finally:
            await asyncio.to_thread(connection.close)
        rate = await asyncio.to_thread(orm_rate, addr, seconds)
    print(f"\n{WRITERS} writers commit {rate:.1f} one-statement ORM transactions a second", flush=True)
