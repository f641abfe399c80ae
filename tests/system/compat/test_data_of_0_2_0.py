"""Kit, class, SQL and adapter data that release 0.2.0 wrote opens with every value intact, and keeps working.

Names start with a stage: `snapshot` for values in the snapshots, and `log` for values that only the logs have.
"""

from __future__ import annotations

import json
import math
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from child_environment import environment
from locations import PROGRAMS
from polling import eventually
from processes import Process, run_command
from programs.recorded_shop import Sale, Shop
from released import TIMEOUT_S, load, recorded, restore, serving, typed, unpacked

from raftify_ffi import BlockingClient, connect_blocking, kit

pytestmark = pytest.mark.xdist_group("recorded members")

COMMIT = "f1f01b3"
#: The ports of each cluster's nodes, which are stored in its data.
PORTS = {
    "service": range(28401, 28404),
    "objects": range(28405, 28408),
    "sql": range(28409, 28412),
    "adapters": range(28413, 28414),
}
#: The TTL of the recorded leases, and the interval of the recorded timers.
LONG_S = 9e8
QUOTA_BYTES = 888_000_000


def fields(rows: Iterable[Any], names: str) -> list[list[Any]]:
    """Returns only the fields that the release had."""
    return [[getattr(row, name) for name in names.split()] for row in rows]


@contextmanager
def connected(*addrs: str) -> Iterator[BlockingClient]:
    with connect_blocking(*addrs) as client:
        eventually("a leader is known", lambda: client.status(timeout=TIMEOUT_S).leader_id)
        yield client


def assert_three_equal_states(client: BlockingClient) -> None:
    result = client.verify(timeout=TIMEOUT_S)
    assert (result.differences, len(result.last.compared)) == ((), 3), result.last.skipped


# ---- the kit, under `raftify_cli serve`


@dataclass
class User:
    name: str
    born: date
    credit: Decimal
    admin: bool = False


def dict_contents(table: kit.BlockingDict[Any], since: int) -> list[Any]:
    changes: list[Any] = []
    with table.changes(since=since) as feed:
        # The last change is the expiry of the key "short".
        while not changes or (changes[-1].key, changes[-1].deleted) != ("short", True):
            changes.append(feed.next(timeout=TIMEOUT_S))
    return [
        fields(table.scan(limit=None), "key value version"),
        list(table.contents()),
        table.size(),
        {key: 0 < table.ttl(key) < math.inf for key in ("text", "float", "hits", "debt", "old:0", "old:1")},
        fields(changes, "key value version deleted"),
    ]


def kit_contents(shared: kit.BlockingShared, marks: dict[str, Any]) -> dict[str, Any]:
    """Returns everything that queries show. `marks` has one entry for each stage."""
    contents: dict[str, Any] = {
        "locks": fields(shared.locks(), "name token"),
        "leases": fields(shared.list_locks(), "name holders waiters token"),
        "channels": fields(shared.list_channels(), "name messages size"),
        "prefix": dict(shared.dict("shop:config").contents()),
        "limiters": fields(shared.list_limiters(), "name rate burst"),
    }
    for stage, mark in marks.items():
        queues = [shared.queue(f"{stage}-{name}") for name in ("queue", "a", "b", "direct")]
        states = ("waiting", "delayed", "taken", "dead")
        jobs = [job for queue in queues for state in states for job in queue.jobs(state)]
        timers = [shared.timers.get(f"{stage}-{name}") for name in ("every", "at")]
        contents[stage] = [
            *dict_contents(shared.dict(f"{stage}-dict"), mark["since"]),
            shared.dict(f"{stage}-users", User).get("ann"),
            shared.counter(f"{stage}-counter").value(),
            set(shared.set(f"{stage}-set").contents()),
            fields(jobs, "number value state priority attempts max_attempts reason"),
            fields(queues[0].dead_letters(), "number value attempts reason"),
            fields(shared.list_queues(stage), "name waiting delayed taken dead workers oldest_at"),
            fields(timers, "name queue schedule tz next overlap priority attempts value"),
            fields([shared.timers.get(f"cron-{stage}")], "schedule tz"),
            shared.election(f"{stage}-election").leader(),
            shared.group(f"{stage}-group").members(),
        ]
    return {name: typed(value) for name, value in contents.items()}


