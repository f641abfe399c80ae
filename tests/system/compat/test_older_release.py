"""Clusters of the previous release are upgraded one node at a time, while old and new clients use them.

`make test-older` builds that release from the repository's history. Elsewhere these tests are skipped.
"""

import json
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import connect_blocking, kit
from raftify_ffi._formats import NEWEST_FORMAT, SQL_FORMAT
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, Program, free_addrs, script, serve
from support.locations import PROGRAMS
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.processes import Process, run_command

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


def test_a_cluster_and_its_clients_are_upgraded_one_by_one(tmp_path: Path) -> None:
    older = older_environment()
    with ProcessCluster(tmp_path, script("older_node.py", environment=older)) as cluster, ExitStack() as running:
        peers = cluster.addrs
        program = [sys.executable, str(PROGRAMS / "older_client.py"), *peers.values()]
        clients = [running.enter_context(Process(program, tmp_path, release)) for release in (older, environment())]
        blocking = running.enter_context(connect_blocking(*peers.values()))
        numbers: list[int] = []

        def everybody_writes(when: str) -> None:
            for client in clients:
                # The client proposes each line twice: with a session, and without one.
                client.send_line(when)
                numbers.extend(int(client.wait_for_line(f" {when}").partition(" ")[0]) for _ in range(2))
            numbers.append(int(blocking.propose(when.encode(), timeout=TIMEOUT).partition(b" ")[0]))
            assert blocking.status(timeout=TIMEOUT).voters == (1, 2, 3)

        everybody_writes("before")
        for node_id in peers:
            cluster[node_id].restart(script("older_node.py"), graceful=True)
            everybody_writes(f"with-{node_id}")
        assert blocking.repair(2, timeout=TIMEOUT).source == 2
        assert blocking.verify(timeout=TIMEOUT).differences == ()
    # Each command was applied once, in the order of the answers.
    assert numbers == list(range(1, 21))


@pytest.mark.parametrize(("size", "upgraded"), [(3, 1), (3, 2), (5, 3)])
def test_a_mixed_cluster_survives_failed_leaders(tmp_path: Path, size: int, upgraded: int, failure: Failure) -> None:
    older = older_environment()
    cluster = ProcessCluster(tmp_path, script("older_node.py", environment=older), size)
    for node in cluster.nodes[:upgraded]:
        node.program = script("older_node.py")
    with cluster, cluster.connect(session=True) as client:
        numbers = [int(client.propose(b""))]
        for _ in range(4):
            leader = cluster.leader()
            failure.fail_process(leader.process)
            numbers.append(int(client.propose(b"")))
            leader.restart()
    assert numbers == [1, 2, 3, 4, 5]


def wait_for_format(addr: str, active: int, waiting_for: list[int]) -> None:
    """Waits until this node reports the library format, and the members that block a newer one."""
    deadline = time.monotonic() + TIMEOUT
    with connect_blocking(addr) as client:
        while True:
            found = client.status(timeout=TIMEOUT).format
            assert found is None or found.active <= active
            if found is not None and (found.active, list(found.waiting_for)) == (active, waiting_for):
                return
            assert time.monotonic() < deadline, found
            time.sleep(0.1)


@contextmanager
def upgraded_under_load(
    directory: Path,
    service: str,
    peers: dict[int, str],
    program: Callable[..., Program],
    prepare: Callable[[], object] = lambda: None,
) -> Iterator[dict[str, dict[str, Any]]]:
    """Upgrades a cluster of the previous release while an old and a new client write to it.

    `program` is called with the `environment` of a release.
    Yields the answers to all writes, by their kind and key, while the upgraded cluster runs.
    """
    releases = {"old": older_environment(), "new": environment()}
    with ProcessCluster(directory, program(environment=releases["old"]), peers) as cluster, ExitStack() as running:

        def wait_for_writes() -> None:
            for client in clients:
                client.send_line("")
            for client in clients:
                client.wait_for_line("progress")

        def restart(node_id: int, release: str) -> None:
            cluster[node_id].stop()
            wait_for_writes()
            cluster[node_id].start(program(environment=releases[release]))
            wait_for_writes()

        def snapshot(node_id: int) -> None:
            with connect_blocking(peers[node_id]) as client:
                client.snapshot(timeout=TIMEOUT)

        prepare()
        load = [sys.executable, str(PROGRAMS / "older_load.py"), service]
        clients = [
            running.enter_context(Process([*load, name, *peers.values()], directory, release))
            for name, release in releases.items()
        ]
        wait_for_writes()

        with connect_blocking(peers[1]) as first:
            found = first.status(timeout=TIMEOUT).format
        assert found is not None
        old_format = found.active
        new_format = SQL_FORMAT if service == "sql" else NEWEST_FORMAT
        keeps_format = old_format == new_format

        # Node 1 starts from a snapshot of the old release, and the others replay their whole logs.
        snapshot(1)
        restart(1, "new")
        wait_for_format(peers[1], old_format, waiting_for=[] if keeps_format else [2, 3])
        # While the old format is active, the old release can read what the new one wrote.
        snapshot(1)
        restart(1, "old")
        restart(1, "new")
        restart(2, "new")
        wait_for_format(peers[2], old_format, waiting_for=[] if keeps_format else [3])
        restart(3, "new")
        for addr in peers.values():
            wait_for_format(addr, new_format, waiting_for=[])
        # Node 1 restarts from a snapshot in the new format, and node 2 replays across the change of format.
        snapshot(1)
        restart(1, "new")
        restart(2, "new")
        if keeps_format:
            # The format has not changed, so even a fully upgraded cluster can roll back.
            restart(1, "old")

        results: dict[str, dict[str, Any]] = {}
        for client in clients:
            client.close_input()
        for client in clients:
            for kind, answers in json.loads(client.wait_for_line("results {").partition(" ")[2]).items():
                results.setdefault(kind, {}).update(answers)
        yield results


