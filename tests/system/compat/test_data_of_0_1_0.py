"""Kit, class and SQL clusters that release 0.1.0 wrote open with every value intact, and keep working."""

import asyncio
import sqlite3
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftServiceClient, RaftTimeout, kit
from support.compat.recorded_library import Library, Tally
from support.compat.released import load, recorded, restore, serving, typed, unpacked
from support.harness import nodes_at
from support.polling import TIMEOUT

pytestmark = pytest.mark.xdist_group("recorded members")

COMMIT = "5ebaf16"
#: The ports of nodes 1 to 3 of each cluster, which are stored in its data.
PORTS = {"service": range(28351, 28354), "objects": range(28355, 28358), "sql": range(28359, 28362)}
#: The TTL of the recorded leases, and the interval of the recorded timers.
LONG_S = 1e8


# ---- the kit, under `raftify_cli serve`


async def kit_contents(shared: kit.Shared, marks: dict[str, Any]) -> dict[str, Any]:
    """Returns everything that queries show. `marks` has one entry for each prefix of the recorded names."""
    timers = await shared.timers.all()
    contents: dict[str, Any] = {
        "locks": [(claim.name, claim.value, claim.token) for claim in await shared.locks()],
        "both": [
            dict(await shared.dict("both").contents()),
            await shared.counter("both").value(),
            await shared.set("both").contents(),
        ],
        # The description of a cron timer depends on today's date.
        "timers": {name: "next" if "cron" in name else text for name, text in timers.items()},
    }
    for prefix, mark in marks.items():
        table, queue = shared.dict(f"{prefix}-dict"), shared.queue(f"{prefix}-queue")
        items, changes = await table.contents(), []
        async for change in table.changes(since=mark["since"]):
            changes.append(change)
            if change.version == items.version:
                break
        contents[prefix] = [
            dict(items),
            items.version,
            await asyncio.gather(*map(table.entry, items)),
            changes,
            await shared.counter(f"{prefix}-counter").value(),
            await shared.set(f"{prefix}-set").contents(),
            await queue.counts(),
            await queue.dead_letters(),
            await shared.queue(f"{prefix}-idle").counts(),
            await shared.queue(f"{prefix}-fired").counts(),
            await shared.election(f"{prefix}-election").leader(),
            await shared.group(f"{prefix}-group").members(),
        ]
    return {name: typed(value) for name, value in contents.items()}


async def check_queues(client: RaftServiceClient, shared: kit.Shared, prefix: str, held: list[int]) -> None:
    """Checks the order of the jobs, the job that a worker held, the dead letter and the timers."""
    queue = shared.queue(f"{prefix}-queue")
    jobs = [await queue.take() for _ in range(4)]
    assert [(job.value, job.attempt) for job in jobs] == [("high", 1), ("second try", 2), ([1, 2], 1), (b"low", 1)]
    assert (await queue.counts()).waiting == 0
    number, token = held
    assert jobs[0].token > token
    assert await client.at("queues").call(kit.Queues.done, queue.name, number, token)
    (dead,) = await queue.dead_letters()
    assert await queue.revive(dead.number)
    jobs += [await queue.take(), await shared.queue(f"{prefix}-fired").take()]
    assert [job.value for job in jobs[4:]] == [{"to": "dead"}, "rang"]
    for job in jobs:
        assert await job.done()
    # Setting a timer to its current schedule changes nothing.
    timed = {"queue": f"{prefix}-timed", "value": {"n": prefix}, "priority": 2}
    assert not await shared.timers.every(f"{prefix}-every", LONG_S, **timed)
    assert not await shared.timers.cron(f"{prefix}-cron", "30 3 29 2 *", queue=f"{prefix}-cron")


async def check_leases(client: RaftServiceClient, shared: kit.Shared, prefix: str) -> None:
    """Checks that held leases are still held, and that their waiters are next."""
    for taken in (
        shared.lock(f"{prefix}-lock", timeout=0),
        shared.rwlock(f"{prefix}-rw", timeout=0).write(),
        shared.election(f"{prefix}-election", timeout=0),
    ):
        with pytest.raises(RaftTimeout):
            await taken.__aenter__()
    async with shared.semaphore(f"{prefix}-semaphore", 2), shared.rwlock(f"{prefix}-rw").read():
        pass
    async with shared.lock(f"{prefix}-free"):
        pass
    await shared.barrier(f"{prefix}-barrier", 2).wait(timeout=TIMEOUT)
    (first,) = await shared.lock(f"{prefix}-lock").holders()
    await client.at("leases").call(kit.Leases.release, [f"{prefix} holds"])
    (second,) = await shared.lock(f"{prefix}-lock").holders()
    assert (first.value, second.value) == ("holds", "waits")
    assert second.token > first.token


