"""Kit, class, SQL and adapter data that release 0.3.0 wrote opens with every value intact, and keeps working.

It has everything that the data of 0.2.0 has, so these tests extend the checks of `test_data_of_0_2_0.py`.
"""

from __future__ import annotations

import hashlib
import shutil
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import directories
import pytest
import test_data_of_0_2_0 as previous
from child_environment import environment
from cli_runner import raftify_cli
from locations import PROGRAMS
from processes import run_command
from recorded_archive import Archive, Visit
from released import TIMEOUT_S, load, members, restore, running_in_thread, typed, unpacked
from test_data_of_0_2_0 import LONG_S, QUOTA_BYTES, assert_three_equal_states, connected, fields

from raftify_ffi import BlockingClient, QuotaExceeded, kit

pytestmark = pytest.mark.xdist_group("recorded members")

#: The ports of each cluster's nodes, which are stored in its data.
PORTS = {
    "service": range(28441, 28444),
    "objects": range(28445, 28448),
    "sql": range(28449, 28452),
    "switched": previous.PORTS["sql"],
    "adapters": range(28453, 28454),
    "orm": range(28458, 28459),
}
PEERS = {name: members(ports) for name, ports in PORTS.items()}


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder with all clusters. They are unpacked together, because the archive has no index."""
    directory = unpacked("57dec56", "", tmp_path_factory.mktemp("released"))
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def ports() -> Iterator[None]:
    with directories.addresses(ports=[port for cluster in PORTS.values() for port in cluster]):
        yield


# ---- the kit


def new_contents(shared: kit.BlockingShared, stage: str) -> list[Any]:
    long_names = [f"{stage} has a name of more than forty bytes, which is stored as a hash: {end}" for end in "ab"]
    names = [f"new-{stage}-{end}" for end in ("cache", "late cache", "no cache", "empty cache", "windows")]
    tables = map(shared.dict, (*names, *long_names, f"{stage}-full:cache", f"{stage}-roomy:config"))
    queue = shared.queue(f"new-{stage}-queue")
    return [
        [
            [
                fields(table.scan(limit=None), "key value version"),
                list(table.contents()),
                (info := table.cache_info()) and info.max_size,
            ]
            for table in tables
        ],
        [shared.set(name).contents() for name in long_names],
        list(shared.dict(f"{stage}-full:data").contents()),
        [
            fields(queue.jobs(state), "number value attempts reason")
            for state in ("waiting", "delayed", "taken", "dead")
        ],
        shared.queue(f"{stage}-full:ticks").counts().waiting,
    ]


def kit_contents(shared: kit.BlockingShared, marks: dict[str, Any]) -> dict[str, Any]:
    contents = {f"new-{stage}": new_contents(shared, stage) for stage in marks}
    contents["quotas"] = [(one.prefix, one.quota) for one in shared.list_prefixes() if one.quota]
    return previous.kit_contents(shared, marks) | {name: typed(value) for name, value in contents.items()}


def check_new_state(shared: kit.BlockingShared, stage: str, mark: dict[str, Any]) -> None:
    """Checks the order of eviction, used windows, receipts, and that a full prefix is still full."""
    cache = shared.dict(f"new-{stage}-cache")
    by_age = [entry.key for entry in sorted(cache.scan(), key=lambda entry: entry.version)]
    for key in ("n1", "n2"):
        cache.set(key, bytes(999))
    assert set(cache.contents()) == {*by_age[2:], "n1", "n2"}

    windows = shared.dict(f"new-{stage}-windows")
    sliding = {"limit": 10, "previous": "sliding/7", "weight": 0.5, "ttl": LONG_S}
    assert [windows.hit_moving_window("moving", cost, limit=10, window=LONG_S) for cost in (4, 3)] == [False, True]
    assert [windows.hit_sliding_window("sliding/8", cost, **sliding) for cost in (3, 2)] == [False, True]

    queue = shared.queue(f"new-{stage}-queue")
    assert queue.done(kit.Receipt(*mark["receipt"]))
    assert queue.done(kit.Receipt(*mark["overdue"]), late=True)
    assert queue.put("again", idempotency_key="distant") == mark["distant"]
    assert [job.value for job in queue.take_many(10, timeout=0)] == ["overdue"]

    with pytest.raises(QuotaExceeded):
        shared.dict(f"{stage}-full:data").set("more", bytes(100_000))
    shared.dict(f"{stage}-roomy:config").set("more", bytes(100_000))


def check_kit(log_dir: Path, peers: dict[int, str], answers: Path) -> None:
    with running_in_thread(log_dir, peers, lambda _: kit.SharedState()), connected(*peers.values()) as client:
        previous.check_kit(peers, answers, kit_contents)
        for stage, mark in load(answers)[0].items():
            check_new_state(kit.on(client).within(TIMEOUT_S), stage, mark)
        if len(peers) > 1:
            assert client.status().quota.limit == QUOTA_BYTES
            assert_three_equal_states(client)


@pytest.mark.usefixtures("ports")
def test_a_kit_cluster_opens_intact(data: Path) -> None:
    check_kit(data / "service/logs", PEERS["service"], data / "service/expected.json")


def test_a_backup_of_a_kit_cluster_restores_intact(data: Path, tmp_path: Path) -> None:
    peers = restore(data / "service/service.snapshot", tmp_path / "restored")
    check_kit(tmp_path / "restored", peers, data / "service/backup.json")


# ---- a replicated class with tables


def cache_of_archive(client: BlockingClient) -> kit.BlockingDict[Any]:
    return kit.on(client, dicts="config").within(TIMEOUT_S).dict("pages")


def archive_contents(addr: str) -> Any:
    with connected(addr) as client:
        cached = fields(cache_of_archive(client).scan(), "key value version")
        return typed([client.within(TIMEOUT_S).call(Archive.everything), cached])


@pytest.mark.usefixtures("ports")
def test_a_replicated_class_opens_intact(data: Path) -> None:
    peers = PEERS["objects"]
    with running_in_thread(data / "objects/logs", peers, lambda _: Archive()), connected(*peers.values()) as client:
        for node_id, addr in peers.items():
            assert archive_contents(addr) == load(data / "objects/expected.json"), node_id
        call = client.within(TIMEOUT_S).call
        call(Archive.visit, "ann", 0, Visit(datetime(2055, 1, 2, tzinfo=timezone.utc), Decimal(1), "new"))
        recorded = [sign * 2 * 1000**power for sign in (1, -1) for power in range(5)]
        assert call(Archive.latest, "ann") == sorted([0, *recorded], reverse=True)
        cache_of_archive(client).set("new", bytes(200))
        assert list(cache_of_archive(client).contents()) == ["3.0", "4.3", "4.2", "4.1", "4.0", "new"]
        assert_three_equal_states(client)


def test_a_backup_of_an_older_class_version_restores_intact(data: Path, tmp_path: Path) -> None:
    peers = restore(data / "objects/objects.snapshot", tmp_path / "restored")
    with running_in_thread(tmp_path / "restored", peers, lambda _: Archive()):
        assert archive_contents(*peers.values()) == load(data / "objects/backup.json")


# ---- SQL


def rows_of(client: BlockingClient, statement: str) -> Any:
    """Returns the result of a statement. The answer `files` has the hashes of that table's large values."""
    if statement != "files":
        return previous.rows_of(client, statement)
    files = kit.SqliteStore.on(client).query("SELECT * FROM files ORDER BY 1", timeout=TIMEOUT_S)
    return typed([(name, hashlib.sha256(content).hexdigest()) for name, content in files])


