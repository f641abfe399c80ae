"""A node of the `snapshots` scenario: `python -m stress.snapshot_node measure|restart|serve SHAPE ENTRIES DIR ID ADDRS`."""

from __future__ import annotations

import asyncio
import gc
import json
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from raftify_ffi import Config, Raft, Replicated, command, kit, query

ENTRIES_PER_COMMAND = 10_000
LARGE_VALUE_BYTES = 20 << 20


@dataclass
class Account:
    owner: str
    balance: int
    tags: list[str]


@dataclass(frozen=True)
class Price:
    currency: str
    cents: int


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
    queues: kit.Queues

    def __init__(self) -> None:
        self.calls, self.members, self.events, self.queues = 0, set(), [], kit.Queues()
        self.numbers, self.prices, self.tenants, self.blobs, self.accounts, self.carts = {}, {}, {}, {}, {}, {}

    @command
    def touch(self) -> None:
        self.calls += 1

    @query
    def count(self) -> int:
        return self.calls

    @command
    def fill(self, shape: str, first: int) -> None:
        for n in range(first, first + ENTRIES_PER_COMMAND):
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
                case "kit queue":
                    self.queues.put("mail", b"%20d" % n)
                case "delayed kit jobs":
                    self.queues.put("mail", b"%20d" % n, delay=1e6)
                case "small dicts":
                    self.tenants.setdefault(f"tenant {n // 5}", {})[f"user:{n}"] = n
                case "mutable dataclasses":
                    self.accounts[f"user:{n}"] = Account(f"name {n}", n, [])
                case "parts":
                    self.carts[n] = Cart()


def megabytes(field: str) -> float:
    line = next(line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith(field))
    return int(line.split()[1]) / 1024


def reset_peak_memory() -> None:
    Path("/proc/self/clear_refs").write_text("5")


async def measure(raft: Raft[Shapes], shape: str, entries: int) -> dict[str, float]:
    empty = megabytes("VmRSS")
    for first in range(0, entries, ENTRIES_PER_COMMAND):
        await raft.call(Shapes.fill, shape, first)
    await asyncio.sleep(0.2)
    gc.collect()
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
    started = time.perf_counter()
    async with Raft.build(int(node_id), peers[int(node_id)], Shapes(), config, peers=peers) as raft:
        await raft.call(Shapes.touch)
        if task == "measure":
            print(json.dumps(await measure(raft, shape, int(entries))))
        elif task == "restart":
            took = time.perf_counter() - started
            print(json.dumps({"state": megabytes("VmRSS"), "peak": megabytes("VmHWM"), "took": took}))
        else:
            await raft.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
