"""Node processes under a hard memory limit, on Linux."""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from polling import eventually
from processes import Process, free_ports

from raftify_ffi import RaftError, Status, connect_blocking

TIMEOUT_S = 120
SERVE = ["-m", "raftify_ffi.cli", "serve", "--config", "node.toml", "--id"]


class LimitedNodes:
    """Three processes, each with a limit on its private memory. They run `program` with their id."""

    def __init__(self, directory: Path, memory_mb: int, program: list[str], stack: ExitStack) -> None:
        self.addrs = {node_id: f"127.0.0.1:{port}" for node_id, port in enumerate(free_ports(3), 1)}
        self._directory, self._memory_mb, self._program, self._stack = directory, memory_mb, program, stack
        # A follower that misses a snapshot needs one, and the leader stays on a busy machine.
        settings = ["trailing_entries = 1", "hung_program = 60", "hung_write = 60", "raft.election_timeout = 4"]
        settings += [f'initial_peers.{node_id} = "{addr}"' for node_id, addr in self.addrs.items()]
        (directory / "node.toml").write_text("\n".join(settings))
        self.processes: dict[int, Process] = {}
        self._peak_mb = {"VmData": 0, "VmRSS": 0}
        for node_id in self.addrs:
            self.start(node_id)
        stopped = threading.Event()
        sampler = threading.Thread(target=self._sample, args=(stopped,))
        sampler.start()
        stack.callback(sampler.join)
        stack.callback(stopped.set)

    def start(self, node_id: int) -> None:
        limited = ["sh", "-c", f'ulimit -c 0 && ulimit -d {self._memory_mb << 10} && exec "$@"', "sh"]
        command = [*limited, sys.executable, *self._program, str(node_id)]
        self.processes[node_id] = self._stack.enter_context(Process(command, self._directory))

    def _memory(self, process: Process) -> dict[str, int]:
        """Returns nothing for a process that has ended."""
        with suppress(OSError):
            status = Path(f"/proc/{process.pid}/status").read_text()
            return {name: int(kb) >> 10 for name, kb in re.findall(r"(VmData|VmRSS):\s+(\d+)", status)}
        return {}

    def mapped_mb(self, node_id: int) -> int:
        return self._memory(self.processes[node_id])["VmData"]

    def _sample(self, stopped: threading.Event) -> None:
        while not stopped.wait(0.02):
            for process in list(self.processes.values()):
                for name, size in self._memory(process).items():
                    self._peak_mb[name] = max(self._peak_mb[name], size)

    def check_alive(self) -> None:
        for process in self.processes.values():
            if not self._memory(process):
                process.wait_for_line("(the node should be running)", 10)  # fails with the node's output

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        self._peak_mb = dict.fromkeys(self._peak_mb, 0)
        try:
            yield
        finally:
            print(f"{name}: {self._peak_mb['VmData']} MiB mapped, {self._peak_mb['VmRSS']} MiB resident")
            self.check_alive()

    def wait_for_index(self, node_id: int, index: int) -> Status:
        def has_applied() -> bool:
            self.check_alive()
            with suppress(RaftError):
                return client.status(timeout=5).applied_index >= index
            return False

        with connect_blocking(self.addrs[node_id]) as client:
            eventually(f"node {node_id} to catch up", has_applied, TIMEOUT_S)
            return client.status(timeout=TIMEOUT_S)

    def snapshot(self, node_id: int) -> None:
        with connect_blocking(self.addrs[node_id]) as client:
            client.snapshot(timeout=TIMEOUT_S)
