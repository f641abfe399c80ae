"""The guarantees of `local=`, checked against a history of real processes while the local node suffers."""

import json
import os
import random
import shutil
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

from raftify_ffi import RaftError, connect_blocking, dbapi
from raftify_ffi.testing._links import Links
from support.harness import Launch, ProcessCluster, ProcessNode, peer_list, serve, url_of
from support.locations import PROGRAMS
from support.polling import TIMEOUT, eventually
from support.running.child_environment import environment
from support.running.cli_runner import raftify_cli
from support.running.processes import Process, free_ports
from support.sql.local_read_checks import MAX_BARRIER_AGE_S, MISTAKES, SCHEMA, WRITER, Read, Write, violations

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(900)]

LOCAL, OTHERS = 3, (1, 2)
READERS = ("first", "second")


class World:
    """Three SQL nodes, a process that writes, and two that also read the file of node 3."""

    def __init__(self, stack: ExitStack, directory: Path, kit_url: str, seed: int, mistake: str = "") -> None:
        self._stack, self._directory, self._kit_url, self._mistake = stack, directory, kit_url, mistake
        self.choices = random.Random(seed)
        self._ports = dict(enumerate(free_ports(3), start=1))
        self._links = stack.enter_context(closing(Links(self._ports)))
        self._url = url_of(self._links.addrs.values())
        self._clients: dict[str, Process] = {}
        self._files = {name: stack.enter_context((directory / name).open("a+b")) for name in (WRITER, *READERS)}
        self._events: dict[str, list[Read | Write]] = {name: [] for name in self._files}
        self._restores: list[tuple[float, float]] = []
        self._cluster = stack.enter_context(ProcessCluster(directory, self._launch, self._links.addrs))
        with closing(dbapi.connect(self._url)) as db:
            db.executescript(SCHEMA)
        for name in self._files:
            self._start_client(name)
        self.wait_for_local_reads()

    def _launch(self, node: ProcessNode) -> Launch:
        options = ["--sql", "--on-connect=support.sql.local_read_checks:add_functions", "--sql-setting=idle_timeout=2s"]
        settings = {"listen_addr": self._addr(node.id), "snapshot_entries": 300, "trailing_entries": 10}
        return serve(*options, environment=environment(), **settings)(node)

    def _start_client(self, name: str) -> None:
        command = [sys.executable, str(PROGRAMS / "local_reads_client.py"), name, str(self.choices.random())]
        command += [self._url, self._kit_url, *([] if name == WRITER else [self._addr(LOCAL), self._mistake])]
        self._clients[name] = self._stack.enter_context(Process(command, self._directory, environment()))

    def _addr(self, node_id: int) -> str:
        return f"127.0.0.1:{self._ports[node_id]}"

    def _admin(self, node_id: int = OTHERS[0]):
        return closing(connect_blocking(f"raftify://{self._addr(node_id)}?timeout={TIMEOUT}"))

    def _execute(self, sql: str) -> None:
        """Repeats a statement that an election has interrupted."""

        def succeeds() -> bool:
            with closing(dbapi.connect(self._url, isolation_level=None)) as db:
                try:
                    return bool(db.execute(sql))
                except sqlite3.OperationalError as error:
                    if not error.retryable and error.committed is not None:
                        raise
                    return False

        eventually(sql, succeeds)

    # ---- the history ---------------------------------------------------------------------------------------------------

    def events(self, *names: str) -> list[Read | Write]:
        for name, file in self._files.items():
            data = file.read()
            whole, _, partial = data.rpartition(b"\n")
            file.seek(-len(partial), os.SEEK_CUR)
            for kind, *fields in map(json.loads, whole.splitlines()):
                self._events[name].append({"Read": Read, "Write": Write}[kind](*fields))
        return [event for name in names or self._files for event in self._events[name]]

    def violations(self) -> list[str]:
        return list(violations(self.events(), self._restores))

    def _wait_until(self, what: str, holds: Callable[[], object]) -> None:
        def checked() -> object:
            for client in self._clients.values():
                assert client.is_running(), client.text()
            return holds()

        eventually(what, checked)

    def _wait_for(
        self, count: int, what: str, names: tuple[str, ...], counts: Callable[[Read | Write], object]
    ) -> None:
        """Waits until each of these clients has recorded `count` more events of a kind."""
        now = time.monotonic()
        for name in names:
            self._wait_until(
                f"{count} {what} of {name}",
                lambda name=name: (
                    sum(event.ended > now and bool(counts(event)) for event in self.events(name)) >= count
                ),
            )

    def wait_for_writes(self, count: int = 10) -> None:
        self._wait_for(count, "writes", (WRITER,), lambda event: isinstance(event, Write))

    def wait_for_progress(self) -> None:
        """Waits for writes, and then for queries that are so much later that they must see them."""
        self.wait_for_writes()
        later = time.monotonic() + MAX_BARRIER_AGE_S
        self._wait_for(10, "queries", READERS, lambda event: isinstance(event, Read) and event.since > later)

    def wait_for_local_reads(self) -> None:
        self.wait_for_writes()
        self._wait_for(25, "local queries", READERS, lambda event: isinstance(event, Read) and event.is_local)

    def local_share(self) -> float:
        reads = [event.is_local for event in self.events(*READERS) if isinstance(event, Read)]
        return sum(reads) / len(reads)

    # ---- the faults ----------------------------------------------------------------------------------------------------

    @contextmanager
    def _down(self, node_id: int) -> Iterator[None]:
        self._cluster[node_id].kill(settle=False)
        yield
        self._cluster[node_id].start()

    @contextmanager
    def _paused(self, process: Process) -> Iterator[None]:
        process.pause()
        yield
        process.resume()

    def _lead(self, node_id: int) -> None:
        with self._admin() as client, suppress(RaftError):  # an election can interfere, and a learner cannot lead
            client.transfer_leader(node_id)

    def kill_local_node(self) -> None:
        with self._down(LOCAL):
            self.wait_for_progress()

    def kill_other_node(self) -> None:
        self._lead(node_id := self.choices.choice(OTHERS))
        with self._down(node_id):
            self.wait_for_progress()

    def pause_local_node(self) -> None:
        with self._paused(self._cluster[LOCAL].process):
            self.wait_for_progress()

    def partition(self) -> None:
        with self._links.cut([[LOCAL]]):
            self.wait_for_progress()

    def partition_local_leader(self) -> None:
        self._lead(LOCAL)
        self.wait_for_local_reads()
        self.partition()

    def lag(self) -> None:
        """Cuts the node off briefly and often, so that its file is old while barriers are still young."""
        self._lead(OTHERS[0])
        for _ in range(5):
            self.wait_for_local_reads()
            with self._links.cut([[LOCAL]]):
                self.wait_for_writes()

    def catch_up_from_snapshot(self) -> None:
        with self._down(LOCAL) if self.choices.random() < 0.5 else self._links.cut([[LOCAL]]):
            self.wait_for_writes(30)
            for node_id in OTHERS:
                with self._admin(node_id) as client:
                    client.snapshot()

    def lose_file(self) -> None:
        with self._down(LOCAL):
            for path in (self._directory / f"logs/sql-{LOCAL}").iterdir():
                path.unlink()

    def vacuum(self) -> None:
        self._execute("VACUUM")

    def repair(self) -> None:
        with self._admin() as client:
            client.repair(self.choices.choice(OTHERS), timeout=TIMEOUT)

    def restore(self) -> None:
        """Goes back to a backup. The new cluster has the addresses of the old one, and may get its files too."""
        backup, logs = self._directory / f"backup-{len(self._restores)}", self._directory / "logs"
        with self._admin() as client:
            client.backup(backup)
        self.wait_for_local_reads()
        began = time.monotonic()
        self._cluster.kill()
        for path in list(logs.glob(self.choices.choice(["node-*", "*"]))):
            shutil.rmtree(path)
        peers = peer_list(self._cluster.addrs)
        done = raftify_cli(self._directory, "snapshot", "restore", str(backup), "--peers", peers)
        assert done.returncode == 0, done.stderr
        for path in list((self._directory / "restored").iterdir()):
            path.rename(logs / path.name)
        (self._directory / "restored").rmdir()
        self._cluster.start()
        self.wait_for_progress()  # a connection that has missed the change now reads values that are too low
        self._execute("UPDATE counter SET value = value + 1000000")
        self._restores.append((began, time.monotonic()))

    def become_learner(self) -> None:
        self._lead(OTHERS[0])
        with self._admin() as client:
            client.members.demote(LOCAL)
            self.wait_for_local_reads()
            self.partition()
            self.wait_for_local_reads()
            client.members.promote(LOCAL)

    def kill_reader(self) -> None:
        self._clients[name := self.choices.choice(READERS)].kill()
        self._start_client(name)

    def pause_reader(self) -> None:
        with self._paused(self._clients[self.choices.choice(READERS)]):
            self.wait_for_writes(30)


FAULTS = [
    *(World.kill_local_node, World.kill_other_node, World.pause_local_node, World.kill_reader, World.pause_reader),
    *(World.partition, World.partition_local_leader, World.lag, World.become_learner),
    *(World.catch_up_from_snapshot, World.lose_file, World.vacuum, World.repair, World.restore),
]


@pytest.mark.parametrize("seed", range(1))
def test_local_reads_keep_their_guarantees(tmp_path: Path, kit_url: str, seed: int) -> None:
    with ExitStack() as stack:
        world = World(stack, tmp_path, kit_url, seed)
        for fault in world.choices.sample(FAULTS, len(FAULTS)):
            print(fault.__name__)
            fault(world)
            world.wait_for_local_reads()
            assert world.violations()[:5] == []
        assert world.local_share() > 1 / 3


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_skipped_barrier_is_found(tmp_path: Path, kit_url: str, mistake: str) -> None:
    with ExitStack() as stack:
        world = World(stack, tmp_path, kit_url, 0, mistake)

        def is_found() -> bool:
            world.partition()
            world.wait_for_local_reads()
            return any(f"known before {mistake}" in violation for violation in world.violations())

        eventually(f"a query misses a write from before {mistake}", is_found, 5 * TIMEOUT)
