"""Runs one cell of the matrix on three processes, and records what its clients and an operator see."""

import asyncio
import json
import sys
import threading
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from raftify_ffi import RaftServiceClient
from raftify_ffi.testing import free_ports
from support.harness import Launch, ProcessCluster, ProcessNode
from support.infrastructure.delayed_links import DelayedLinks
from support.locations import PROGRAMS
from support.polling import TIMEOUT, eventually
from support.programs.healthy_node import REPLAY_FILE, Work
from support.running.cli_runner import raftify_cli
from support.running.processes import Process

from .cells import Cell, Condition

SNAPSHOT_ROWS = 20_000
#: A replay takes twice the default deadline. Like that of a long log, it has several batches.
HISTORY_COMMANDS, HISTORY_COST_S, HISTORY_COMMAND_BYTES = 2500, 0.004, 1000
BATCH_BYTES = 200_000
HEALTH_INTERVAL_S = 1
#: How long `health` waits for replies, and for members to catch up.
HEALTH_TIMEOUT_S = 1
DEATH_INTERVAL_S = 3


@dataclass(frozen=True)
class Build:
    """The Python that runs the nodes and the clients, and the nodes' settings."""

    python: str = sys.executable
    environment: Mapping[str, str] | None = None
    settings: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Observations:
    """The writes are those with the default deadline."""

    #: For how long the clients started writes.
    seconds: float
    #: The number of acknowledged writes, by kind.
    succeeded: dict[str, int]
    #: The messages of the writes that failed as overloaded, or were kept out of the log until their deadline.
    rejected: list[str]
    #: The messages of all other failures.
    other_errors: list[str]
    #: The durations of single writes, and of bursts, after idle time.
    single_seconds: list[float]
    burst_seconds: list[float]
    #: The reason that each run of `health` gave.
    health: list[str]
    elections: int

    @property
    def overload_reports(self) -> list[str]:
        """`health` may fail for other reasons, such as a member that is restarting."""
        return [reason for reason in self.health if "overload" in reason]


def run_cell(cell: Cell, build: Build, directory: Path, seconds: float) -> Observations:
    """The clients write during any restarts, and for `seconds` after them."""
    with ExitStack() as stack:
        trial = _Trial(cell, build, directory)
        trial.set_up(stack)
        return trial.observe(seconds)


