"""A background task that keeps failing shows in the status, in `health` and in the metrics, until it succeeds."""

import asyncio
import copy
import itertools
import json
from contextlib import suppress
from pathlib import Path
from unittest import mock

import pytest

from raftify_ffi import (
    Json,
    Raft,
    RaftConfig,
    RaftServiceClient,
    Replicated,
    SnapshotFailed,
    StateDiverged,
    Timed,
    command,
    kit,
)
from raftify_ffi._classes.size import estimate
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit._dicts.caches import Caches
from support.harness import LoopCluster, free_addrs, quick_config
from support.infrastructure.certificates import Authority
from support.node.monitoring_port import monitored, scrape
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli
from support.state_machines.stores import KeyValue, Rows


class Scores(Replicated):
    games: dict[str, Json]

    def __init__(self) -> None:
        self.games = {}

    @command
    def record(self, is_valid: bool) -> None:
        self.games["chess"] = {"7" if is_valid else 7: 1}


class Reminders(Timed):
    fired: int = 0

    @command
    def remind(self, name: str) -> None:
        self.alarms.set(name, 0.05)

    def on_alarm(self, name: str) -> None:
        self.fired += 1
        if name == "bad":
            raise ValueError("no such reminder")


class Measured(KeyValue):
    #: The name of the method that raises.
    broken = ""

    def state_size(self) -> int:
        if self.broken == "state_size":
            raise ValueError("it is broken")
        return len(self.data)

    def frees_space(self, command: bytes) -> bool:
        return False

    def state_digest(self, cursor: bytes) -> bytes:
        if self.broken == "state_digest":
            raise ValueError("it is broken")
        return json.dumps(self.data).encode()


async def wait_for_failure(raft: Raft, name: str) -> str:
    (task,) = await until(lambda: raft.status.failing_tasks)
    assert task.name == name
    return task.reason


async def check_health_names(raft: Raft, name: str, directory: Path) -> None:
    result = await asyncio.to_thread(raftify_cli, directory, "health", raft.addr, f"--timeout={TIMEOUT}")
    assert result.returncode == ExitCode.UNHEALTHY
    assert f"the background task {name} keeps failing on node {raft.node_id}" in result.stderr


def replace_by_directory(path: Path) -> None:
    """Not even root can unlink a directory, or write to it."""
    path.unlink(missing_ok=True)
    path.mkdir()


async def wait_for_recovery(raft: Raft) -> None:
    await until(lambda: raft.status.failing_tasks, lambda tasks: not tasks)


async def test_failing_snapshots_make_the_cluster_unhealthy_until_one_succeeds(tmp_path: Path) -> None:
    async with LoopCluster(Scores, tmp_path, nodes=1, snapshot_entries=10) as cluster:
        raft = cluster.leader.raft

        async def health():
            return await asyncio.to_thread(raftify_cli, tmp_path, "health", raft.addr, f"--timeout={TIMEOUT}")

        for _ in range(30):
            await raft.call(Scores.record, False)
        assert "Scores.games" in await wait_for_failure(raft, "snapshot")
        result = await health()
        assert result.returncode == ExitCode.UNHEALTHY
        assert "still serves requests; the background task snapshot keeps failing on node 1" in result.stderr
        assert 'raftify_failing_tasks{node_id="1"} 1\n' in raft.metrics()
        assert 'raftify_task_failures{node_id="1",task="snapshot"} ' in raft.metrics()
        assert raft.healthz() == await raft.readyz(timeout=TIMEOUT) == (200, "ok")

        await raft.call(Scores.record, True)
        await wait_for_recovery(raft)
        assert (await health()).returncode == 0
        assert 'raftify_failing_tasks{node_id="1"} 0\n' in raft.metrics()


async def test_only_the_third_failure_in_a_row_is_reported(tmp_path: Path) -> None:
    async with LoopCluster(Scores, tmp_path, nodes=1) as cluster:
        raft = cluster.leader.raft
        await raft.call(Scores.record, False)
        for expected in ([], [], [3]):
            with pytest.raises(SnapshotFailed):
                await raft.snapshot()
            assert [task.failures for task in raft.status.failing_tasks] == expected


