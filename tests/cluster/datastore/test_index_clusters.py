"""Indexes on real nodes: callers, watches, the status, and a rolling restart that adds one."""

import asyncio
import itertools
import random
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from typing import Annotated

import pytest

from raftify_ffi import Datastore, Index, RaftServiceClient, Table, Unique, UniqueViolation, command, query
from support.polling import until
from support.running.cli_runner import raftify_cli


@dataclass
class User:
    email: str
    team: int


class Plain(Datastore, name="Desk"):
    users: Table[int, User]

    @command
    def put(self, key: int, email: str, team: int = 0) -> None:
        self.users[key] = User(email, team)

    @command
    def remove(self, key: int) -> None:
        self.users.pop(key, None)


class Indexed(Plain, name="Desk"):
    users: Annotated[Table[int, User], Unique("email"), Index("team")]

    @query
    def find(self, email: str) -> User | None:
        return self.users.by("email").get(email)


async def test_lookups_and_violations_reach_members_clients_and_watches(raft_cluster):
    cluster = await raft_cluster(Indexed)
    follower = cluster.followers[0].raft
    async with await RaftServiceClient.build(follower.addr) as client:
        async for user in client.watch(Indexed.find, "ann"):
            if user == User("ann", 7):
                break
            await client.call(Indexed.put, 1, "ann", 7)

        for caller in (cluster.leader.raft, follower, client):
            assert await caller.call(Indexed.find, "ann") == User("ann", 7)
            with pytest.raises(UniqueViolation, match="has the same email") as caught:
                await caller.call(Indexed.put, 2, "ann")
            error = caught.value
            assert (error.committed, error.retryable, error.data["fields"]) == (False, False, ["email"])

    assert follower.stale_read(lambda desk: list(desk.users.by("team").scan_keys())) == [1]
    outcomes = await asyncio.gather(
        *(follower.call(Indexed.put, key, "bob") for key in range(2, 30)), return_exceptions=True
    )
    assert sorted(type(one).__name__ for one in outcomes) == ["NoneType"] + ["UniqueViolation"] * 27


async def test_the_status_counts_existing_duplicates_until_they_are_gone(raft_cluster, tmp_path):
    releases = [Plain]
    cluster = await raft_cluster(lambda: releases[-1](), 1)
    for key in range(3):
        await cluster.call(Plain.put, key, "secret")
    releases.append(Indexed)
    await cluster.restart_all()

    def notice() -> str:
        return cluster.leader.status.store_notice or ""

    await until(lambda: "Indexed.users has 2 rows with a duplicate email" in notice())
    done = await asyncio.to_thread(raftify_cli, tmp_path, "status", cluster.addrs[1])
    assert "duplicate email" in " ".join(done.stdout.split()) and "secret" not in done.stdout
    with pytest.raises(UniqueViolation, match="several rows"):
        await cluster.call(Indexed.find, "secret")

    await cluster.call(Indexed.remove, 0)
    await until(lambda: "has 1 row with" in notice())
    await cluster.call(Indexed.put, 1, "other")
    await until(lambda: not notice())


@pytest.mark.parametrize("seed", range(1))
async def test_a_rolling_restart_adds_indexes_under_load(raft_cluster, seed):
    rng, emails = random.Random(seed), map(str, itertools.count())
    releases = dict.fromkeys((1, 2, 3), Plain)
    cluster = await raft_cluster(lambda node_id: releases[node_id]())
    is_done, writes = False, 0

    async def write(client: RaftServiceClient, model: sqlite3.Connection, keys: range) -> None:
        nonlocal writes
        while not is_done:
            key = rng.choice(keys)
            if rng.random() < 0.2:
                await client.call(Plain.remove, key)
                model.execute("DELETE FROM users WHERE key = ?", (key,))
            else:
                row = key, next(emails), rng.randrange(5)
                await client.call(Plain.put, *row)
                model.execute("REPLACE INTO users VALUES (?, ?, ?)", row)
            writes += 1

    async def more_writes() -> None:
        target = writes + 50
        await until(lambda: writes >= target)

    with closing(sqlite3.connect(":memory:")) as model:
        model.execute("CREATE TABLE users (key INTEGER PRIMARY KEY, email, team)")
        async with RaftServiceClient(*cluster.addrs.values(), session=True) as client:
            writers = asyncio.gather(*(write(client, model, range(first, 200, 4)) for first in range(4)))
            try:
                for node in rng.sample(cluster.nodes, 3):
                    await more_writes()
                    await node.raft.snapshot()
                    await more_writes()
                    await (node.kill() if rng.random() < 0.5 else node.stop())
                    releases[node.id] = Indexed
                    await node.start()
                await more_writes()
            finally:
                is_done = True
                await writers

        assert not (await (await cluster.wait_for_leader()).raft.verify()).differences
        for node, name in itertools.product(cluster.nodes, ("email", "team")):
            expected = list(model.execute(f"SELECT * FROM users ORDER BY {name}, key"))
            found = await node.raft.read(lambda desk, name=name: list(desk.users.by(name).scan()))
            assert [(key, user.email, user.team) for key, user in found] == expected