class _Trial:
    def __init__(self, cell: Cell, build: Build, directory: Path) -> None:
        self._cell = cell
        self._build = build
        self._cluster = ProcessCluster(directory, self._launch)
        self._addrs = list(self._cluster.addrs.values())
        self._listen_ports = dict(zip(self._cluster.addrs, free_ports(len(self._addrs))))
        self._leader, *self._followers = self._cluster.nodes
        self._is_over = threading.Event()

    def _has(self, condition: Condition) -> bool:
        return condition in self._cell.conditions

    def _launch(self, node: ProcessNode) -> Launch:
        # Without a final snapshot, a node replays its log at the next start.
        settings = {**self._build.settings, "shutdown_snapshot_timeout": 0}
        settings["raft"] = {**settings.get("raft", {}), "max_committed_size_per_ready": BATCH_BYTES}
        if self._cell.round_trip_ms:
            settings["listen_addr"] = f"127.0.0.1:{self._listen_ports[node.id]}"
        arguments = [str(node.id), json.dumps(self._cluster.addrs), json.dumps(settings)]
        return Launch([self._build.python, str(PROGRAMS / "healthy_node.py"), *arguments], self._build.environment)

    def _start_clients(self, *arguments: str) -> Process:
        command = [self._build.python, str(PROGRAMS / "healthy_clients.py"), ",".join(self._addrs), *arguments]
        return Process(command, self._cluster.directory, self._build.environment)

    # ---- before the measurement ----

    def set_up(self, stack: ExitStack) -> None:
        links = DelayedLinks()
        if self._cell.round_trip_ms:
            public_ports = [int(addr.rpartition(":")[2]) for addr in self._addrs]
            stack.enter_context(links.forwarding(dict(zip(public_ports, self._listen_ports.values()))))

        stack.enter_context(self._cluster)
        self._cluster.transfer(self._leader)
        asyncio.run(self._fill())
        self._cluster.wait_settled()
        (self._cluster.directory / REPLAY_FILE).touch()

        self._clients = stack.enter_context(self._start_clients(*(one.value for one in self._cell.conditions)))
        self._clients.wait_for_line("ready")
        links.seconds = self._cell.round_trip_ms / 1000

    async def _fill(self) -> None:
        async with RaftServiceClient.connect(*self._addrs) as client:
            calls = client.within(TIMEOUT)
            if self._has(Condition.SNAPSHOTS):
                await calls.call(Work.fill, SNAPSHOT_ROWS)
            if self._has(Condition.FOLLOWER_RESTARTS) or self._has(Condition.LEADER_RESTART):
                arguments = HISTORY_COST_S, bytes(HISTORY_COMMAND_BYTES)
                await asyncio.gather(*(calls.call(Work.history, *arguments) for _ in range(HISTORY_COMMANDS)))

    # ---- the measurement ----

    def observe(self, seconds: float) -> Observations:
        first_term = self._term()
        activities = self._activities()
        for node, activity in activities:
            (self._cluster.directory / f"{activity}-{node.id}").touch()
        self._clients.send_line("start")

        with ThreadPoolExecutor() as threads:
            health = threads.submit(self._check_health)
            deaths = threads.submit(self._kill_clients)
            try:
                self._restart_nodes()
                time.sleep(seconds)
                self._clients.send_line("stop")
                report = json.loads(self._clients.wait_for_line("report:").removeprefix("report:"))
            finally:
                self._is_over.set()

        deaths.result()
        for node, activity in activities:
            node.process.wait_for_output(f"running: {activity}")
        self._cluster.check_no_exits()
        reasons = health.result() or eventually("a node replies to health", self._run_health)
        return Observations(**report, health=reasons, elections=self._term() - first_term)

    def _term(self) -> int:
        return self._followers[0].status().term

    def _activities(self) -> list[tuple[ProcessNode, str]]:
        """Returns what the nodes' applications have to do."""
        by_condition = {
            Condition.BUSY_FOLLOWERS: [(node, "busy") for node in self._followers],
            Condition.BUSY_LEADER: [(self._leader, "busy")],
            Condition.LEADER_JOB: [(self._leader, "job")],
            Condition.SNAPSHOTS: [(node, "snapshots") for node in self._cluster.nodes],
        }
        return [activity for condition in self._cell.conditions for activity in by_condition.get(condition, [])]

    def _check_health(self) -> list[str]:
        reasons: list[str] = []
        while not self._is_over.wait(HEALTH_INTERVAL_S):
            reasons += self._run_health()
        return reasons

    def _run_health(self) -> list[str]:
        """Returns the reason that `health` gives, or nothing if no node has replied in time."""
        done = raftify_cli(self._cluster.directory, "health", *self._addrs, f"--timeout={HEALTH_TIMEOUT_S}")
        return [json.loads(done.stdout)["reason"]] if done.stdout else []

    def _restart_nodes(self) -> None:
        """Restarts one node at a time, and waits for it to rejoin, but not for its replay."""
        nodes = list(self._followers) if self._has(Condition.FOLLOWER_RESTARTS) else []
        if self._has(Condition.LEADER_RESTART):
            nodes.append(self._leader)

        for node in nodes:
            node.restart(graceful=True, settle=False)
            eventually(f"{node} has rejoined", lambda node=node: node.status().leader_id)

    def _kill_clients(self) -> None:
        while self._has(Condition.DYING_CLIENTS) and not self._is_over.is_set():
            with self._start_clients("--die") as client:
                client.wait_for_line("sent")
            self._is_over.wait(DEATH_INTERVAL_S)
