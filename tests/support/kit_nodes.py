"""Runs clusters of `raftify_cli serve` for code that has no event loop."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from processes import Process, free_ports

from raftify_ffi import connect_blocking, kit
from raftify_ffi._client.loop_thread import _living

PATIENCE_S = 120


class KitNodes:
    def __init__(self, directory: Path, size: int, stack: ExitStack) -> None:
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
        for node_id in node_ids:
            command = [sys.executable, "-m", "raftify_ffi.cli", "serve", "--id", str(node_id), "--peers", peers]
            self.nodes[node_id] = self._stack.enter_context(Process(command, self._directory))
        for node_id in node_ids:
            self.nodes[node_id].wait_for_line("serves at", PATIENCE_S)
        with kit.connect_blocking(self.url()) as shared:
            shared.dict("starts").increment("count")

    def kill_leader(self) -> int:
        with connect_blocking(self.url()) as client:
            while not (leader := client.status().leader_id):
                pass
        self.nodes[leader].kill()
        return leader


@contextmanager
def kit_nodes(directory: Path, size: int = 1) -> Iterator[KitNodes]:
    with ExitStack() as stack:
        yield KitNodes(directory, size, stack)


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
