"""A background task that keeps failing shows in the status, in `health` and in the metrics, until it succeeds."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from certificates import Authority
from cli_runner import raftify_cli
from harness import LoopCluster, quick_config
from polling import TIMEOUT, until
from stores import KeyValue

from raftify_ffi import Json, Raft, RaftServiceClient, Replicated, SnapshotFailed, Timed, command
from raftify_ffi.cli._exit import ExitCode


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
        oldest.unlink()
        oldest.mkdir()  # not even root can unlink a directory
        for _ in range(2):
            await raft.propose(b"a=2")
            await raft.snapshot()
        assert oldest.name in await wait_for_failure(raft, "snapshot_cleanup")

        oldest.rmdir()
        await wait_for_recovery(raft)


@pytest.mark.parametrize("ending", ["success", "stop"])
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
