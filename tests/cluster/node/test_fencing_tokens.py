"""Fencing tokens (log indexes and terms) keep rising across `snapshot restore` and `recover`."""

from itertools import pairwise
from pathlib import Path

import pytest

from raftify_ffi import Raft, Replicated, Role, command, kit, query
from raftify_ffi._ffi.offline import rebuild
from support.harness import free_addrs, nodes_at, quick_config
from support.polling import TIMEOUT, until


async def test_tokens_rise_across_any_sequence_of_restores_and_recoveries(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    tokens: list[int] = []
    terms: list[int] = []

    async def use(name: str) -> None:
        """Takes a lock before and after a backup, so that the backup lacks the last token."""
        async with nodes_at(tmp_path / name, {1: addr}, lambda _: kit.SharedState()) as (node,):
            async with kit.connect(addr) as shared:
                for backup in (True, False):
                    async with shared.within(TIMEOUT).lock("report") as token:
                        tokens.append(token)
                    if backup:
                        await node.backup(tmp_path / f"{name}.backup")
            async with node.leadership() as term:
                terms.append(term)

    await use("0")
    sources = [
        "0.backup",
        "0.backup",  # the same backup again
        "2.backup",  # a backup of a restored cluster
        "3/node-1",  # recovery of a restored cluster
        "0.backup",  # a backup from before that recovery
        "0/node-1",  # recovery from the oldest directory
        "6/node-1",  # recovery of a recovered cluster
    ]
    for number, source in enumerate(sources, start=1):
        report = rebuild(tmp_path / source, tmp_path / str(number), {1: addr})
        await use(str(number))
        assert not report["clock_behind"] and tokens[-3] < report["resume_index"] < tokens[-2]
    assert all(a < b for a, b in pairwise(tokens)), tokens
    assert all(a < b for a, b in pairwise(terms)), terms
    assert tokens[-1] < 2**53


class Tickets(Replicated):
    issued: list[int]

    def __init__(self) -> None:
        self.issued = []

    @command
    def issue(self) -> int:
        self.issued.append(self.raft.index)
        return self.raft.index

    @query
    def all(self) -> list[int]:
        return self.issued


@pytest.mark.parametrize("snapshot", [False, True])
async def test_recovered_entries_replay_under_their_own_indexes(
    tmp_path: Path, log_engine: str, snapshot: bool
) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    async with Raft.build(1, peers[1], Tickets(), quick_config(tmp_path / "old", log_engine=log_engine)) as old:
        issued = [await old.within(TIMEOUT).call(Tickets.issue)]
        if snapshot:
            await old.snapshot()
        issued += [await old.within(TIMEOUT).call(Tickets.issue) for _ in range(3)]
    # The first result is recovered again before it has ever run.
    rebuild(tmp_path / "old" / "node-1", tmp_path / "unused", peers)
    start = rebuild(tmp_path / "unused" / "node-2", tmp_path / "new", peers)["resume_index"]
    for _ in range(2):
        async with nodes_at(tmp_path / "new", peers, lambda _: Tickets()) as nodes:
            issued.append(await nodes[0].within(TIMEOUT).call(Tickets.issue))
            assert issued[-1] > start
            for node in nodes:
                assert await node.within(TIMEOUT).call(Tickets.all) == issued


async def test_a_recovered_sqlite_cluster_continues_from_its_file(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))

    def store(node_id: int) -> kit.SqliteStore:
        return kit.SqliteStore(tmp_path / f"{node_id}.db")

    async with nodes_at(tmp_path / "old", {1: peers[1]}, store) as (old,):
        await kit.SqliteStore.on(old).execute("CREATE TABLE t (n INTEGER)")
        await kit.SqliteStore.on(old).execute("INSERT INTO t VALUES (0)")
    rebuild(tmp_path / "old" / "node-1", tmp_path / "new", peers)
    for count in (2, 3):
        async with nodes_at(tmp_path / "new", peers, store) as nodes:
            await kit.SqliteStore.on(nodes[0]).execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT)
            for node in nodes:
                rows = await kit.SqliteStore.on(node).query("SELECT count(*) FROM t", timeout=TIMEOUT)
                assert list(rows) == [(count,)]


class Counter:
    def __init__(self, can_snapshot: bool = True) -> None:
        self.count, self.can_snapshot = 0, can_snapshot

    def apply(self, entry: bytes) -> bytes:
        self.count += 1
        return b"%d" % self.count

    def snapshot(self) -> bytes:
        if not self.can_snapshot:
            raise RuntimeError("out of ink")
        return b"%d" % self.count

    def restore(self, snapshot: bytes) -> None:
        self.count = int(snapshot)


async def test_a_node_that_cannot_take_its_first_snapshot_says_so_and_gets_one_from_the_leader(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    async with nodes_at(tmp_path / "old", {1: peers[1]}, lambda _: Counter()) as (old,):
        await old.propose(b"", timeout=TIMEOUT)
    start = rebuild(tmp_path / "old" / "node-1", tmp_path / "new", peers)["resume_index"]
    config = quick_config(tmp_path / "new")
    async with Raft.build(1, peers[1], Counter(can_snapshot=False), config, peers) as failing:
        await until(lambda: "out of ink" in (failing.status.error or ""))
        assert failing.status.role is Role.FOLLOWER
        async with Raft.build(2, peers[2], Counter(), config, peers):
            await failing.wait_for(applied=start + 1, timeout=TIMEOUT)
            assert await failing.propose(b"", timeout=TIMEOUT) == b"2"
            assert failing.status.error is None
