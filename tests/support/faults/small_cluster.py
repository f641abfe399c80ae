"""A cluster of small nodes with a well-behaved client, and what an operator does to it."""

import json
import random
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from raftify_ffi import BlockingClient, QuotaExceeded, RaftError, Refused, Status, connect_blocking
from support.faults.limited_nodes import SERVE, SERVE_SQL, LimitedNodes
from support.faults.steady_clients import SteadyClient, SteadySqlClient
from support.harness import peer_list
from support.locations import PROGRAMS
from support.plugins.full_disks import Filler
from support.polling import TIMEOUT, eventually
from support.running.processes import CLI, Process, run_command

#: The exit code of `raftify_cli health`.
UNHEALTHY = 5
NAMES_A_WAY_OUT = re.compile(r"(?i)\b(delete|free|vacuum|end|close)\b")
SMALL_WRITE_BYTES = 16_000


def rejection_of(write: Callable[[], object]) -> str | None:
    """Returns the message if the write is rejected. It must name a way out."""
    try:
        write()
    except (QuotaExceeded, Refused) as error:
        if error.committed is not False or not NAMES_A_WAY_OUT.search(str(error)):
            raise
        return str(error)
    return None


class SmallCluster:
    """The steady client works from the start. No call of it may fail, except for writes while the cluster is `full`."""

    def __init__(
        self, directory: Path, stack: ExitStack, steady: SteadyClient, *, memory_mb: int, disk_mb: int, seed: int
    ) -> None:
        self.directory, self.steady, self.disk_bytes = directory, steady, disk_mb << 20
        self.random, self._stack = random.Random(seed), stack
        # After a failure, the threads end because their nodes and clients do.
        self._threads = stack.enter_context(ThreadPoolExecutor(8))
        self._tasks: list[Future[Any]] = []
        program = SERVE_SQL if isinstance(steady, SteadySqlClient) else SERVE
        self.nodes = LimitedNodes(directory, memory_mb, program, stack, disk_mb=disk_mb)
        self._connect()
        self.quota: int = self.wait("a quota", lambda: (quota := self.status().quota) and quota.limit)
        steady.prepare(self.quota)
        #: It is odd while the cluster may be full.
        self._epoch = 0
        self._stop = threading.Event()
        stack.callback(self._stop.set)
        self._worker = self.spawn(self._work)

    def _connect(self) -> None:
        self.client = self._client_of(*self.nodes.addrs)
        # These only ask for the status. After other calls, a client may have left a slow node for another one.
        self._monitors = {node_id: self._client_of(node_id) for node_id in self.nodes.addrs}
        self.steady.connect(self.client)

    def _client_of(self, *node_ids: int) -> BlockingClient:
        return self._stack.enter_context(connect_blocking(*(self.nodes.addrs[node_id] for node_id in node_ids)))

    def _work(self) -> None:
        while not self._stop.wait(0.05):
            self.steady.take_order(self._attempt)

    def _attempt(self, write: Callable[[], object]) -> bool:
        epoch = self._epoch
        rejection = rejection_of(write)
        assert not rejection or epoch % 2 or epoch != self._epoch, f"the steady client was rejected: {rejection}"
        return not rejection

    def spawn(self, function: Callable[..., Any], *args: Any) -> Future[Any]:
        self._tasks.append(task := self._threads.submit(function, *args))
        return task

    def wait(self, what: str, ask: Callable[[], Any], timeout: float = TIMEOUT) -> Any:
        """Like `eventually`, but fails as soon as a node or a task does."""

        def check_and_ask() -> Any:
            self.nodes.check_alive()
            for task in self._tasks:
                if task.done():
                    task.result()
            return ask()

        return eventually(what, check_and_ask, timeout)

    def run(self, name: str, *functions: Callable[[], object]) -> None:
        """Runs the functions concurrently. Afterwards, the steady client must get a write accepted."""
        began = time.monotonic()
        with self.nodes.phase(name), self._disks_on_failure():
            tasks = [self.spawn(function) for function in functions]
            self.wait(name, lambda: all(task.done() for task in tasks), 900)
            total = self.steady.total
            self.wait("the steady client to write", lambda: self._worker.done() or self.steady.total > total)
            print(f"{name} took {time.monotonic() - began:.0f} s")

    @contextmanager
    def _disks_on_failure(self) -> Iterator[None]:
        """Prints what each volume holds, because the volumes are gone once the test has ended."""
        try:
            yield
        except BaseException:
            for node_id in self.nodes.addrs:
                volume = self.nodes.volume(node_id)
                with suppress(OSError):
                    files = {file.name: file.stat().st_blocks >> 11 for file in volume.rglob("*") if file.is_file()}
                    print(f"node {node_id} has {shutil.disk_usage(volume).free >> 20} MiB free; MiB by file: {files}")
                with suppress(RaftError):
                    print(self._monitors[node_id].status(timeout=5))
            raise

    def run_program(self, name: str, *arguments: object) -> list[dict[str, Any]]:
        """Returns the JSON lines of a careless client."""
        command = [sys.executable, str(PROGRAMS / name), *map(str, arguments)]
        process, reports = self._stack.enter_context(Process(command, self.directory)), []
        while not reports or "called" not in reports[-1]:
            reports.append(json.loads(process.wait_for_line('{"', 900)))
            print(str(reports[-1])[:500])
        return reports

    def url(self, first: int, prefix: str = "") -> str:
        others = "&".join(f"node={addr}" for node_id, addr in self.nodes.addrs.items() if node_id != first)
        return f"raftify://{self.nodes.addrs[first]}{prefix and '/'}{prefix}?{others}"

    def status(self, node_id: int | None = None) -> Status:
        status = (self._monitors[node_id] if node_id else self.client).status(timeout=TIMEOUT)
        assert node_id in (None, status.node_id), status
        return status

    def leader(self) -> int:
        """Does not wait for the cluster to settle, because a node with a full disk applies nothing."""
        return self.wait("a leader", lambda: self.status().leader_id)

    def followers(self) -> list[int]:
        return self.random.sample(sorted(self.nodes.addrs.keys() - {self.leader()}), 2)

    def health(self) -> tuple[int, str]:
        done = run_command([*CLI, "health", ",".join(self.nodes.addrs.values()), "--timeout", "2"], self.directory)
        return done.returncode, done.stdout + done.stderr

    def wait_for_all_nodes(self) -> None:
        self.nodes.cluster.wait_settled()
        for node_id in self.nodes.addrs:
            self.wait(f"node {node_id} to report no error", lambda node_id=node_id: not self.status(node_id).error)

    @contextmanager
    def full(self) -> Iterator[None]:
        """The block may fill the cluster, and must end by taking the way out. Writes must then resume."""
        self._epoch += 1
        yield
        self.wait_for_all_nodes()
        self.wait("writes to resume", lambda: not self.add())
        self._epoch += 1

    def add(self, size: int = SMALL_WRITE_BYTES) -> str | None:
        """Adds data, and returns the message if that is rejected."""
        return rejection_of(lambda: self.steady.add(size))

    def grow_to(self, share_of_quota: float) -> None:
        while self.status(self.leader()).quota.size < self.quota * share_of_quota:
            self.steady.add(self.quota // 64)

    def fill_quota(self) -> str:
        """Returns the error that ends it."""
        for size in (self.quota // 64, SMALL_WRITE_BYTES):
            while not (rejection := self.add(size)):
                pass
        assert "quota" in rejection and "delete" in rejection.lower(), rejection
        return rejection

    def fill_disk(self, node_id: int, leave_bytes: int) -> None:
        """Another program uses the volume. Call it again to take the space that the node has freed."""
        Filler().fill_once(self.nodes.volume(node_id), leave_bytes)

    def free_disk(self, node_id: int) -> None:
        Filler().release(self.nodes.volume(node_id))

    def check_every_node(self) -> None:
        """Stops the steady client, and compares each node with its model."""
        self._stop.set()
        self._worker.result()
        self.wait_for_all_nodes()
        for addr in self.nodes.addrs.values():
            self.steady.check(f"raftify://{addr}?level=stale")
        verification = self.client.verify(timeout=TIMEOUT)
        assert not verification.differences and len(verification.last.compared) == 3, verification
        code, report = self.health()
        assert code == 0 or self.wait(f"a healthy cluster: {report}", lambda: self.health()[0] == 0)

    # ---- What an operator does while careless clients run. No write may be rejected because of it. ----

    def back_up(self) -> None:
        self.client.backup(backup := self.directory / "backup", timeout=TIMEOUT)
        backup.unlink()

    def back_up_every_node(self) -> None:
        for member in map(self._client_of, self.nodes.addrs):
            member.snapshot(timeout=TIMEOUT)
            member.backup(backup := self.directory / "backup", timeout=TIMEOUT)
            backup.unlink()
        assert not self.client.verify(timeout=TIMEOUT).differences

    def catch_up_from_a_snapshot(self) -> None:
        self.nodes.kill(follower := self.followers()[0])
        for _ in range(4):
            self.steady.rewrite()
        index = min(self._client_of(other.id).snapshot(timeout=TIMEOUT).index for other in self.nodes.cluster.running)
        self.nodes.cluster[follower].start()
        self.wait("the follower to have that snapshot", lambda: self.status(follower).snapshot_index >= index)
        self.wait_for_all_nodes()

    def fill_a_followers_disk(self) -> None:
        follower = self.followers()[0]

        def has_paused() -> str | None:
            self.fill_disk(follower, 0)
            self.steady.rewrite()
            return self.status(follower).error

        error = self.wait("the follower to report its full disk", has_paused)
        assert "disk" in error and NAMES_A_WAY_OUT.search(error), error
        code, report = self.health()
        assert code == UNHEALTHY and "disk" in report, report
        self.free_disk(follower)
        self.wait_for_all_nodes()

    # ---- Full states, each with its way out ----

    def fill_the_leaders_disk(self) -> None:
        """The followers have room, so one of them takes over."""
        short = self.leader()

        def has_handed_over() -> bool:
            self._run_short(short)
            return self.leader() != short

        with self.full():
            self.wait("the leader to hand over", has_handed_over)
            self.wait("a write to be accepted", lambda: not self.add())
            self.back_up()
            self.free_disk(short)

    def _run_short(self, node_id: int) -> None:
        """Leaves three quarters of the reserve, which is an eighth of a small disk."""
        self.fill_disk(node_id, self.disk_bytes // 8 * 3 // 4)

    def fill_both_followers_disks(self) -> None:
        short = self.followers()

        def is_rejected() -> str | None:
            for node_id in short:
                self._run_short(node_id)
            return self.add()

        self.steady.add(1 << 20)
        with self.full():
            rejection = self.wait("a write to be rejected", is_rejected)
            print(rejection)
            named = {
                int(one)
                for ids in re.findall(r"nodes? ((?:\d\b|, | and )+)", rejection)
                for one in re.findall(r"\d", ids)
            }
            assert "disk" in rejection and named & set(short), rejection
            self.steady.delete_added()
            self.back_up()
            for node_id in short:
                self.free_disk(node_id)

    def restore(self) -> None:
        """Restores a backup onto the same volumes, which keep as much of the old data as they have room for."""
        self.grow_to(0.7)
        self.client.backup(backup := self.directory / "backup", timeout=TIMEOUT)
        self.steady.delete_added()
        for node_id in self.nodes.addrs:
            self.nodes.kill(node_id)
        peers = peer_list(self.nodes.addrs)
        done = run_command([*CLI, "snapshot", "restore", "backup", "--peers", peers], self.directory, timeout=TIMEOUT)
        assert done.returncode == 0, done.stderr
        for node_id in self.nodes.addrs:
            volume = self.nodes.volume(node_id)
            old = list(volume.iterdir())
            (volume / "old").mkdir()
            for path in old:
                path.rename(volume / "old" / path.name)
            for file in sorted(file for file in (volume / "old").rglob("*") if file.is_file()):
                if shutil.disk_usage(volume).free < 3 * backup.stat().st_size + self.disk_bytes // 4:
                    file.unlink()
            shutil.move(self.directory / f"restored/node-{node_id}", volume)
        self.nodes.cluster.start()
        backup.unlink()
        self._connect()
        self.steady.add(SMALL_WRITE_BYTES)
        assert self.status().quota.size > self.quota * 0.65
        self.steady.take_order(self._attempt)
        self.check_every_node()
