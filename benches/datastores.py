"""`make bench BENCH=--datastore`: the CPU time of a datastore's leader and followers, next to an atomic class's.

Each class runs on three processes. The calls are made on the leader, so its time includes the caller's. The two clusters
take turns, and only the ratios of their CPU times are compared with the goals, because other load disturbs those least.
"""

import asyncio
import json
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import Any

from cluster import DATA, free_ports
from orders import ORDER, Order

from raftify_ffi import Config, Datastore, Raft, RaftConfig, Replicated, Table, command, query

LEADER_GOAL = 1.6
FOLLOWER_GOAL = 0.5
ROWS = 2560
ROUNDS = 5
INFLIGHT = 256


class AtomicShop(Replicated, atomic=True):
    orders: Table[int, Order]

    def __init__(self) -> None:
        self.orders = Table()

    @command
    def store(self, key: int, order: Order) -> None:
        self.orders[key] = order

    @command
    def edit(self, key: int) -> None:
        self.orders[key].lines[0].count += 1

    @query
    def edits(self) -> int:
        return sum(order.lines[0].count for order in self.orders.values())


class DatastoreShop(AtomicShop, Datastore):
    pass


CLASSES = {cls.__name__: cls for cls in (AtomicShop, DatastoreShop)}
#: The description of each command, and its arguments after the key.
WORKLOADS = {"store": ("stores an order", (ORDER,)), "edit": ("edits an order", ())}


async def serve(cls: type[Any], answer: Callable[..., Awaitable[Any]]) -> None:
    """Runs a process of `Nodes`, and answers each line of stdin with one line of JSON."""
    node_id, directory = int(sys.argv[2]), sys.argv[4]
    peers = {int(peer_id): address for peer_id, address in json.loads(sys.argv[3]).items()}
    config = Config(log_dir=directory, request_timeout=120, hung_program=120, raft_config=RaftConfig(election_tick=30))
    async with Raft.build(node_id, peers[node_id], cls(), config, peers) as raft:
        await raft.wait_for(ready=True, timeout=600)
        while request := (await asyncio.to_thread(sys.stdin.readline)).strip():
            print(json.dumps(await answer(raft, cls, request)), flush=True)


async def answer(raft: Raft[Any], cls: type[AtomicShop], request: str) -> Any:
    if request == "leader":
        return raft.status.leader_id
    if request == "edits":
        return await raft.call(cls.edits)
    if request == "cpu":
        await raft.read(lambda _: None)  # a follower must have applied everything
        return time.process_time()

    async def call_in_turn(first: int) -> None:
        for key in range(first, ROWS, INFLIGHT):
            await raft.call(getattr(cls, request), key, *WORKLOADS[request][1])

    await asyncio.gather(*map(call_in_turn, range(INFLIGHT)))
    return None


class Nodes:
    def __init__(
        self, name: str, stack: ExitStack, program: str = __file__, python: str = sys.executable, size: int = 3
    ) -> None:
        ports = free_ports(size)
        peers = json.dumps({node_id: f"127.0.0.1:{port}" for node_id, port in enumerate(ports, start=1)})
        directory = str(DATA / f"{name}-{ports[0]}")
        self._stack = stack
        self._commands = {one: [python, program, name, str(one), peers, directory] for one in range(1, size + 1)}
        self._processes = {node_id: self._start(node_id) for node_id in self._commands}
        self.leader = self.ask(1, "leader")

    def _start(self, node_id: int) -> subprocess.Popen[str]:
        process = subprocess.Popen(self._commands[node_id], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def restart(self, node_id: int) -> None:
        """Stops a node gracefully, and starts it again."""
        self._processes[node_id].communicate()
        self._processes[node_id] = self._start(node_id)

    def ask(self, node_id: int, request: str) -> Any:
        process = self._processes[node_id]
        print(request, file=process.stdin, flush=True)
        return json.loads(process.stdout.readline())

    def cpu_seconds(self, workload: str, calls: int = ROWS) -> tuple[float, float]:
        """Returns the time of one call on the leader, and on a follower."""
        _, leader, follower = self.run(workload, calls)
        return leader, follower

    def run(self, workload: str, calls: int) -> tuple[Any, float, float]:
        """Returns the leader's answer, followed by the result of `cpu_seconds`."""
        before = {node_id: self.ask(node_id, "cpu") for node_id in self._processes}
        answer = self.ask(self.leader, workload)
        used = {node_id: (self.ask(node_id, "cpu") - start) / calls for node_id, start in before.items()}
        if self.ask(1, "leader") != self.leader:
            raise SystemExit("bench: the leader has changed, so the figures do not count")
        return answer, used.pop(self.leader), statistics.mean(used.values())


def measure() -> None:
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, DATA, ignore_errors=True)
        atomic, datastore = (Nodes(name, stack) for name in CLASSES)

        print(f"\ndatastores, next to an atomic class: three nodes, {INFLIGHT} calls in flight\n")
        print(
            "| a command that | node | CPU us, atomic | CPU us, datastore | ratio | goal |\n|---|---|---|---|---|---|"
        )
        # Each round stores the orders that the previous one has edited, so every command changes its row.
        rounds = [
            {name: (atomic.cpu_seconds(name), datastore.cpu_seconds(name)) for name in WORKLOADS} for _ in range(ROUNDS)
        ]
        for name, (text, _) in WORKLOADS.items():
            for column, (role, goal) in enumerate([("leader", LEADER_GOAL), ("follower", FOLLOWER_GOAL)]):
                pairs = [[side[column] for side in one[name]] for one in rounds]
                atomic_us, datastore_us = (statistics.median(times) * 1e6 for times in zip(*pairs))
                ratio = statistics.median(after / before for before, after in pairs)
                print(f"| {text} | {role} | {atomic_us:.1f} | {datastore_us:.1f} | {ratio:.2f} | at most {goal} |")

        if {nodes.ask(node_id, "edits") for nodes in (atomic, datastore) for node_id in (1, 2, 3)} != {ROWS}:
            raise SystemExit("bench: the nodes have different states, so the figures do not count")


if __name__ == "__main__":
    if len(sys.argv) == 1:
        measure()
    else:
        asyncio.run(serve(CLASSES[sys.argv[1]], answer))
