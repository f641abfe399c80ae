"""Nodes with little memory and default settings survive at their quota. Run with `-s` to see their peak memory.

`NODE_MEMORY_MB=256,512` selects the memory limits.
"""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest
from msgspec import msgpack

from raftify_ffi import BlockingClient, QuotaExceeded, RaftServiceClient, Refused, connect_blocking, kit
from raftify_ffi._capacity.plan import MemoryPlan
from support.faults.limited_nodes import SERVE, SERVE_SQL, SETTINGS, LimitedNodes
from support.harness import script
from support.polling import TIMEOUT, eventually

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux"),
]

MEMORY_MB = [int(one) for one in os.environ.get("NODE_MEMORY_MB", "256").split(",")]
#: Adds the data with this number to the state.
Write = Callable[[BlockingClient, int], object]
SHOP = """
import json
import sys
from dataclasses import dataclass

from raftify_ffi import Config, Replicated, command, kit, run


@dataclass(frozen=True)
class Order:
    customer: str
    items: tuple[int, ...]


class Shop(Replicated):
    orders: dict[str, Order]
    dicts: kit.Dicts

    def __init__(self) -> None:
        self.orders, self.dicts = {}, kit.Dicts()

    @command
    def add(self, first: int, customers: list[str]) -> None:
        for number, customer in enumerate(customers, first):
            self.orders[f"order-{number}"] = Order(customer, (number, number + 1))


peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
run(Shop(), nodes=peers, node_id=int(sys.argv[1]), config=Config.from_dict(json.loads(sys.argv[3])))
"""


def small_keys(client: BlockingClient, number: int) -> None:
    keys = (f"session:{(number * 5000 + key) * 2654435761 % 2**32:032x}" for key in range(5000))
    kit.on(client).within(TIMEOUT).dict("sessions").update(dict.fromkeys(keys, "x" * 40), ttl=3600)


def large_values(client: BlockingClient, number: int) -> None:
    shared = kit.on(client).within(TIMEOUT)
    shared.dict("pages").update({f"{number}:{key}": os.urandom(20_000) for key in range(25)})
    shared.dict("files").set(str(number), os.urandom(500_000))


def jobs(client: BlockingClient, number: int) -> None:
    arguments = {"queue": "mail", "jobs": [(msgpack.encode(os.urandom(200)), 0, 0.0, 5)] * 2000}
    client.propose(msgpack.encode(["Queues", 1, "put_all", arguments, ["queues"]]), timeout=TIMEOUT)


def leases(client: BlockingClient, number: int) -> None:
    def claim(name: str) -> None:
        arguments = {"name": f"group/{name}", "owner": name, "ttl": 3600.0, "value": "x" * 2000}
        arguments |= {"room": 1, "together": 1, "wait": True}
        client.propose(msgpack.encode(["Leases", 1, "claim", arguments, ["leases"]]), timeout=TIMEOUT)

    with ThreadPoolExecutor(50) as threads:
        list(threads.map(claim, (f"{number}-{lease}" for lease in range(500))))


def records(client: BlockingClient, number: int) -> None:
    arguments = {"first": number * 2000, "customers": [f"customer-{one}" for one in range(2000)]}
    client.propose(msgpack.encode(["Shop", 1, "add", arguments]), timeout=TIMEOUT)


def churn(client: BlockingClient, megabytes: int) -> None:
    """Fills the log cache and the change history, without growing the state."""
    for _ in range(megabytes * 2):
        arguments = {"name": "churn", "values": {"key": msgpack.encode(bytes(1 << 19))}, "versions": {}, "ttls": {}}
        client.propose(msgpack.encode(["Dicts", 1, "write", arguments, ["dicts"]]), timeout=TIMEOUT)


def accepts_writes(client: BlockingClient) -> bool:
    with suppress(Refused):
        churn(client, 1)
        return True
    return False