def check_dict(table: kit.BlockingDict[Any]) -> None:
    newest = max(entry.version for entry in table.scan(limit=None))
    assert table.set("float", 0.2, if_version=table.entry("float").version) > newest
    assert table.increment("hits") == 2**40 + 2
    assert table.ttl("hits") < math.inf


def check_queues(client: BlockingClient, shared: kit.BlockingShared, stage: str, mark: dict[str, Any]) -> None:
    """Checks idempotency keys, the order of jobs, a held job, a dead letter, an idle worker and the timers."""
    queue = shared.queue(f"{stage}-queue")
    assert queue.put("again", idempotency_key=f"{stage}-order-17") == mark["once"]
    jobs = queue.take_many(10, timeout=0)
    assert fields(jobs, "value attempt") == [["high", 1], ["second try", 2], ["once", 1], [b"low", 1]]
    number, token = mark["held"]
    assert jobs[0].token > token
    assert client.at("queues").call(kit.Queues.done, f"{stage}-queue", number, token)
    assert queue.revive(queue.dead_letters()[0].number)
    assert queue.take(timeout=0).value == {"to": "dead"}
    assert shared.queue(f"{stage}-fired").take(timeout=0).value == "rang"
    alternating = shared.queues([f"{stage}-a", f"{stage}-b"], round_robin=True)
    assert [job.value for job in alternating.take_many(4, timeout=0)] == [7, 8, 9, 10]
    assert shared.queue(f"{stage}-typed", User).take(timeout=0).value == User("Bob", date(2001, 1, 1), Decimal(0), True)
    shared.queue(f"{stage}-idle").put("for the idle worker", attempts=5000)
    assert shared.queue(f"{stage}-idle").counts().taken == 1
    # Setting a timer to its current schedule changes nothing.
    timed = {"queue": f"{stage}-timed", "value": {"n": stage}, "priority": 2, "overlap": False}
    assert not shared.timers.every(f"{stage}-every", LONG_S, **timed)
    in_kolkata = shared.timers.get(f"cron-{stage}").next.astimezone(timezone(timedelta(hours=5.5)))
    assert f"{in_kolkata:%m-%d %H:%M}" == "07-01 03:30"


def check_limiters_and_channel(shared: kit.BlockingShared, stage: str) -> None:
    limiter = shared.limiter(f"{stage}-limit", 1e-9, 5)
    assert [limiter.allows(), limiter.allows()] == [True, False]
    assert shared.limiter(f"{stage}-reset", 1e-9, 2).allows(2)
    assert not shared.limiter(f"{stage}-waited", 1e-9, 1).allows()
    channel = shared.channel(f"{stage}-news")
    with channel.subscribe() as news:
        channel.publish("four")
        assert news.next(timeout=TIMEOUT_S) == "four"
    assert channel.delete() == 4


def check_leases(shared: kit.BlockingShared, stage: str) -> None:
    """Checks that held leases are still held, and that their waiters are next."""
    for taken in (
        shared.lock(f"{stage}-lock", timeout=0),
        shared.rwlock(f"{stage}-rw", timeout=0).write(),
        shared.election(f"{stage}-election", timeout=0),
    ):
        with pytest.raises(kit.NotAcquired):
            taken.acquire()
    with shared.semaphore(f"{stage}-semaphore", 2, timeout=0), shared.rwlock(f"{stage}-rw", timeout=0).read():
        pass
    shared.barrier(f"{stage}-barrier", 2).wait(timeout=TIMEOUT_S)
    (second,) = shared.break_lock(f"{stage}-lock")
    (third,) = shared.lock(f"{stage}-lock").holders()
    assert (second.value, third.value) == ("second", "third")
    assert third.token > second.token