@pytest.mark.parametrize("method", ["state_size", "state_digest"])
async def test_a_store_method_that_keeps_raising_is_reported(tmp_path: Path, method: str) -> None:
    async with LoopCluster(Measured, tmp_path) as cluster:
        node = cluster.followers[0]
        node.store.broken = method
        for _ in range(5):
            await node.raft.propose(b"a=1")
        assert "it is broken" in await wait_for_failure(node.raft, method)
        assert cluster.leader.status.failing_tasks == ()

        node.store.broken = ""
        await node.raft.propose(b"a=2")
        await wait_for_recovery(node.raft)


@pytest.mark.parametrize("ending", ["success", "transfer"])
async def test_an_alarm_handler_that_keeps_raising_is_reported_by_the_leader(tmp_path: Path, ending: str) -> None:
    async with LoopCluster(Reminders, tmp_path) as cluster:
        raft = cluster.leader.raft
        for count in (1, 2, 3):
            await raft.call(Reminders.remind, "bad")
            await until(lambda: raft.store.fired, count.__eq__)
        assert "no such reminder" in await wait_for_failure(raft, "on_alarm")

        await (raft.call(Reminders.remind, "good") if ending == "success" else cluster.transfer())
        await wait_for_recovery(raft)


async def test_a_task_that_ends_with_an_exception_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftify_ffi._node.voter_replacement.LostVoters.look", lambda *_: 1 / 0)
    async with Raft.build(1, "127.0.0.1:0", KeyValue(), quick_config(tmp_path, replace_lost_voters=600)) as raft:
        assert "has stopped: ZeroDivisionError" in await wait_for_failure(raft, "voter_replacement")


async def test_an_old_snapshot_that_cannot_be_removed_is_reported_and_retried(tmp_path: Path) -> None:
    async with LoopCluster(KeyValue, tmp_path, nodes=1) as cluster:
        raft = cluster.leader.raft
        await raft.propose(b"a=1")
        oldest = Path((await raft.snapshot()).path)
        replace_by_directory(oldest)
        for _ in range(2):
            await raft.propose(b"a=2")
            await raft.snapshot()
        assert oldest.name in await wait_for_failure(raft, "snapshot_cleanup")

        oldest.rmdir()
        await wait_for_recovery(raft)


@pytest.mark.parametrize("ending", ["success", pytest.param("stop", marks=pytest.mark.deep)])
async def test_a_snapshot_that_never_reaches_a_member_is_reported(tmp_path: Path, ending: str) -> None:
    async with LoopCluster(KeyValue, tmp_path, trailing_entries=0) as cluster:
        leader = cluster.leader
        behind = cluster.followers[0]
        folder = tmp_path / f"node-{behind.id}" / "snapshots"
        with cluster.partition([behind], [node for node in cluster.nodes if node is not behind]):
            folder.rename(tmp_path / "moved")
            folder.touch()
            await until(lambda: not leader.status.peers[behind.id].connected)
            for _ in range(3):
                await leader.raft.propose(b"a=1")
                await leader.raft.snapshot()
        await wait_for_failure(leader.raft, f"snapshot_transfer:{behind.id}")

        if ending == "stop":
            await behind.kill()
        else:
            folder.unlink()
            (tmp_path / "moved").rename(folder)
        await wait_for_recovery(leader.raft)


async def test_certificates_that_cannot_be_reloaded_are_reported(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "tls")
    node_tls = authority.issue("node")
    client_tls = authority.issue("client")
    async with Raft.build(1, "127.0.0.1:0", KeyValue(), quick_config(tmp_path, tls=node_tls)) as raft:

        async def failing() -> list[str]:
            async with RaftServiceClient.connect(raft.addr, tls=client_tls) as client:  # this makes the node look
                return [task.name for task in (await client.status()).failing_tasks]

        Path(node_tls.key).write_text("not a key")
        assert await until(failing) == ["certificate_reload"]
        authority.issue("node")
        await until(failing, lambda names: not names)