@pytest.mark.parametrize("memory_mb", MEMORY_MB)
@pytest.mark.parametrize("write", [small_keys, large_values, jobs, leases, records])
def test_a_node_at_its_quota_survives_a_snapshot_a_catch_up_and_a_restart(
    tmp_path: Path, memory_mb: int, write: Write
) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    program = script(tmp_path / "shop.py", **SETTINGS) if write is records else SERVE
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, memory_mb, program, stack, rlimit=True)
        client = stack.enter_context(connect_blocking(*nodes.addrs.values()))
        with nodes.phase("idle"):
            eventually("the initial state", lambda: accepts_writes(client))
            quota = client.status().quota.limit
        with nodes.phase(f"filled to {quota >> 20} MiB and the headroom"):
            client.set_state_quota(quota * 9 // 8, timeout=TIMEOUT)
            with suppress(QuotaExceeded):
                for number in count():
                    write(client, number)
            assert client.status().quota.size > quota
        leader = nodes.cluster.leader().id
        follower, other = (one for one in nodes.addrs if one != leader)
        direct = stack.enter_context(connect_blocking(nodes.addrs[leader]))
        with nodes.phase("snapshots"):
            churn(direct, 20)
            for node_id in nodes.addrs:
                nodes.snapshot(node_id)
        with nodes.phase("catch-up"):
            # The follower keeps its state, and misses more entries than the leader can have in flight.
            nodes.cluster[follower].pause()
            churn(direct, min(memory_mb // 16, 64) + 16)
            nodes.snapshot(leader)
            nodes.cluster[follower].resume()
            assert nodes.cluster[follower].status().snapshot_index == nodes.cluster[leader].status().snapshot_index
        with nodes.phase("restart"):
            churn(direct, 20)
            nodes.kill(other)
            nodes.cluster[other].start()


async def flood(addrs: list[str], send: Callable[[RaftServiceClient], Awaitable[object]]) -> None:
    """Six clients each make the call three times, concurrently. Small calls keep working meanwhile."""

    async def send_three(addr: str) -> None:
        async with RaftServiceClient.connect(addr) as client:
            await asyncio.gather(*(send(client) for _ in range(3)))

    flooding = asyncio.gather(*map(send_three, addrs * 2))
    async with RaftServiceClient.connect(*addrs) as client:
        while not flooding.done():
            await client.status(timeout=TIMEOUT)
            await asyncio.wait([flooding], timeout=0.1)
    await flooding


@contextmanager
def within_the_budget(nodes: LimitedNodes, plan: MemoryPlan) -> Iterator[None]:
    """Checks that no node's resident memory rises by more than its buffers, its log cache and the documented margin:
    the call and the frame that may exceed the budget, and the state machine's two copies of one of them.
    """
    before = {node_id: nodes.reset_peak_mb(node_id) for node_id in nodes.addrs}
    with nodes.phase("flood"):
        yield
    allowed = (plan.buffers + plan.log_cache + 4 * plan.max_proposal_size) >> 20
    grown = {node_id: nodes.peak_mb(node_id) - size for node_id, size in before.items()}
    print(f"grown by {grown} MiB, with a budget of {plan.buffers >> 20} MiB")
    assert max(grown.values()) <= allowed


@pytest.mark.parametrize("memory_mb", sorted({*MEMORY_MB, 400}))
def test_a_node_at_its_quota_survives_a_flood_of_its_largest_commands(tmp_path: Path, memory_mb: int) -> None:
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, memory_mb, SERVE, stack, rlimit=True)
        client = stack.enter_context(connect_blocking(*nodes.addrs.values()))
        eventually("the initial state", lambda: accepts_writes(client))
        files = kit.on(client).within(TIMEOUT).dict("files")
        plan = MemoryPlan(memory_mb << 20)
        value = bytes(plan.max_proposal_size - 1000)
        with nodes.phase("filled"):
            files.set("large", value)
            with suppress(QuotaExceeded):
                for number in count():
                    large_values(client, number)

        async def send(client: RaftServiceClient) -> None:
            # `Overloaded` would mean that the command never got through to the state machine.
            with pytest.raises((QuotaExceeded, Refused)):
                await kit.on(client).within(TIMEOUT).dict("flood").set("key", value)

        with within_the_budget(nodes, plan):
            asyncio.run(flood(list(nodes.addrs.values()), send))
        assert files.get("large") == value


@pytest.mark.parametrize("memory_mb", MEMORY_MB)
def test_an_sql_node_stays_within_its_budget_in_a_flood_of_its_largest_commands(tmp_path: Path, memory_mb: int) -> None:
    plan = MemoryPlan(memory_mb << 20, holds_sql=True)
    value = bytes(plan.max_proposal_size // 2 - 1000)

    async def send(client: RaftServiceClient) -> None:
        insert = "INSERT INTO sizes VALUES (min(length(?), length(?)))"
        await kit.SqliteStore.on(client).execute(insert, [value, value], timeout=TIMEOUT)

    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, memory_mb, SERVE_SQL, stack)
        db = kit.SqliteStore.on(stack.enter_context(connect_blocking(*nodes.addrs.values())))
        db.execute("CREATE TABLE sizes (size INTEGER)", timeout=TIMEOUT)
        with within_the_budget(nodes, plan):
            asyncio.run(flood(list(nodes.addrs.values()), send))
        assert list(db.execute("SELECT count(*), min(size) FROM sizes", timeout=TIMEOUT)) == [(18, len(value))]


def test_no_node_keeps_the_buffers_of_large_commands(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, 512, SERVE, stack, rlimit=True)
        clients = [stack.enter_context(connect_blocking(addr)) for addr in nodes.addrs.values()]
        eventually("the initial state", lambda: accepts_writes(clients[0]))

        def set_and_delete(size: int) -> None:
            """Uses each node, so that commands travel both to the leader and from it."""
            for client in clients:
                files = kit.on(client).within(TIMEOUT).dict("files")
                files.set("large", bytes(size))
                files.delete("large")

        set_and_delete(512 << 10)
        before = {node_id: nodes.mapped_mb(node_id) for node_id in nodes.addrs}
        for size_mb in (14, 15):
            set_and_delete(size_mb << 20)
        set_and_delete(512 << 10)  # displaces the last large value from the change history, which holds 16 MiB

        def have_shrunk() -> bool:
            grown = {node_id: nodes.mapped_mb(node_id) - size for node_id, size in before.items()}
            print("grown by MiB:", grown)
            # A buffer that has doubled for the second command takes 28 MiB. Free heap and thread stacks add up to 12.
            return max(grown.values()) < 21

        eventually("the nodes to free the commands", have_shrunk, 30)