def is_sequence(numbers: Any) -> bool:
    """Returns whether the numbers are 1, 2, 3 and so on in any order, with no gap and no duplicate."""
    return sorted(numbers) == list(range(1, len(numbers) + 1))


def test_a_kit_cluster_is_upgraded_under_load(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    with upgraded_under_load(tmp_path, "kit", peers, serve) as results:
        assert is_sequence(results["counter"].values())
        # Each job was put once and processed once, by either client.
        assert sorted(results["queue"].values()) == sorted(results["queue"])
        counts, tokens = zip(*sorted(results["lock"].values()))
        assert is_sequence(counts)
        assert list(tokens) == sorted(set(tokens))
        for addr in peers.values():
            with kit.connect_blocking(addr) as unlimited:
                shared = unlimited.within(TIMEOUT)
                assert shared.counter("total").value() == len(results["counter"])
                assert shared.dict("guarded").get("count") == len(counts)
                assert not any(shared.queue("jobs").counts())
                keys = shared.dict("keys")
                assert keys.contents().keys() == results["dict"].keys()
                # A write that was applied twice would have a later version than the acknowledged one.
                for key, version in results["dict"].items():
                    assert keys.entry(key) == (key.upper(), version)


SCHEMA = """
CREATE TABLE events (id INTEGER PRIMARY KEY AUTOINCREMENT, key TEXT, drawn INTEGER);
CREATE INDEX events_by_key ON events (key);
CREATE TABLE total (count INTEGER);
CREATE TABLE ledger (count INTEGER, key TEXT);
INSERT INTO total VALUES (0);
"""


def test_an_sql_cluster_is_upgraded_under_load(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))

    def create_tables() -> None:
        with connect_blocking(*peers.values()) as client:
            kit.SqliteStore.on(client).executescript(SCHEMA, timeout=TIMEOUT)

    with upgraded_under_load(tmp_path, "sql", peers, partial(script, "older_sql_node.py"), create_tables) as results:
        events = sorted((number, key, drawn) for key, (number, drawn) in results["insert"].items())
        ledger = sorted((count, key) for key, count in results["transaction"].items())
        assert is_sequence([row[0] for row in events])
        assert is_sequence([row[0] for row in ledger])
        for node_id, addr in peers.items():
            with connect_blocking(addr) as client:
                database = kit.SqliteStore.on(client)
                assert database.query("SELECT * FROM events ORDER BY id", timeout=TIMEOUT) == events, node_id
                assert database.query("SELECT * FROM ledger ORDER BY count", timeout=TIMEOUT) == ledger, node_id
                assert database.query("SELECT * FROM total", timeout=TIMEOUT) == [(len(ledger),)], node_id
    for node_id in peers:
        with closing(sqlite3.connect(tmp_path / f"{node_id}.db")) as file:
            assert file.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_fencing_tokens_rise_when_both_releases_restore_and_run_the_same_data(tmp_path: Path) -> None:
    older, current = older_environment(), environment()
    (addr,) = free_addrs(1)
    cli, peers = [sys.executable, "-m", "raftify_ffi.cli"], ["--peers", f"1={addr}"]
    tokens: list[int] = []

    def run(release: dict[str, str], *args: str) -> str:
        done = run_command([*cli, *args], tmp_path, release)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def take_lock(release: dict[str, str], log_dir: str) -> None:
        with ProcessCluster(tmp_path, serve("--log-dir", log_dir, environment=release), {1: addr}):
            if not tokens:
                run(release, "snapshot", "save", addr, "backup")
            tokens.append(int(run(release, "lock", addr, f"lock-{len(tokens)}", "--", "printenv", "RAFTIFY_TOKEN")))

    take_lock(older, "first")
    run(older, "snapshot", "restore", "backup", *peers, "--into", "restored")
    take_lock(older, "restored")

    run(current, "recover", "restored/node-1", *peers, "--into", "recovered", "--yes")
    take_lock(older, "recovered")
    take_lock(current, "recovered")

    run(current, "snapshot", "restore", "backup", *peers, "--into", "again")
    take_lock(older, "again")
    take_lock(current, "again")
    assert tokens == sorted(set(tokens))
