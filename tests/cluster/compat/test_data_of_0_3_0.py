"""Kit, class, SQL and adapter data that release 0.3.0 wrote opens with every value intact, and keeps working.

It has everything that the data of 0.2.0 has, so these tests extend the checks of `recorded_checks_0_2_0.py`.
"""

import hashlib
import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import BlockingClient, kit
from support.compat import recorded_checks_0_2_0 as previous
from support.compat.recorded_archive import Archive, Visit
from support.compat.recorded_checks_0_2_0 import assert_three_equal_states, connected, fields
from support.compat.recorded_checks_0_3_0 import PEERS, check_kit
from support.compat.recorded_checks_0_3_0 import data as data
from support.compat.recorded_checks_0_3_0 import ports as ports
from support.compat.released import load, restore, running_in_thread, typed
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli

pytestmark = pytest.mark.xdist_group("recorded members")


# ---- the kit


@pytest.mark.usefixtures("ports")
def test_a_kit_cluster_opens_intact(data: Path) -> None:
    check_kit(data / "service/logs", PEERS["service"], data / "service/expected.json")


def test_a_backup_of_a_kit_cluster_restores_intact(data: Path, tmp_path: Path) -> None:
    peers = restore(data / "service/service.snapshot", tmp_path / "restored")
    check_kit(tmp_path / "restored", peers, data / "service/backup.json")


# ---- a replicated class with tables


def cache_of_archive(client: BlockingClient) -> kit.BlockingDict[Any]:
    return kit.on(client, dicts="config").within(TIMEOUT).dict("pages")


def archive_contents(addr: str) -> Any:
    with connected(addr) as client:
        cached = fields(cache_of_archive(client).scan(), "key value version")
        return typed([client.within(TIMEOUT).call(Archive.everything), cached])


@pytest.mark.usefixtures("ports")
def test_a_replicated_class_opens_intact(data: Path) -> None:
    peers = PEERS["objects"]
    with running_in_thread(data / "objects/logs", peers, lambda _: Archive()), connected(*peers.values()) as client:
        for node_id, addr in peers.items():
            assert archive_contents(addr) == load(data / "objects/expected.json"), node_id
        call = client.within(TIMEOUT).call
        call(Archive.visit, "ann", 0, Visit(datetime(2055, 1, 2, tzinfo=UTC), Decimal(1), "new"))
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
    files = kit.SqliteStore.on(client).query("SELECT * FROM files ORDER BY 1", timeout=TIMEOUT)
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
