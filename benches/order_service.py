"""The order service of `against_postgres.py`, on a datastore and on PostgreSQL. Both return the same dataclasses.

As a program, this is a node of the datastore, or the client of either system. It uses only public names, so it also runs on
the previous release.
"""

import asyncio
import itertools
import json
import math
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, nullcontext
from dataclasses import dataclass
from typing import Annotated, Any, NamedTuple
from uuid import UUID

import msgspec
from cluster import busy_seconds
from orders import Line, Order, State, id_of, new_order
lazy import asyncpg

from raftify_ffi import Config, Datastore, Index, Raft, RaftServiceClient, Refused, Table, Unique, command, query

PAGE = 50
BALANCE = 1_000_000
MAX_INFLIGHT = 64


@dataclass
class Account:
    balance: int


def add_item(order: Order) -> int:
    """The rule of the edit, which both services run in Python."""
    if order.state is not State.OPEN:
        raise Refused("the order is closed")
    order.lines[0].count += 1
    return order.lines[0].count


# ---- the datastore ---------------------------------------------------------------------------------------------------


class Shop(Datastore):
    orders: Annotated[Table[int, Order], Unique("id"), Index("customer")]
    accounts: Table[int, Account]

    @command
    def open_account(self, key: int) -> None:
        self.accounts[key] = Account(BALANCE)

    @command
    def store(self, key: int, order: Order) -> None:
        if key in self.orders:
            raise Refused("the order exists")
        self.orders[key] = order

    @command
    def edit(self, key: int) -> int:
        return add_item(self.orders[key])

    @command
    def transfer(self, source: int, target: int, amount: int) -> None:
        if self.accounts[source].balance < amount:
            raise Refused("the balance is too low")
        self.accounts[source].balance -= amount
        self.accounts[target].balance += amount

    @query
    def get(self, key: int) -> Order:
        return self.orders[key]

    @query
    def find(self, order_id: UUID) -> Order | None:
        return self.orders.by("id").get(order_id)

    @query
    def page(self, customer: str) -> list[tuple[int, Order]]:
        return list(itertools.islice(self.orders.by("customer").scan(prefix=(customer,)), PAGE))

    @query
    def totals(self) -> tuple[int, int]:
        return len(self.orders), sum(account.balance for account in self.accounts.values())


class OnDatastore:
    def __init__(self, client: RaftServiceClient) -> None:
        self.session = lambda: nullcontext(client)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(Shop, name.removesuffix("_at_once"))
        return lambda client, *arguments: client.call(method, *arguments)


async def serve(node_id: int, addresses: list[str], directory: str) -> None:
    peers = dict(enumerate(addresses, 1))
    async with Raft.build(node_id, peers[node_id], Shop(), Config(log_dir=directory), peers):
        await asyncio.to_thread(sys.stdin.read)


# ---- PostgreSQL ------------------------------------------------------------------------------------------------------

SCHEMA = """
CREATE TABLE orders (
    key bigint PRIMARY KEY, id uuid NOT NULL UNIQUE, customer text COLLATE "C" NOT NULL, state text NOT NULL,
    placed timestamptz NOT NULL, lines jsonb NOT NULL, note text
) WITH (fillfactor = 90);
CREATE INDEX ON orders (customer, key);
CREATE TABLE accounts (key bigint PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0)) WITH (fillfactor = 90);
"""
SELECT = "SELECT key, id, customer, state, placed, lines, note FROM orders WHERE "
STATES = {state.value: state for state in State}
read_lines, write_json = msgspec.json.Decoder(list[Line]).decode, msgspec.json.Encoder().encode


def order_of(row: Any) -> Order:
    _, order_id, customer, state, placed, lines, note = row
    return Order(order_id, customer, STATES[state], placed, read_lines(lines), note)


class OnPostgres:
    def __init__(self, pool: Any) -> None:
        self.session = pool.acquire

    async def open_account(self, db: Any, key: int) -> None:
        await db.execute("INSERT INTO accounts VALUES ($1, $2)", key, BALANCE)

    async def store(self, db: Any, key: int, order: Order) -> None:
        values = order.id, order.customer, order.state.value, order.placed, write_json(order.lines).decode()
        await db.execute("INSERT INTO orders VALUES ($1, $2, $3, $4, $5, $6, $7)", key, *values, order.note)

    async def edit(self, db: Any, key: int) -> int:
        async with db.transaction():
            order = order_of(await db.fetchrow(SELECT + "key = $1 FOR UPDATE", key))
            count = add_item(order)
            await db.execute("UPDATE orders SET lines = $2 WHERE key = $1", key, write_json(order.lines).decode())
        return count

    async def edit_at_once(self, db: Any, key: int) -> int:
        return await db.fetchval(
            "UPDATE orders SET lines = jsonb_set(lines, '{0,count}', to_jsonb((lines #> '{0,count}')::int + 1)) "
            "WHERE key = $1 AND state = 'open' RETURNING (lines #> '{0,count}')::int",
            key,
        )

    async def transfer(self, db: Any, source: int, target: int, amount: int) -> None:
        text = "UPDATE accounts SET balance = balance + CASE key WHEN $1 THEN -$3::bigint ELSE $3 END WHERE key IN ($1, $2)"
        await db.execute(text, source, target, amount)

    async def get(self, db: Any, key: int) -> Order:
        return order_of(await db.fetchrow(SELECT + "key = $1", key))

    async def find(self, db: Any, order_id: UUID) -> Order:
        return order_of(await db.fetchrow(SELECT + "id = $1", order_id))

    async def page(self, db: Any, customer: str) -> list[tuple[int, Order]]:
        rows = await db.fetch(SELECT + f"customer = $1 ORDER BY key LIMIT {PAGE}", customer)
        return [(row[0], order_of(row)) for row in rows]

    async def analyze(self, db: Any) -> None:
        await db.execute("VACUUM ANALYZE")
        if await db.fetchval("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'") != 2:
            raise SystemExit("bench: PostgreSQL lacks a synchronous standby, so its figures would not count")

    async def totals(self, db: Any) -> tuple[int, ...]:
        return tuple(
            await db.fetchrow("SELECT (SELECT count(*) FROM orders), (SELECT sum(balance)::bigint FROM accounts)")
        )


