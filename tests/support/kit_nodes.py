"""Runs clusters of `raftify_cli serve` for code that has no event loop."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

from leader_failures import Failure
from processes import Process, free_ports

from raftify_ffi import connect_blocking, kit
from raftify_ffi._client.caller import Caller
from raftify_ffi._client.loop_thread import _living

PATIENCE_S = 120
CLI_IN_FORMAT = (
    "from raftify_ffi import cli; from raftify_ffi._replicated import machine as m; m.NEWEST_FORMAT = {}; cli.main()"
)


class KitNodes:
    def __init__(self, directory: Path, size: int, stack: ExitStack, format: int | None = None) -> None:
        #: The newest library format that the nodes support when they start, if not the release's own.
        self.format = format
        self.addrs = [f"127.0.0.1:{port}" for port in free_ports(size)]
        self._directory, self._stack = directory, stack
        self.nodes: dict[int, Process] = {}
        self.start(*range(1, size + 1))

    def url(self, prefix: str = "", timeout: float = PATIENCE_S) -> str:
        others = "".join(f"&node={addr}" for addr in self.addrs[1:])
        return f"raftify://{self.addrs[0]}/{prefix}?timeout={timeout}{others}"

    def start(self, *node_ids: int) -> None:
        """Starts or restarts nodes, and waits until the cluster accepts writes."""
        peers = ",".join(f"{number}={addr}" for number, addr in enumerate(self.addrs, start=1))
        program = ["-m", "raftify_ffi.cli"] if self.format is None else ["-c", CLI_IN_FORMAT.format(self.format)]
        for node_id in node_ids:
            command = [sys.executable, *program, "serve", "--id", str(node_id), "--peers", peers]
            self.nodes[node_id] = self._stack.enter_context(Process(command, self._directory))
        for node_id in node_ids:
            self.nodes[node_id].wait_for_line("serves at", PATIENCE_S)
        with kit.connect_blocking(self.url()) as shared:
            shared.dict("starts").increment("count")

    def leader(self) -> int:
        with connect_blocking(self.url()) as client:
            while not (leader := client.status().leader_id):
                pass
        return leader

    def fail_leader(self, failure: Failure) -> None:
        failure.fail_process(self.nodes[self.leader()].pid)


@contextmanager
def kit_nodes(directory: Path, size: int = 1, format: int | None = None) -> Iterator[KitNodes]:
    with ExitStack() as stack:
        yield KitNodes(directory, size, stack, format)


@contextmanager
def recorded_calls() -> Iterator[list[str]]:
    """Yields the names of the commands and queries that clients send, except for the circuit breaker's probes."""
    names, call = [], Caller.call

    def record(caller, method, arguments, *others):
        if arguments != ("", ""):
            names.append(method.__name__)
        return call(caller, method, arguments, *others)

    with patch.object(Caller, "call", record):
        yield names


@contextmanager
def no_clients_left() -> Iterator[None]:
    """Closes the blocking clients that the block has opened. Caches and storages keep theirs until the process exits."""
    before = set(_living)
    yield
    for thread in (threads := set(_living) - before):
        thread.end()
    for thread in threads:
        thread.join()
    for other in threading.enumerate():
        if other.name == "raftify-call":  # it frees a client
            other.join()
