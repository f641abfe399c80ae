"""Records what release 0.2.0, which reset `changes()` in upserts, left behind. `cluster/compat/test_zeroed_changes.py` opens it.

Run `python -m support.compat.zeroed_changes` in `tests/`, with that release installed. It writes three clusters in which nodes have
stopped, and a log with the leader's results.
"""

import asyncio
import contextlib
import json
import random
import sqlite3
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from raftify_ffi import Config, Raft, RaftConfig, RaftError, __version__
from raftify_ffi._sql.commands import write_statement
from raftify_ffi._sql.format import Action, write_request
from raftify_ffi.kit import SqliteStore
from support.compat import directories
from support.locations import DATA
from support.polling import TIMEOUT
from support.sql.store_driver import opened

ARCHIVE = DATA / "zeroed_changes.tar.xz"
PORTS = range(28431, 28434)
PEERS = {node_id: f"127.0.0.1:{port}" for node_id, port in enumerate(PORTS, start=1)}
SCHEMA = "CREATE TABLE visits (name, number); CREATE TABLE stock (name PRIMARY KEY, number)"


def upsert(table: str, name: str = "home") -> list[Any]:
    return [
        (f"UPDATE {table} SET number = number + 1 WHERE name = ?", [name]),
        (f"INSERT INTO {table} SELECT ?, 1 WHERE changes() = 0", [name]),
    ]


def member(directory: Path, node_id: int, versions: list[str] | None = None) -> Raft[SqliteStore]:
    config = Config(log_dir=str(directory / str(node_id)), tick_interval=0.03, raft_config=RaftConfig(election_tick=30))
    return Raft.build(
        node_id, PEERS[node_id], SqliteStore(directory / f"{node_id}.db", versions=versions), config, PEERS
    )


async def record_cluster(directory: Path, restarted: tuple[int, ...], stopping: tuple[int, ...]) -> None:
    """Runs upserts on node 1 as the leader, until the nodes in `stopping` have stopped."""
    nodes = {node_id: member(directory, node_id) for node_id in PEERS}
    await asyncio.gather(*(node.run() for node in nodes.values()))
    db = SqliteStore.on(nodes[1])
    await db.executescript(SCHEMA, timeout=TIMEOUT)
    await nodes[1].transfer_leader(1, timeout=TIMEOUT)
    for _ in range(3):
        await db.transaction(upsert("visits"), timeout=TIMEOUT)
    for node_id in restarted:
        await SqliteStore.on(nodes[node_id]).query("SELECT 1", timeout=TIMEOUT)
        await nodes[node_id].close()
        nodes[node_id] = member(directory, node_id)
        await nodes[node_id].run()
        await SqliteStore.on(nodes[node_id]).query("SELECT 1", timeout=TIMEOUT)
    for _ in range(2 if restarted else 3):
        with contextlib.suppress(RaftError):
            await db.transaction(upsert("visits" if restarted else "stock"), timeout=TIMEOUT)
    for node_id in stopping:
        try:
            await nodes[node_id].wait(timeout=TIMEOUT)
        except RaftError as error:
            print(directory.name, node_id, type(error).__name__, error)
    assert [node_id for node_id, node in nodes.items() if node.is_finished()] == list(stopping)
    await asyncio.gather(*(node.close() for node in nodes.values()))


async def record_log(directory: Path) -> None:
    """Runs upserts in commands and interactive transactions, on a leader that restarts at times."""
    dice, results = random.Random(0), []
    tables = [f"t{number}" for number in range(4)]
    async with opened(directory / "leader.db") as db:
        schema = [f"CREATE TABLE {table} (name, number)" for table in (*tables, "moves")]
        schema += ["CREATE TABLE once (name PRIMARY KEY)", "INSERT INTO once VALUES ('taken')"]
        await db.run(schema)
        for number in range(80):
            steps = [
                one for _ in range(dice.choice((1, 2, 3))) for one in upsert(dice.choice(tables), dice.choice("ab"))
            ]
            if number % 10 == 5:  # succeeds only if `changes()` is wrong
                steps = [
                    ("INSERT INTO moves VALUES (1, 1)", []),
                    ("INSERT INTO once SELECT 'taken' WHERE changes()", []),
                ]
                await db.run(steps)
            if number % 10 == 7:
                steps = upsert("t0", "a")
                steps.insert(1, ("EXPLAIN DELETE FROM moves", []))
            if number % 10 == 7 or (number % 10 != 5 and dice.random() < 0.3):
                id = b"%d" % number
                await db.propose(write_request(id, 1, Action.BEGIN))
                for at, step in enumerate(steps, start=2):
                    await db.propose(write_request(id, at, Action.RUN, write_statement(*step)))
                await db.propose(write_request(id, len(steps) + 2, Action.COMMIT))
            else:
                await db.run(steps)
            results.append([len(db.log), {table: await db.ask(f"SELECT * FROM {table}") for table in tables}])
            if number % 5 == 4:
                await db.restart()
        log = {"entries": [entry.hex() for entry in db.log], "states": results}
    for file in directory.iterdir():
        file.unlink()
    (directory / "log.json").write_text(json.dumps(log))


async def record(directory: Path) -> None:
    await record_cluster(directory / "failed_followers", restarted=(), stopping=(2, 3))
    await record_cluster(directory / "diverged_follower", restarted=(3,), stopping=(3,))
    await record_cluster(directory / "diverged_leader", restarted=(2, 3), stopping=(1,))
    await record_log(directory / "log")
    (directory / "log" / "sqlite").write_text(sqlite3.sqlite_version)


if __name__ == "__main__":
    assert __version__ == "0.2.0"
    with tempfile.TemporaryDirectory() as made, directories.addresses(ports=PORTS):
        asyncio.run(record(Path(made)))
        with tarfile.open(ARCHIVE, "w:xz", format=tarfile.GNU_FORMAT) as packed:
            packed.add(made, "released")