async def test_log_segments_that_cannot_be_deleted_are_reported_until_a_restart(tmp_path: Path) -> None:
    async with LoopCluster(KeyValue, tmp_path, nodes=1, log_engine="segment", trailing_entries=0) as cluster:
        node = cluster.leader
        log = tmp_path / "node-1" / "log"
        moved = []

        async def outgrow_segments() -> object:
            """The log keeps its files open, and deletes any file that is too small for its commands."""
            for segment in filter(Path.is_file, log.glob("*.seg")):
                with suppress(FileNotFoundError):
                    moved.append(segment.rename(tmp_path / segment.name))
                    segment.mkdir()
            await node.raft.propose(b"a=" + b"x" * min(len(moved) << 19, 8 << 20))
            await node.raft.propose(b"a=1")
            with suppress(SnapshotFailed):  # the node notices if its newest segment is among the moved ones
                await node.raft.snapshot()
            return [task.reason for task in node.status.failing_tasks if task.name == "log_cleanup"]

        assert "old log segments" in (await until(outgrow_segments))[0]
        await check_health_names(node.raft, "log_cleanup", tmp_path)

        await node.stop()
        for segment in moved:
            (log / segment.name).rmdir()
            segment.rename(log / segment.name)
        await node.start()
        assert await node.raft.propose(b"a=2") == b"1"
        assert node.status.failing_tasks == ()


async def test_outcome_notes_that_cannot_be_written_are_reported_and_retried(tmp_path: Path) -> None:
    async with LoopCluster(lambda: Rows(tmp_path / "rows.sqlite"), tmp_path, nodes=1) as cluster:
        raft = cluster.leader.raft
        notes = tmp_path / "node-1" / "log" / "outcomes"
        (tmp_path / "link").symlink_to(tmp_path)
        (tmp_path / "link").replace(notes)  # in one step, because the node may create the file at any time
        await raft.propose(b"a")
        assert str(notes) in await wait_for_failure(raft, "outcome_notes")
        await check_health_names(raft, "outcome_notes", tmp_path)

        notes.unlink()
        await wait_for_recovery(raft)
        assert notes.is_file()


async def test_a_divergence_record_that_cannot_be_cleared_is_reported_and_retried(tmp_path: Path) -> None:
    files = (tmp_path / f"{number}.sqlite" for number in itertools.count())
    async with LoopCluster(lambda: Rows(next(files)), tmp_path) as cluster:
        leader = cluster.leader
        wrong, other = cluster.followers
        wrong.store.db.execute("CREATE TRIGGER only_here BEFORE INSERT ON data BEGIN SELECT raise(ABORT, 'no'); END")
        await leader.raft.propose(b"a")
        with pytest.raises(StateDiverged):
            await wrong.raft.wait()

        record = tmp_path / f"node-{wrong.id}" / "log" / "suspect"
        with cluster.partition([wrong], [leader, other]):  # it stays suspect until it has compared its outcomes
            await wrong.start(settle=False)
            await until(lambda: any(record.read_bytes()[:8]))
            replace_by_directory(record)
        assert str(record) in await wait_for_failure(wrong.raft, "divergence_record")
        await check_health_names(wrong.raft, "divergence_record", tmp_path)

        record.rmdir()
        await wait_for_recovery(wrong.raft)
        assert record.read_bytes()[:8] == bytes(8)


@pytest.mark.parametrize("backups", [1, 2])
async def test_an_acknowledgement_that_cannot_be_stored_is_reported_and_retried(tmp_path: Path, backups: int) -> None:
    async with LoopCluster(KeyValue, tmp_path, nodes=1) as cluster:
        node = cluster.leader
        folder = tmp_path / "node-1" / "backups"
        folder.mkdir(exist_ok=True)
        markers = [folder / f"before-catch-up-{number + 1}-from-2.unacknowledged" for number in range(backups)]
        for marker in markers:
            marker.touch()
        await node.restart()

        replace_by_directory(markers[0])
        assert len(await node.raft.acknowledge_replaced_states()) == backups
        assert markers[0].name in await wait_for_failure(node.raft, "acknowledgement")
        await check_health_names(node.raft, "acknowledgement", tmp_path)

        markers[0].rmdir()
        await wait_for_recovery(node.raft)
        assert not any(marker.exists() for marker in markers)