def check_database(
    log_dir: Path, peers: dict[int, str], expected: dict[str, Any], next_id: int, *, has_switched: bool = False
) -> None:
    assert len(expected) >= 8
    files = {node_id: log_dir / f"sql-{node_id}" / "data.db" for node_id in peers}
    with running_in_thread(log_dir, peers, lambda node_id: kit.SqliteStore(files[node_id])):
        previous.check_rows(peers, expected, next_id, rows_of, began_with_statements=has_switched)
    with closing(sqlite3.connect(files[max(peers)])) as file:
        # A full check would evaluate the schema's expressions with another version of SQLite.
        assert file.execute("PRAGMA quick_check").fetchall() == [("ok",)]


@pytest.mark.usefixtures("ports")
@pytest.mark.parametrize("name", ["sql", "switched"])
def test_an_sql_cluster_opens_intact(data: Path, name: str) -> None:
    # Node 2 rebuilds its database from the snapshot and the log.
    for file in (data / name).glob("logs/sql-2/data.db*"):
        file.unlink()
    expected = load(data / name / "expected.json")
    check_database(data / name / "logs", PEERS[name], expected, next_id=18, has_switched=name == "switched")


def test_a_backup_of_an_sql_cluster_exports_and_restores_intact(data: Path, tmp_path: Path) -> None:
    backup, expected = data / "sql/sql.snapshot", load(data / "sql/backup.json")
    done = raftify_cli(tmp_path, "snapshot", "export", str(backup), "exported.db")
    assert done.returncode == 0, done.stderr
    users = "SELECT * FROM users ORDER BY 1, 2"
    with closing(sqlite3.connect(tmp_path / "exported.db")) as file:
        assert typed(file.execute(users).fetchall()) == expected[users]
    check_database(tmp_path / "restored", restore(backup, tmp_path / "restored"), expected, next_id=10)


def test_the_backup_of_the_switch_to_pages_restores_intact(data: Path, tmp_path: Path) -> None:
    peers = restore(data / "switched/logs/node-1/backups/before-repair-118.snapshot", tmp_path / "restored")
    check_database(tmp_path / "restored", peers, load(data / "switched/before-switch.json"), next_id=18)


# ---- Celery, APScheduler, limits, and Django with its ORM


@pytest.mark.usefixtures("ports")
def test_the_data_of_the_adapters_opens_intact(data: Path) -> None:
    from raftify_ffi.contrib.django.db import add_functions

    database = data / "orm/logs/sql-1/data.db"
    # The node rebuilds its database, which has an index on one of Django's functions.
    for file in database.parent.glob("data.db*"):
        file.unlink()
    with (
        running_in_thread(data / "adapters/logs", PEERS["adapters"], lambda _: kit.SharedState()),
        running_in_thread(
            data / "orm/logs", PEERS["orm"], lambda _: kit.SqliteStore(database, on_connect=add_functions)
        ),
    ):
        urls = [f"raftify://{PEERS[name][1]}" for name in ("adapters", "orm")]
        program = [sys.executable, str(PROGRAMS / "recorded_adapters.py"), *urls]
        done = run_command(program, data / "adapters", environment(), timeout=4 * TIMEOUT_S)
    assert (done.returncode, done.stdout) == (0, "intact\nintact with the additions of 0.3.0\n"), done.stderr
