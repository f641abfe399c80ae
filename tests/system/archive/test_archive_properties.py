"""Archives a cluster while things fail, restores it to random indexes and times, and compares each state with a model."""

import asyncio
import contextlib
import random
import shutil
import sqlite3
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftify_ffi import Closed, LeadershipLost, Raft, RaftError, RaftTimeout
from raftify_ffi._archive.catalog import Catalog, open_destination
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.cli._times import Time, utc_text
from raftify_ffi.testing import free_ports
from support.archive.restored_nodes import archive_cli, restored_node
from support.archive.workloads import Kit, Notes, Sql, VersionedClass, Workload, Write, draw_write
from support.harness import LoopCluster, quick_config
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, failure
from support.running.processes import Process

pytestmark = pytest.mark.deep

#: SQL splits a transaction into entries of half this size.
MAX_PROPOSAL_BYTES = 256 << 10
RANDOM_RESTORES = 6
OUTAGE_ERRORS = (Closed, LeadershipLost, RaftTimeout)


class Point(NamedTuple):
    """A moment between two writes."""

    index: int
    time_us: int


class Run:
    """A cluster and its archiver, with a record of when each write was made."""

    def __init__(self, cluster: LoopCluster[Any], workload: Workload, directory: Path, rng: random.Random) -> None:
        self.cluster, self.workload, self.directory, self.rng = cluster, workload, directory, rng
        self.archive = directory / "archive"
        self.archiver: Process | None = None
        self.writes: list[Write] = []
        #: The points before and after each write.
        self.spans: list[tuple[Point, Point]] = []
        #: Points that the archiver had confirmed, so the archive must be able to restore them.
        self.archived: list[Point] = []
        #: Indexes that are worth restoring to, such as those inside a transaction.
        self.tricky: list[int] = []

    async def on_leader(self, call: Any) -> Any:
        """Repeats an idempotent call until it succeeds."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                return await call((await self.cluster.wait_for_leader()).raft)
            except RaftError as error:
                if time.monotonic() > deadline or not (error.retryable or isinstance(error, OUTAGE_ERRORS)):
                    raise
            await asyncio.sleep(0.01)

    async def now(self) -> Point:
        async def index(raft: Raft[Any]) -> int:
            await raft.read()
            return raft.status.applied_index

        # After the read, the leader's clock has passed this time too.
        time_us = time.time_ns() // 1000
        return Point(await self.on_leader(index), time_us)

    async def write(self, size: int = 20) -> None:
        write, before = draw_write(self.rng, len(self.writes) + 1, size), await self.now()
        await self.on_leader(lambda raft: self.workload.write(raft, write))
        self.writes.append(write)
        self.spans.append((before, await self.now()))

    async def write_some(self) -> None:
        for _ in range(self.rng.randint(2, 6)):
            await self.write()

    def start_archiver(self) -> Process:
        addrs = ",".join(self.cluster.addrs.values())
        command = [sys.executable, "-m", "raftify_ffi.cli", "archive", "run", addrs, str(self.archive)]
        return Process(command, self.directory)

    async def kill_archiver_process(self) -> None:
        await asyncio.to_thread(self.archiver.close)
        assert "Traceback" not in self.archiver.text() and "raftify_cli:" not in self.archiver.text()

    async def wait_for_archiver(self) -> None:
        """Waits until the archive can restore a new write."""
        catalog = Catalog(open_destination(self.archive))

        async def is_covered() -> bool:
            await self.write()
            extents = [extent for extent in map(catalog.extent, catalog.periods()) if extent.bases]
            for _, point in reversed(self.spans[first:]):
                if any(one.bases[0].time_us <= point.time_us < one.until_us for one in extents):
                    self.archived.append(point)
                    return True
            await asyncio.sleep(0.2)
            return False

        first = len(self.spans)
        await until(is_covered)

    # ---- faults ------------------------------------------------------------------------------------------------------

    async def kill_node(self) -> None:
        node = self.rng.choice([await self.cluster.wait_for_leader(), *self.cluster.nodes])
        await node.kill(settle=False)
        await self.write_some()
        await node.start(settle=False)

    async def partition(self) -> None:
        with self.cluster.partition([self.rng.choice([await self.cluster.wait_for_leader(), *self.cluster.nodes])]):
            await self.write_some()

    async def kill_archiver(self) -> None:
        await self.kill_archiver_process()
        await self.write_some()
        self.archiver = self.start_archiver()

    async def second_archiver(self) -> None:
        with self.start_archiver() as second:
            await asyncio.to_thread(second.wait_for_line, "archiv")
            await self.wait_for_archiver()

    async def compact(self) -> None:
        await self.cluster.settle()
        for node in self.cluster.nodes:
            await node.raft.snapshot()

    async def gap(self) -> None:
        await self.kill_archiver_process()
        for _ in range(3):
            await self.write_some()
            await self.compact()
        self.archiver = self.start_archiver()

    async def large_write(self) -> None:
        await self.write(MAX_PROPOSAL_BYTES // 4)
        before, after = self.spans[-1]
        self.tricky += [self.rng.randint(before.index + 1, max(before.index + 1, after.index - 1))]

    async def kill_leader_during_large_write(self) -> None:
        leader = await self.cluster.wait_for_leader()
        before, writing = leader.status.commit_index, asyncio.create_task(self.large_write())
        while leader.status.commit_index == before and not writing.done():
            await asyncio.sleep(0)
        await leader.kill()
        await writing
        await leader.start()

    async def change_members(self) -> None:
        node_id, addr = 10 + len(self.writes), f"127.0.0.1:{free_ports(1)[0]}"
        config = quick_config(self.directory / "joined", max_proposal_size=MAX_PROPOSAL_BYTES)

        async def change(raft: Raft[Any], should_be_member: bool) -> None:
            await raft.read()
            if (node_id in raft.status.learners) != should_be_member:
                await (
                    raft.members.add(node_id, addr, learner=True) if should_be_member else raft.members.remove(node_id)
                )

        async with Raft.build(node_id, addr, self.workload.store(self.directory, node_id), config, self.cluster.addrs):
            await self.on_leader(lambda raft: change(raft, True))
            await self.write_some()
            await self.on_leader(lambda raft: change(raft, False))

    async def repair(self) -> None:
        await self.cluster.settle()
        before = await self.now()
        await self.on_leader(lambda raft: raft.repair(self.rng.randint(1, 3)))
        self.tricky += [before.index, before.index + 1]

    async def upgrade(self) -> None:
        if isinstance(self.workload, VersionedClass):
            self.workload.deployed = Notes
            for node in self.cluster.nodes:
                await node.stop()
                await self.write()
                await node.start(settle=False)
            await self.cluster.settle()
            await self.on_leader(lambda raft: raft.set_version(2))
            self.workload.upgraded_at = len(self.writes) + 1

    # ---- the model ---------------------------------------------------------------------------------------------------

    def possible_counts(self, field: str, target: int) -> range:
        """Returns how many writes the state at an index or time can have. It is exact between writes."""
        done = sum(getattr(after, field) <= target for _, after in self.spans)
        begun = sum(getattr(before, field) < target for before, _ in self.spans)
        return range(done, begun + 1)


FAULTS = [
    Run.kill_node,
    Run.partition,
    Run.kill_archiver,
    Run.second_archiver,
    Run.compact,
    Run.gap,
    Run.large_write,
    Run.kill_leader_during_large_write,
    Run.change_members,
    Run.repair,
    Run.upgrade,
]


async def archive_with_faults(run: Run) -> None:
    await run.on_leader(run.workload.prepare)
    run.archiver = run.start_archiver()
    try:
        await run.wait_for_archiver()
        for fault in run.rng.sample(FAULTS, len(FAULTS)):
            print(f"{fault.__name__} after {run.spans[-1][1]}")
            await fault(run)
            await run.write_some()
            if run.rng.random() < 0.6:
                await run.wait_for_archiver()
        await run.wait_for_archiver()
    finally:
        await run.kill_archiver_process()


def draw_targets(run: Run) -> list[tuple[str, int]]:
    rng, points = run.rng, [point for span in run.spans for point in span]
    targets = [("index", index) for index in run.tricky]
    targets += [("time_us", point.time_us) for point in rng.sample(run.archived, 2)]
    for _ in range(RANDOM_RESTORES // 3):
        targets.append(("index", rng.randint(points[0].index, points[-1].index)))
        targets.append(("time_us", rng.randint(points[0].time_us, points[-1].time_us)))
        targets.append(("time_us", rng.choice(points).time_us))
    return rng.sample(targets, len(targets))


def is_listed(periods: list[dict[str, Any]], field: str, target: int) -> bool:
    if field == "index":
        return any(period["first_index"] <= target <= period["last_index"] for period in periods)
    spans = [[Time().convert(period[end], None, None) for end in ("from", "until")] for period in periods]
    return any(first <= target <= last for first, last in spans)


@pytest.mark.parametrize("kind", [Sql, Kit, VersionedClass])
@pytest.mark.parametrize("seed", range(1))
async def test_every_restored_state_equals_the_model(raft_cluster, tmp_path, seed, kind):
    workload = kind()
    cluster = await raft_cluster(
        lambda node_id: workload.store(tmp_path, node_id), max_proposal_size=MAX_PROPOSAL_BYTES, trailing_entries=2
    )
    run = Run(cluster, workload, tmp_path, random.Random(f"{seed} {kind.__name__}"))
    await archive_with_faults(run)
    assert answer(await archive_cli(run.archive, "verify"))["whole"]
    periods = [period for period in answer(await archive_cli(run.archive, "list")) if period["bases"]]
    assert all(is_listed(periods, "time_us", point.time_us) for point in run.archived)

    # Each restored node takes the place of node 3, with the SQL file that the node before it has left.
    await cluster.settle()
    await cluster[3].stop()
    tokens = cluster[3].status.last_index, cluster[3].status.term
    for number, (field, target) in enumerate(draw_targets(run)):
        options = ("--to-index", target) if field == "index" else ("--to", utc_text(target))
        if not is_listed(periods, field, target):
            done = await archive_cli(run.archive, "restore", "--peers", "1=127.0.0.1:1", *options)
            assert "you can restore" in failure(done, ExitCode.USAGE)
            continue
        into, store = tmp_path / f"restored-{number}", workload.store(tmp_path, 3)
        async with restored_node(run.archive, into, store, *options, node_id=3, port=cluster._ports[3]) as (
            raft,
            report,
        ):
            state = await workload.state(raft)
            assert state[0] in run.possible_counts(field, target), (options, report)
            assert state[0] in run.possible_counts("index", report["last_index"]), (options, report)
            assert state == workload.model(run.writes[: state[0]]), (options, report)
            assert report["last_index" if field == "index" else "time_us"] <= target
            assert raft.status.error is None
            assert raft.status.commit_index > report["resume_index"] > tokens[0] and raft.status.term > tokens[1]
            if isinstance(workload, VersionedClass):  # the target may lie just before the activation
                await raft.set_version(2)
            await workload.write(raft, Write(state[0] + 1, "restored", "yes"))
            tokens = raft.status.last_index, raft.status.term
            # The source cluster reaches the restored node, and continues without it.
            await until(lambda: any(node.status.peers[3].refused for node in cluster.nodes[:2]))
            await run.write()
        shutil.rmtree(into)
        if isinstance(workload, Sql) and number % 3 == 0:
            answer(await archive_cli(run.archive, "export", file := tmp_path / f"export-{number}.db", *options))
            with contextlib.closing(sqlite3.connect(file)) as db:
                assert dict(db.execute("SELECT * FROM items")) == state[1]
    assert await run.on_leader(workload.state) == workload.model(run.writes)
    assert cluster[1].is_running and cluster[2].is_running