@pytest.mark.parametrize("ending", ["success", "no longer needed"])
async def test_an_eviction_that_keeps_failing_is_reported(tmp_path: Path, ending: str) -> None:
    async with LoopCluster(kit.SharedState, tmp_path, nodes=1) as cluster:
        raft = cluster.leader.raft
        shared = kit.on(raft).within(TIMEOUT)
        cache = shared.dict("shop:cache")
        await cache.set_max_size("1GB")
        await cache.update(dict.fromkeys("abcdefghij", bytes(10_000)))
        with mock.patch.object(Caches, "oldest", side_effect=ValueError("it is broken")):
            await shared.set_prefix_quota("shop", "90kB")
            assert "it is broken" in await wait_for_failure(raft, "eviction")
            await check_health_names(raft, "eviction", tmp_path)
            if ending == "no longer needed":
                await shared.set_prefix_quota("shop", None)
                await wait_for_recovery(raft)

        await wait_for_recovery(raft)
        assert (await cache.size() < 10) == (ending == "success")


class Metronome(Reminders):
    def on_alarm(self, name: str) -> None:
        self.fired += 1
        self.remind(name)


async def test_alarms_that_cannot_be_committed_are_reported(tmp_path: Path) -> None:
    never_steps_down = RaftConfig(election_tick=10_000, heartbeat_tick=2)
    async with LoopCluster(Metronome, tmp_path, nodes=1, raft_config=never_steps_down) as cluster:
        raft = cluster.leader.raft
        (addr,) = free_addrs(1)
        config = quick_config(tmp_path, raft_config=never_steps_down, shutdown_snapshot_timeout=0)

        def second_voter() -> Raft[Metronome]:
            return Raft.build(2, addr, Metronome(), config, peers={1: raft.addr})

        async with second_voter():
            await raft.members.add(2, addr)
            await until(lambda: 2 in raft.status.voters)
            await raft.call(Metronome.remind, "tick")
            await until(lambda: raft.store.fired)
            patient = raft.config
            impatient = copy.copy(patient)
            impatient.request_timeout = 0.05
            raft.reconfigure(impatient)
            fired = raft.store.fired
            await until(lambda: raft.store.fired > fired + 1)  # no report with the long deadline is left
        assert "timers are delayed" in await wait_for_failure(raft, "alarms")

        raft.reconfigure(patient)
        fired = raft.store.fired
        async with second_voter():
            await wait_for_recovery(raft)
            await until(lambda: raft.store.fired > fired)


class Padded(Replicated):
    padding: bytes

    def __init__(self, size: int) -> None:
        self.padding = bytes(size)


async def test_an_initial_state_that_is_too_large_is_reported_until_another_leader_writes_one(tmp_path: Path) -> None:
    first_addr, second_addr = free_addrs(2)
    config = quick_config(tmp_path, max_proposal_size=100_000)
    async with Raft.build(1, first_addr, Padded(200_000), config) as first:
        assert "must fit in one log entry" in await wait_for_failure(first, "initial_state")
        await check_health_names(first, "initial_state", tmp_path)

        async with Raft.build(2, second_addr, Padded(1), config, peers={1: first_addr}) as second:
            await first.members.add(2, second_addr)
            await until(lambda: 2 in second.status.voters)
            await first.transfer_leader(2, timeout=TIMEOUT)
            await until(lambda: len(first.store.padding) == 1)
            await wait_for_recovery(first)


async def test_kit_metrics_that_cannot_be_read_are_reported(tmp_path: Path) -> None:
    async with LoopCluster(kit.SharedState, tmp_path, nodes=1) as cluster, monitored(cluster.leader.raft) as addr:
        raft = cluster.leader.raft
        await kit.on(raft).queue("jobs").put(1)
        with mock.patch.object(kit.Queues, "queue_totals", side_effect=MemoryError):
            text = await scrape(addr, 'task="kit_metrics"')
            assert "queue_jobs" not in text
            assert "MemoryError" in await wait_for_failure(raft, "kit_metrics")
            await check_health_names(raft, "kit_metrics", tmp_path)

        await scrape(addr, "queue_jobs")
        await wait_for_recovery(raft)


async def test_a_state_that_cannot_be_measured_is_reported_and_measured_again(tmp_path: Path) -> None:
    async with LoopCluster(Scores, tmp_path, nodes=1, state_quota="10MB") as cluster:
        raft = cluster.leader.raft
        await raft.call(Scores.record, True)
        with mock.patch.object(estimate, "SizeWalk", side_effect=MemoryError):
            await raft.call(Scores.record, True)
            assert "raise its memory limit" in await wait_for_failure(raft, "size_monitor")
            await check_health_names(raft, "size_monitor", tmp_path)
            await raft.call(Scores.record, True)
        await wait_for_recovery(raft)