async def check_kit(log_dir: Path, peers: dict[int, str], answers: Path) -> None:
    marks, expected = load(answers)
    # The first start reads the release's snapshots and log. The second reads the snapshots of this version.
    for is_first in (True, False):
        with serving(log_dir, peers):
            for node_id, addr in peers.items():
                async with RaftServiceClient.connect(addr) as client:
                    assert await kit_contents(kit.on(client).within(TIMEOUT), marks) == expected, node_id
                    if is_first:
                        await client.snapshot(timeout=TIMEOUT)
            if not is_first:
                await check_further_use(peers, marks)


async def check_further_use(peers: dict[int, str], marks: dict[str, Any]) -> None:
    """Checks the state that no query shows."""
    async with RaftServiceClient.connect(*peers.values()) as client, kit.on(client) as unlimited:
        shared = unlimited.within(TIMEOUT)
        for prefix, mark in marks.items():
            table = shared.dict(f"{prefix}-dict")
            newest = (await table.contents()).version
            assert await table.set("text", "new", if_version=(await table.entry("text")).version) > newest
            limiter = shared.limiter(f"{prefix}-limit", 1e-9, 3)
            assert [await limiter.allows(), await limiter.allows()] == [True, False]
            await check_queues(client, shared, prefix, mark["held"])
            await check_leases(client, shared, prefix)


async def test_a_kit_cluster_opens_intact(tmp_path: Path) -> None:
    with recorded(COMMIT, "service", PORTS["service"], tmp_path) as (directory, peers):
        await check_kit(directory / "logs", peers, directory / "expected.json")


async def test_a_backup_of_a_kit_cluster_restores_intact(tmp_path: Path) -> None:
    directory = unpacked(COMMIT, "service", tmp_path)
    peers = restore(directory / "service.snapshot", directory / "restored")
    await check_kit(directory / "restored", peers, directory / "backup.json")


# ---- a replicated class, and SQL


async def test_a_replicated_class_opens_intact(tmp_path: Path) -> None:
    with recorded(COMMIT, "objects", PORTS["objects"], tmp_path) as (directory, peers):
        expected = load(directory / "expected.json")
        async with nodes_at(directory / "logs", peers, lambda _: Library()) as nodes:
            for node in nodes:
                assert await node.read(typed, timeout=TIMEOUT) == expected
                await node.snapshot(timeout=TIMEOUT)
        async with nodes_at(directory / "logs", peers, lambda _: Library()) as nodes:
            for node in nodes:
                assert await node.read(typed, timeout=TIMEOUT) == expected
            assert await nodes[1].within(TIMEOUT).call(Library.charge, "bob", Decimal(1)) == Decimal("2.25")
            assert await nodes[2].within(TIMEOUT).call(Library.owed) == Decimal("2.76")
            assert await nodes[0].at("doors", "door 0").within(TIMEOUT).call(Tally.hit) == 3


async def test_an_sql_cluster_opens_intact(tmp_path: Path) -> None:
    with recorded(COMMIT, "sql", PORTS["sql"], tmp_path) as (directory, peers):
        sqlite_version, expected = load(directory / "expected.json")
        assert sorted(expected) == ["audit", "counts", "orders", "sqlite_sequence", "users"]
        versions = list(dict.fromkeys([sqlite_version, sqlite3.sqlite_version]))
        # Node 3 rebuilds its database from the snapshot and the log.
        for file in directory.glob("3.db*"):
            file.unlink()
        async with nodes_at(
            directory / "logs", peers, lambda n: kit.SqliteStore(directory / f"{n}.db", versions=versions)
        ) as nodes:
            for node in nodes:
                database = kit.SqliteStore.on(node)
                for table, rows in expected.items():
                    found = await database.query(f"SELECT * FROM {table} ORDER BY 1", timeout=TIMEOUT)
                    assert typed(list(found)) == rows, table
            insert = "INSERT INTO users (name) VALUES ('new') RETURNING id"
            assert await database.execute(insert, timeout=TIMEOUT) == [(13,)]
    with closing(sqlite3.connect(directory / "3.db")) as file:
        assert file.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert file.execute("SELECT count(*) FROM users").fetchall() == [(11,)]
