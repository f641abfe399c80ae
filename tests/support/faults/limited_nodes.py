"""Node processes with the memory limit and the volume of a container, on Linux."""

import re
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from raftify_ffi import RaftError, Status, connect_blocking
from support.harness import Launch, ProcessCluster, ProcessNode, Program, serve
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.running.processes import Process, free_ports, run_command

#: A follower that misses a snapshot needs one.
SETTINGS = {"trailing_entries": 1}
SERVE = serve(**SETTINGS)
SERVE_SQL = serve("--sql", **SETTINGS)
_UNSHARE = ["unshare", "--map-root-user", "--mount"]


class _Container:
    """A mount namespace that outlives its node. Its cgroup files state a memory limit, but do not enforce it."""

    def __init__(self, directory: Path, memory_mb: int, disk_mb: int | None, stack: ExitStack) -> None:
        need("unshare", "nsenter")
        if run_command([*_UNSHARE, "mount", "-t", "tmpfs", "none", "/sys/fs/cgroup"], directory).returncode:
            pytest.skip("mounting file systems in a new namespace is not permitted")
        script = f"""
            mount -t tmpfs none /sys/fs/cgroup
            mkdir -p /sys/fs/cgroup/memory logs
            echo {memory_mb << 20} | tee /sys/fs/cgroup/memory.max > /sys/fs/cgroup/memory/memory.limit_in_bytes
            {f"mount -t tmpfs -o size={disk_mb}m none logs" if disk_mb else ""}
            echo created
            exec cat
        """
        holder = stack.enter_context(Process([*_UNSHARE, "sh", "-ec", script], directory))
        holder.wait_for_line("created")
        self.enter = ["nsenter", f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials", "--wd"]
        self.volume = Path(f"/proc/{holder.pid}/cwd/logs")


class LimitedNodes:
    """A `cluster` of three nodes that run `program`. Each is killed if its resident memory exceeds `memory_mb`.

    The kernel's high-water mark decides that, so no peak is missed. It includes the pages of shared libraries, which a
    real container could evict.

    Args:
        disk_mb: Gives each node its own volume of this size, at `logs`.
        rlimit: Also sets `RLIMIT_DATA`, which makes allocations fail once that much memory is mapped.
    """

    def __init__(
        self,
        directory: Path,
        memory_mb: int,
        program: Program,
        stack: ExitStack,
        *,
        disk_mb: int | None = None,
        rlimit: bool = False,
    ) -> None:
        # Members with the same host would divide its memory and disk among them.
        self.addrs = {node_id: f"127.0.0.{node_id}:{port}" for node_id, port in enumerate(free_ports(3), 1)}
        self._directory = directory
        self._memory_mb = memory_mb
        self._program = program
        self._stack = stack
        self._ulimits = f"ulimit -c 0 && ulimit -d {memory_mb << 10}" if rlimit else "ulimit -c 0"
        self._containers = {node_id: _Container(directory, memory_mb, disk_mb, stack) for node_id in self.addrs}
        self._lock = threading.Lock()
        self._deaths: list[str] = []
        self._peak_mb = {"VmData": 0, "VmRSS": 0, "VmHWM": 0}
        self.cluster = stack.enter_context(ProcessCluster(directory, self._launch, self.addrs))
        stopped = threading.Event()
        watcher = threading.Thread(target=self._watch, args=(stopped,))
        watcher.start()
        stack.callback(watcher.join)
        stack.callback(stopped.set)

    def run_beside(self, node_id: int, command: Sequence[str]) -> Process:
        """Starts a process that sees the node's volume at `logs`."""
        return self._stack.enter_context(Process([*self._containers[node_id].enter, *command], self._directory))

    def volume(self, node_id: int) -> Path:
        """Returns the node's `logs` for this process. SQLite cannot open this path, so give it to `run_beside`."""
        return self._containers[node_id].volume

    def _launch(self, node: ProcessNode) -> Launch:
        launch = self._program(node)
        limited = ["sh", "-c", f'{self._ulimits} && exec "$@"', "sh"]
        return replace(launch, command=[*self._containers[node.id].enter, *limited, *launch.command])

    def kill(self, node_id: int) -> None:
        """Kills a node after a last look at its peak memory. The others may be too full to settle."""
        self.check_alive()
        self.cluster[node_id].kill(settle=False)

    def _memory_kb(self, process: Process) -> dict[str, int]:
        """Returns nothing for a process that has ended."""
        with suppress(OSError):
            status = Path(f"/proc/{process.pid}/status").read_text()
            return {name: int(kb) for name, kb in re.findall(r"(VmData|VmRSS|VmHWM):\s+(\d+)", status)}
        return {}

    def mapped_mb(self, node_id: int) -> int:
        return self._memory_kb(self.cluster[node_id].process)["VmData"] >> 10

    def peak_mb(self, node_id: int) -> int:
        return self._memory_kb(self.cluster[node_id].process)["VmHWM"] >> 10

    def reset_peak_mb(self, node_id: int) -> int:
        """Lowers the node's peak to its current resident memory, and returns that."""
        self.check_alive()
        Path(f"/proc/{self.cluster[node_id].process.pid}/clear_refs").write_text("5")
        return self.peak_mb(node_id)

    def _watch(self, stopped: threading.Event) -> None:
        while not stopped.wait(0.02):
            self._enforce_limit()

    def _enforce_limit(self) -> None:
        with self._lock:
            for node in self.cluster.nodes:
                memory = self._memory_kb(node.process) if node.process.is_running() else {}
                if memory.get("VmHWM", 0) > self._memory_mb << 10:
                    self._deaths.append(f"node {node.id} was killed at {memory['VmHWM'] / 1024:.1f} MiB resident")
                    node.kill(settle=False)
                for name, size in memory.items():
                    self._peak_mb[name] = max(self._peak_mb[name], size >> 10)

    def check_alive(self) -> None:
        self._enforce_limit()
        self.cluster.check_no_exits()
        assert not self._deaths, self._deaths[0]

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        self._peak_mb.update(VmData=0, VmRSS=0)
        try:
            yield
        finally:
            mapped, resident, highest = self._peak_mb.values()
            print(f"{name}: {mapped} MiB mapped, {resident} MiB resident, at most {highest} MiB so far")
            self.check_alive()

    def wait_for_index(self, node_id: int, index: int) -> Status:
        def has_applied() -> bool:
            self.check_alive()
            with suppress(RaftError):
                return client.status(timeout=5).applied_index >= index
            return False

        with connect_blocking(self.addrs[node_id]) as client:
            eventually(f"node {node_id} to catch up", has_applied)
            return client.status(timeout=TIMEOUT)

    def snapshot(self, node_id: int) -> None:
        with connect_blocking(self.addrs[node_id]) as client:
            client.snapshot(timeout=TIMEOUT)