# ---- the client ------------------------------------------------------------------------------------------------------


class Operation(NamedTuple):
    title: str
    #: Takes the number of the call, and the initial number of orders.
    arguments: Callable[[int, int], tuple[Any, ...]]


def some_key(number: int, rows: int) -> int:
    return number * 7919 % rows


#: By the name of the method. New orders are on none of the pages.
OPERATIONS = {
    "store": Operation("Store an order", lambda n, rows: (rows + n, new_order(rows + n, rows + n % 1000))),
    "edit": Operation("Edit, reading first", lambda n, rows: (some_key(n, rows),)),
    "edit_at_once": Operation("The same as one UPDATE", lambda n, rows: (some_key(n, rows),)),
    "transfer": Operation("Transfer", lambda n, rows: (some_key(2 * n, rows), some_key(2 * n + 1, rows), 1)),
    "get": Operation("Get by key", lambda n, rows: (some_key(n, rows),)),
    "find": Operation("Get by a unique field", lambda n, rows: (id_of(some_key(n, rows)),)),
    "page": Operation(f"A page of {PAGE} by index", lambda n, rows: (f"customer-{n % (rows // PAGE)}",)),
}


class Client:
    """Its public methods are the requests of `against_postgres.py`."""

    def __init__(self, service: OnDatastore | OnPostgres, rows: int) -> None:
        self._service = service
        self._rows = rows
        self._numbers: dict[str, Iterator[int]] = defaultdict(itertools.count)

    async def fill(self) -> None:
        customers = self._rows // PAGE
        await self._run("store", ((key, new_order(key, key % customers)) for key in range(self._rows)), MAX_INFLIGHT)
        await self._run("open_account", ((key,) for key in range(self._rows)), MAX_INFLIGHT)
        if isinstance(self._service, OnPostgres):
            await self._once("analyze")

    async def answers(self) -> list[Any]:
        """Returns the results of a few calls, which must be equal in all systems."""
        calls = ("edit", 7), ("edit_at_once", 7), ("get", 7), ("find", id_of(7)), ("page", "customer-7")
        return [await self._once(*call) for call in calls]

    async def window(self, name: str, inflight: int, seconds: float) -> tuple[float, float]:
        calls = (OPERATIONS[name].arguments(number, self._rows) for number in self._numbers[name])
        return await self._run(name, calls, inflight, seconds)

    async def has_every_write(self) -> bool:
        stored = next(self._numbers["store"])
        return await self._once("totals") == (self._rows + stored, self._rows * BALANCE)

    async def _run(
        self, name: str, calls: Iterator[tuple[Any, ...]], inflight: int, seconds: float = math.inf
    ) -> tuple[float, float]:
        """Makes the calls until the time is up. Returns their number per second, and the CPU µs of each."""
        method, count = getattr(self._service, name), 0

        async def call_in_turn(session: Any) -> None:
            nonlocal count
            for arguments in calls:
                await method(session, *arguments)
                count += 1
                if time.monotonic() > begun + seconds:
                    return

        async with AsyncExitStack() as stack:
            sessions = [await stack.enter_async_context(self._service.session()) for _ in range(inflight)]
            busy, begun = busy_seconds(), time.monotonic()
            await asyncio.gather(*map(call_in_turn, sessions))
            return count / (time.monotonic() - begun), (busy_seconds() - busy) / count * 1e6

    async def _once(self, name: str, *arguments: Any) -> Any:
        async with self._service.session() as session:
            return await getattr(self._service, name)(session, *arguments)


async def run_client(url: str, rows: int) -> None:
    """Answers each line of stdin, which names a method of `Client` and its arguments, with one line of JSON."""
    async with AsyncExitStack() as stack:
        if url.startswith("postgresql:"):
            pool = await stack.enter_async_context(
                asyncpg.create_pool(url, min_size=MAX_INFLIGHT, max_size=MAX_INFLIGHT)
            )
            await pool.execute(SCHEMA)
            client = Client(OnPostgres(pool), rows)
        else:
            client = Client(OnDatastore(await stack.enter_async_context(RaftServiceClient.connect(url))), rows)

        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *arguments = json.loads(line)
            print(write_json(await getattr(client, name)(*arguments)).decode(), flush=True)


if __name__ == "__main__":
    role, *arguments = json.loads(sys.argv[1])
    asyncio.run({"node": serve, "client": run_client}[role](*arguments))
