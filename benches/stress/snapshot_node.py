"""A node of the `snapshots` and `digests` scenarios:

python -m stress.snapshot_node measure|restart|drift|serve SHAPE ENTRIES DIR ID ADDRS
"""

import asyncio
import gc
import json
import os
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from raftify_ffi import Config, Raft, Replicated, Table, Verification, command, kit, query

ENTRIES_PER_COMMAND = 10_000
LARGE_VALUE_BYTES = 20 << 20
#: After a command, a node measures the size of its state, and the check starts without rests.
SETTLE_S = 2.0


@dataclass
class Account:
    owner: str
    balance: int
    tags: list[str]


@dataclass(frozen=True)
class Price:
    currency: str
    cents: int


@dataclass
class Ledger:
    balances: dict[str, int]

    def __post_init__(self) -> None:
        self.currency = "EUR"


class Cart(Replicated):
    total: int

    def __init__(self) -> None:
        self.total = 0


class Shapes(Replicated):
    calls: int
    numbers: dict[str, int]
    prices: dict[str, Price]
    tenants: dict[str, dict[str, int]]
    members: set[str]
    events: list[tuple[int, str]]
    blobs: dict[int, bytes]
    accounts: dict[str, Account]
    carts: dict[int, Cart]
    ledger: Ledger
    rows: Table[str, Account]
    queues: kit.Queues
    dicts: kit.Dicts
    #: Its name sorts last, so a comparison reaches it last.
    writer: int

    def __init__(self) -> None:
        self.calls, self.members, self.events, self.queues = 0, set(), [], kit.Queues()
        self.numbers, self.prices, self.tenants, self.blobs, self.accounts, self.carts = {}, {}, {}, {}, {}, {}
        self.ledger, self.rows, self.dicts, self.writer = Ledger({}), Table(), kit.Dicts(), 0

    @command
    def drift(self) -> None:
        self.writer = os.getpid()

    @command
    def touch(self) -> None:
        self.calls += 1

    @query
    def count(self) -> int:
        return self.calls

    @command
    def fill(self, shape: str, first: int) -> None:
        numbers = range(first, first + ENTRIES_PER_COMMAND)
        if shape == "kit dict":
            self.dicts.write("users", {f"user:{n}": b"%20d" % n for n in numbers}, {}, {})
            return
        for n in numbers:
            match shape:
                case "dict":
                    self.numbers[f"user:{n}"] = n
                case "frozen dataclasses":
                    self.prices[f"item:{n}"] = Price("EUR", n)
                case "nested dicts":
                    self.tenants.setdefault(f"tenant {n % 3}", {})[f"user:{n}"] = n
                case "set":
                    self.members.add(f"user:{n}")
                case "list":
                    self.events.append((n, "login"))
                case "large among small":
                    self.blobs[n] = b"%8d" % n * (LARGE_VALUE_BYTES // 8 if n % 400_000 == 5000 else 2)
                case "table":
                    self.rows[f"user:{n}"] = Account(f"name {n}", n, [])
                case "kit queue":
                    self.queues.put("mail", b"%20d" % n)
                case "delayed kit jobs":
                    self.queues.put("mail", b"%20d" % n, delay=1e6)
                case "small dicts":
                    self.tenants.setdefault(f"tenant {n // 5}", {})[f"user:{n}"] = n
                case "mutable dataclasses":
                    self.accounts[f"user:{n}"] = Account(f"name {n}", n, [])
                case "post-init":
                    self.ledger.balances[f"user:{n}"] = n
                case "parts":
                    self.carts[n] = Cart()


def megabytes(field: str) -> float:
    line = next(line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith(field))
    return int(line.split()[1]) / 1024


def reset_peak_memory() -> None:
    Path("/proc/self/clear_refs").write_text("5")


async def fill(raft: Raft[Shapes], shape: str, entries: int) -> None:
    gc.disable()
    for first in range(0, entries, ENTRIES_PER_COMMAND):
        await raft.call(Shapes.fill, shape, first)
    await asyncio.sleep(0.2)
    gc.enable()
    gc.collect()


async def drift(raft: Raft[Shapes], shape: str, entries: int) -> dict[str, float]:
    """Makes the nodes differ. Then measures this node's CPU time while checks follow each other, and while it is idle."""

    async def load_until(condition: Callable[[Verification], object]) -> tuple[float, float]:
        started, cpu = time.perf_counter(), time.process_time()
        while not condition(raft.status.verification or Verification()):  # noqa: ASYNC110
            await asyncio.sleep(0.25)
        took = time.perf_counter() - started
        return took, (time.process_time() - cpu) / max(took, 0.25)

    await fill(raft, shape, entries)
    await raft.call(Shapes.drift)
    took, _ = await load_until(lambda status: status.differences)
    await raft.call(Shapes.touch)
    index = raft.status.applied_index
    await asyncio.sleep(SETTLE_S)
    one_pass, checking = await load_until(lambda status: status.last and status.last.started_index > index)
    end = time.perf_counter() + 4
    _, idle = await load_until(lambda _: time.perf_counter() > end)
    return {"took": took, "pass": SETTLE_S + one_pass, "share": checking - idle}


async def measure(raft: Raft[Shapes], shape: str, entries: int) -> dict[str, float]:
    empty = megabytes("VmRSS")
    await fill(raft, shape, entries)
    state = megabytes("VmRSS") - empty
    reset_peak_memory()
    started, snapshot = time.perf_counter(), asyncio.ensure_future(raft.snapshot())
    blocked = slowest = 0.0

    async def call() -> None:
        nonlocal slowest
        while not snapshot.done():
            sent = time.perf_counter()
            await raft.call(Shapes.touch)
            slowest = max(slowest, time.perf_counter() - sent)

    calling = asyncio.ensure_future(call())
    while not snapshot.done():
        before = time.thread_time()
        await asyncio.sleep(0)
        blocked = max(blocked, time.thread_time() - before)
    await asyncio.gather(snapshot, calling)
    took, peak = time.perf_counter() - started, megabytes("VmHWM") - empty
    return {"empty": empty, "state": state, "peak": peak, "blocked": blocked, "slowest": slowest, "took": took}


async def main(task: str, shape: str, entries: str, directory: str, node_id: str, *addrs: str) -> None:
    peers = dict(enumerate(addrs, 1))
    config = Config(log_dir=directory, request_timeout=120, snapshot_entries=0, snapshot_bytes=0)
    config.shutdown_snapshot_timeout = 0
    started = time.perf_counter()
    async with Raft.build(int(node_id), peers[int(node_id)], Shapes(), config, peers=peers) as raft:
        await raft.call(Shapes.touch)
        if task == "measure":
            print(json.dumps(await measure(raft, shape, int(entries))))
        elif task == "drift":
            print(json.dumps(await drift(raft, shape, int(entries))))
        elif task == "restart":
            took = time.perf_counter() - started
            print(json.dumps({"state": megabytes("VmRSS"), "peak": megabytes("VmHWM"), "took": took}))
        else:
            await raft.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
