"""Checks the kit and SQL data that release 0.2.0 recorded. The data of later releases includes it."""

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import BlockingClient, connect_blocking, kit
from support.compat.released import load, typed
from support.polling import TIMEOUT, eventually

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
        eventually("a leader is known", lambda: client.status(timeout=TIMEOUT).leader_id)
        yield client


def assert_three_equal_states(client: BlockingClient) -> None:
    result = client.verify(timeout=TIMEOUT)
    assert (result.differences, len(result.last.compared)) == ((), 3), result.last.skipped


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
            changes.append(feed.next(timeout=TIMEOUT))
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
        assert news.next(timeout=TIMEOUT) == "four"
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
    shared.barrier(f"{stage}-barrier", 2).wait(timeout=TIMEOUT)
    (second,) = shared.break_lock(f"{stage}-lock")
    (third,) = shared.lock(f"{stage}-lock").holders()
    assert (second.value, third.value) == ("second", "third")
    assert third.token > second.token


def check_kit(peers: dict[int, str], answers: Path, contents: Callable[..., dict[str, Any]] = kit_contents) -> None:
    marks, expected = load(answers)
    for node_id, addr in peers.items():
        with connected(addr) as client:
            assert contents(kit.on(client).within(TIMEOUT), marks) == expected, node_id
    with connected(*peers.values()) as client:
        shared = kit.on(client).within(TIMEOUT)
        for stage, mark in marks.items():
            check_dict(shared.dict(f"{stage}-dict"))
            check_queues(client, shared, stage, mark)
            check_limiters_and_channel(shared, stage)
            check_leases(shared, stage)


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
    return typed(list(kit.SqliteStore.on(client).query(statement, timeout=TIMEOUT)))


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
        with kit.SqliteStore.on(client).begin(timeout=TIMEOUT) as transaction:
            assert transaction.execute("INSERT INTO users (name) VALUES ('new')").lastrowid == next_id
            transaction.execute("INSERT INTO search (search) VALUES ('integrity-check')")
        if len(peers) > 1:
            assert client.status().quota.limit == QUOTA_BYTES
            if began_with_statements:
                wait_for_the_switch(peers)
            assert_three_equal_states(client)
