"""Kit, class, SQL and adapter data that release 0.2.0 wrote opens with every value intact, and keeps working.

Names start with a stage: `snapshot` for values in the snapshots, and `log` for values that only the logs have.
"""

import sqlite3
import sys
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import BlockingClient, kit
from support.compat.recorded_checks_0_2_0 import (
    PORTS,
    QUOTA_BYTES,
    assert_three_equal_states,
    check_kit,
    check_rows,
    connected,
    fields,
)
from support.compat.released import load, recorded, restore, serving, typed, unpacked
from support.harness import ProcessCluster, script
from support.locations import PROGRAMS
from support.polling import TIMEOUT
from support.programs.recorded_shop import Sale, Shop
from support.running.child_environment import environment
from support.running.processes import run_command

pytestmark = pytest.mark.xdist_group("recorded members")

COMMIT = "f1f01b3"


# ---- the kit, under `raftify_cli serve`


def test_a_kit_cluster_opens_intact(tmp_path: Path) -> None:
    with (
        recorded(COMMIT, "service", PORTS["service"], tmp_path) as (directory, peers),
        serving(directory / "logs", peers),
    ):
        check_kit(peers, directory / "expected.json")
        with connected(*peers.values()) as client:
            assert client.status().quota.limit == QUOTA_BYTES
            assert_three_equal_states(client)


def test_a_backup_of_a_kit_cluster_restores_intact(tmp_path: Path) -> None:
    directory = unpacked(COMMIT, "service", tmp_path)
    peers = restore(directory / "service.snapshot", directory / "restored")
    with serving(directory / "restored", peers):
        check_kit(peers, directory / "backup.json")


# ---- a replicated class with kit parts


def running_shops(log_dir: Path, peers: dict[int, str]) -> ProcessCluster:
    return ProcessCluster(log_dir, script("recorded_shop.py", log_dir=str(log_dir)), peers)


def kit_of_shop(client: BlockingClient) -> kit.BlockingShared:
    return kit.on(client, queues="orders", channels="news", dicts="config", leases="locks").within(TIMEOUT)


def shop_contents(addr: str) -> Any:
    with connected(addr) as client:
        shared = kit_of_shop(client)
        return typed(
            [
                client.within(TIMEOUT).call(Shop.everything),
                fields(shared.queue("ship").jobs(), "number value"),
                fields(shared.dict("hours").scan(), "key value version"),
                fields(shared.list_channels(), "name messages"),
            ]
        )


def test_a_replicated_class_opens_intact(tmp_path: Path) -> None:
    with (
        recorded(COMMIT, "objects", PORTS["objects"], tmp_path) as (directory, peers),
        running_shops(directory / "logs", peers),
    ):
        for node_id, addr in peers.items():
            assert shop_contents(addr) == load(directory / "expected.json"), node_id
        with connected(*peers.values()) as client:
            quota = client.status().quota
            assert (quota.limit, quota.enforced) == (1000, True)
            client.set_state_quota(None)
            assert client.within(TIMEOUT).call(Shop.sell, Sale("item 0.9", datetime(2030, 1, 1), "new")) == 41
            assert [holder.value for holder in kit_of_shop(client).lock("door").holders()] == ["ann"]
            assert_three_equal_states(client)


def test_the_backup_of_a_repair_restores_intact(tmp_path: Path) -> None:
    directory = unpacked(COMMIT, "objects", tmp_path)
    (backup,) = directory.glob("logs/node-2/backups/before-repair-*.snapshot")
    peers = restore(backup, directory / "restored")
    with running_shops(directory / "restored", peers):
        assert shop_contents(*peers.values()) == load(directory / "before-repair.json")


# ---- SQL, under `raftify_cli serve --sql`


def check_database(log_dir: Path, peers: dict[int, str], answers: Path, next_id: int) -> None:
    sqlite_version, expected = load(answers)
    assert len(expected) == 8
    versions = ",".join(dict.fromkeys([sqlite_version, sqlite3.sqlite_version]))
    with serving(log_dir, peers, ["--sql", "--sql-setting", f"versions={versions}"]):
        check_rows(peers, expected, next_id)
    with closing(sqlite3.connect(log_dir / f"sql-{max(peers)}" / "data.db")) as file:
        assert file.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_an_sql_cluster_opens_intact(tmp_path: Path) -> None:
    with recorded(COMMIT, "sql", PORTS["sql"], tmp_path) as (directory, peers):
        for file in directory.glob("logs/sql-3/data.db*"):  # node 3 rebuilds it from its snapshot and its log
            file.unlink()
        check_database(directory / "logs", peers, directory / "expected.json", next_id=18)


def test_a_backup_of_an_sql_cluster_restores_intact(tmp_path: Path) -> None:
    directory = unpacked(COMMIT, "sql", tmp_path)
    peers = restore(directory / "sql.snapshot", directory / "restored")
    check_database(directory / "restored", peers, directory / "backup.json", next_id=10)


# ---- Celery, APScheduler, Django and limits


def test_the_data_of_the_adapters_opens_intact(tmp_path: Path) -> None:
    with (
        recorded(COMMIT, "adapters", PORTS["adapters"], tmp_path) as (directory, peers),
        serving(directory / "logs", peers),
    ):
        program = [sys.executable, str(PROGRAMS / "recorded_adapters.py"), f"raftify://{peers[1]}"]
        done = run_command(program, directory, environment(), timeout=4 * TIMEOUT)
    assert (done.returncode, done.stdout) == (0, "intact\n"), done.stderr