def check_kit(peers: dict[int, str], answers: Path, contents: Callable[..., dict[str, Any]] = kit_contents) -> None:
    marks, expected = load(answers)
    for node_id, addr in peers.items():
        with connected(addr) as client:
            assert contents(kit.on(client).within(TIMEOUT_S), marks) == expected, node_id
    with connected(*peers.values()) as client:
        shared = kit.on(client).within(TIMEOUT_S)
        for stage, mark in marks.items():
            check_dict(shared.dict(f"{stage}-dict"))
            check_queues(client, shared, stage, mark)
            check_limiters_and_channel(shared, stage)
            check_leases(shared, stage)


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


@contextmanager
def running_shops(log_dir: Path, peers: dict[int, str]) -> Iterator[None]:
    with ExitStack() as stack:
        for node_id in peers:
            program = [
                sys.executable,
                str(PROGRAMS / "recorded_shop.py"),
                str(node_id),
                json.dumps(peers),
                str(log_dir),
            ]
            stack.enter_context(Process(program, log_dir, environment()))
        yield


def kit_of_shop(client: BlockingClient) -> kit.BlockingShared:
    return kit.on(client, queues="orders", channels="news", dicts="config", leases="locks").within(TIMEOUT_S)


def shop_contents(addr: str) -> Any:
    with connected(addr) as client:
        shared = kit_of_shop(client)
        return typed(
            [
                client.within(TIMEOUT_S).call(Shop.everything),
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
            assert client.within(TIMEOUT_S).call(Shop.sell, Sale("item 0.9", datetime(2030, 1, 1), "new")) == 41
            assert [holder.value for holder in kit_of_shop(client).lock("door").holders()] == ["ann"]
            assert_three_equal_states(client)


def test_the_backup_of_a_repair_restores_intact(tmp_path: Path) -> None:
    directory = unpacked(COMMIT, "objects", tmp_path)
    (backup,) = directory.glob("logs/node-2/backups/before-repair-*.snapshot")
    peers = restore(backup, directory / "restored")
    with running_shops(directory / "restored", peers):
        assert shop_contents(*peers.values()) == load(directory / "before-repair.json")


# ---- SQL, under `raftify_cli serve --sql`


def without_own_table(rows: list[Any]) -> list[Any]:
    """Omits the library's own table from a listing of the schema, because the switch to pages drops it."""
    return [row for row in rows if row[1:2] != ["'_raftify'"]]


def wait_for_the_switch(peers: dict[int, str]) -> None:
    """Waits until every member knows that all have the copy. Until then, a comparison leaves some out."""
    for addr in peers.values():
        with connected(addr) as client:

            def has_switched() -> bool:
                status = client.status()
                return status.repair is not None and not status.repair.waiting_for

            eventually(f"{addr} has switched to pages", has_switched)


def rows_of(client: BlockingClient, statement: str) -> Any:
    return typed(list(kit.SqliteStore.on(client).query(statement, timeout=TIMEOUT_S)))


def check_rows(
    peers: dict[int, str],
    expected: dict[str, Any],
    next_id: int,
    read: Callable[[BlockingClient, str], Any] = rows_of,
    *,
    began_with_statements: bool = True,
) -> None:
    """Compares the results of queries on each node, and then writes."""
    for node_id, addr in peers.items():
        with connected(addr) as client:
            for statement, rows in expected.items():
                assert without_own_table(read(client, statement)) == without_own_table(rows), (node_id, statement)
    with connected(*peers.values()) as client:
        with kit.SqliteStore.on(client).begin(timeout=TIMEOUT_S) as transaction:
            assert transaction.execute("INSERT INTO users (name) VALUES ('new')").lastrowid == next_id
            transaction.execute("INSERT INTO search (search) VALUES ('integrity-check')")
        if len(peers) > 1:
            assert client.status().quota.limit == QUOTA_BYTES
            if began_with_statements:
                wait_for_the_switch(peers)
            assert_three_equal_states(client)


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
        # Node 3 rebuilds its database from the snapshot and the log. Only the same SQLite is sure to replay a
        # statement with the same result.
        if load(directory / "expected.json")[0] == sqlite3.sqlite_version:
            for file in directory.glob("logs/sql-3/data.db*"):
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
        done = run_command(program, directory, environment(), timeout=4 * TIMEOUT_S)
    assert (done.returncode, done.stdout) == (0, "intact\n"), done.stderr
