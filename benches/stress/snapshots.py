"""Snapshots of a replicated class with 1.5 million entries of various shapes. Measured are the longest block of the
event loop in CPU time, the slowest call, peak memory, and the memory after a restart. Memory is relative to the state.

`BENCH_SHAPES="set,kit queue"` selects shapes. The name of the run with clients is `three nodes`.
"""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time

from raftify_ffi import RaftServiceClient
from raftify_ffi.testing import free_ports

from .report import Report
from .snapshot_node import ENTRIES_PER_COMMAND, Shapes

IMMUTABLE = (
    "dict",
    "frozen dataclasses",
    "nested dicts",
    "set",
    "list",
    "large among small",
    "table",
    "kit dict",
    "kit queue",
    "delayed kit jobs",
)
MUTABLE = ("small dicts", "mutable dataclasses", "post-init", "parts")
GOAL_BLOCKED_MS = 50.0
GOAL_CALL_MS = 100.0
GOAL_PEAK = 1.3
GOAL_RESTORED = 1.1


def selected(shapes: tuple[str, ...]) -> list[str]:
    names = os.environ.get("BENCH_SHAPES")
    if names and (unknown := set(names.split(",")) - {*IMMUTABLE, *MUTABLE, "three nodes"}):
        raise SystemExit(f"bench: BENCH_SHAPES has the unknown shape {min(unknown)!r}")
    return names.split(",") if names else list(shapes)


def addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def node(*arguments: object) -> list[str]:
    return [sys.executable, "-m", "stress.snapshot_node", *map(str, arguments)]


def one_node(report: Report, shape: str, entries: int, quick: bool) -> None:
    name, addrs = f"snapshot of {entries:,}: {shape}", addresses(1)
    with tempfile.TemporaryDirectory() as directory:
        taken, restored = (
            json.loads(subprocess.check_output(node(task, shape, entries, directory, 1, *addrs)))
            for task in ("measure", "restart")
        )
    immutable, state = shape in IMMUTABLE, taken["state"]
    report.figure(name, "event loop blocked", taken["blocked"] * 1e3, "ms", below=GOAL_BLOCKED_MS)
    report.figure(name, "slowest own call", taken["slowest"] * 1e3, "ms", below=GOAL_CALL_MS if immutable else None)
    report.figure(name, "snapshot takes", taken["took"], "s")
    report.figure(name, "restart takes", restored["took"], "s")
    # Buffers of a fixed size dominate a small state.
    report.figure(name, "peak memory", taken["peak"] / state, "x", below=GOAL_PEAK if immutable and not quick else None)
    after, peak = ((restored[key] - taken["empty"]) / state for key in ("state", "peak"))
    report.figure(name, "memory after a restart", after, "x", below=None if quick else GOAL_RESTORED)
    report.figure(name, "peak memory of the restart", peak, "x")


async def slowest_client_call(addrs: list[str], entries: int) -> float:
    """Each node takes a snapshot while a client that is connected to it sends commands and queries."""
    async with RaftServiceClient.connect(*addrs) as client:
        for first in range(0, entries, ENTRIES_PER_COMMAND):
            await client.within(60).call(Shapes.fill, "mutable dataclasses", first)
    slowest = 0.0
    for addr in addrs:
        async with RaftServiceClient.connect(addr) as client:
            await client.within(60).call(Shapes.count)
            await client.call(Shapes.touch)
            cli = [sys.executable, "-m", "raftify_ffi.cli", "snapshot", "create", "--timeout", "120", addr]
            snapshot = await asyncio.create_subprocess_exec(*cli, stdout=subprocess.DEVNULL)
            while snapshot.returncode is None:
                for method in (Shapes.touch, Shapes.count):
                    sent = time.perf_counter()
                    await client.within(60).call(method)
                    slowest = max(slowest, time.perf_counter() - sent)
            if snapshot.returncode:
                raise SystemExit("bench: the snapshot failed")
    return slowest


def three_nodes(report: Report, entries: int) -> None:
    addrs = addresses(3)
    with tempfile.TemporaryDirectory() as directory:
        nodes = [subprocess.Popen(node("serve", "", 0, directory, n, *addrs)) for n in (1, 2, 3)]
        try:
            slowest = asyncio.run(slowest_client_call(addrs, entries))
        finally:
            for process in nodes:
                process.kill()
                process.wait()
    name = f"snapshots of {entries:,} on three nodes: mutable dataclasses"
    report.figure(name, "slowest call of a client", slowest * 1e3, "ms", below=GOAL_CALL_MS)


def run(report: Report, quick: bool) -> None:
    entries = 100_000 if quick else 1_500_000
    for shape in selected((*IMMUTABLE, *MUTABLE, "three nodes")):
        if shape == "three nodes":
            three_nodes(report, entries)
        else:
            one_node(report, shape, entries, quick)
