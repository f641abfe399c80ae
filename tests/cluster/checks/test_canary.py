"""An upgraded node that differs is held back until a rollback heals it (S48), and an alarm prevents activations."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import MembershipError, NotLeader, RaftServiceClient
from raftify_ffi._archive.directory import Directory
from raftify_ffi._checks.releases.state_hashes import StateHashes
from raftify_ffi._ffi.offline import inspect
from support.archive.archiver import archived, archiving
from support.harness import LoopCluster
from support.polling import TIMEOUT, until
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.verified import compare_all
from support.running.cli_runner import raftify_cli

PROGRAM = """
RULES = []
@RULES.append
def tax(net):
    return net + 19
class Billing(Replicated, name="Billing", version=1):
    total: int = 0
    @command
    def bill(self, net: int) -> None:
        self.total += sum(rule(net) for rule in RULES)
    @query
    def show(self) -> int:
        return self.total
"""
HIDDEN = {"net + 19": "net + 21"}
HARMLESS = {"net + 19": "19 + net"}
RAISES = {"net + 19": "net // 0"}
SECOND = {"version=1": "version=2"}
LYING_MARKER = SECOND | {"+= sum": "+= 2 + sum", "@command": "@command(changed=2)"}


class Rollout(LoopCluster[Any]):
    """Node 1 is upgraded first."""

    def __init__(self, old: Any, directory: Path, verify_interval: float) -> None:
        self.old = old
        self._next = old
        super().__init__(
            lambda: self._next.Billing(), directory, changed_code="refuse", verify_interval=verify_interval
        )

    async def deploy(self, node_id: int, release: Any, **settings: Any) -> None:
        if self[node_id].is_running:
            await self[node_id].stop(settle=False)
        self._next = release
        self._settings |= settings
        await self[node_id].start(settle=False)

    async def bill(self) -> None:
        await self[2].raft.call(type(self[2].raft.store).bill, 100)

    async def total(self, node_id: int) -> int:
        raft = self[node_id].raft
        await raft.wait_for(ready=True)
        total: int = await raft.call(type(raft.store).show)
        return total

    async def upgrade(self, release: Any, **settings: Any) -> None:
        await self.deploy(1, release, **settings)
        await self.total(1)

    async def bill_until_held_back(self) -> str:
        await self.bill()
        await until(lambda: "state is invalid" in (self[1].status.error or ""))
        await until(self.is_marked)
        return str(self[1].status.error)

    async def verify_until(self, condition: Callable[[], object]) -> None:
        """A pass may leave out a node that answers late."""

        async def holds() -> bool:
            await self[2].raft.verify()
            return bool(condition())

        await until(holds)

    def is_marked(self) -> bool:
        return bool(inspect(Path(self._log_dir(1), "node-1"), limit=0)["is_state_invalid"])

    def alarms(self) -> list[bool]:
        return [bool(node.status.verification.differences) for node in self.nodes]


@asynccontextmanager
async def started(load: Load, tmp_path: Path, verify_interval: float = 0.05) -> AsyncIterator[Rollout]:
    rollout = Rollout(load(PROGRAM), tmp_path, verify_interval)
    async with rollout:
        await rollout.bill()
        await compare_all(rollout)
        yield rollout


@pytest.mark.parametrize(
    ("edit", "name"), [pytest.param(HIDDEN, "tax", marks=pytest.mark.deep), (LYING_MARKER, "Billing.bill")]
)
async def test_a_leading_canary_is_held_back_until_it_is_rolled_back(
    tmp_path: Path, load: Load, edit: dict[str, str], name: str
) -> None:
    async with started(load, tmp_path) as cluster:
        new = load(PROGRAM, edit)
        await cluster.upgrade(new)
        await cluster.transfer(cluster[1])
        error = await cluster.bill_until_held_back()
        assert "Billing.total differed" in error
        assert f".{name}` was edited" in error
        await until(lambda: cluster[1].status.leader_id in (2, 3))

        code, reason = await cluster[1].raft.readyz(timeout=0.01)
        assert (code, reason) == (
            503,
            "node 1 has not caught up, and reports an error; for details, run raftify_cli status",
        )
        with pytest.raises(NotLeader, match="state is invalid"):
            await cluster[1].raft.snapshot()
        with pytest.raises(NotLeader, match="state is invalid"):
            cluster[1].raft.stale_read(lambda state: state.total)
        async with RaftServiceClient.connect(cluster.addrs[1]) as client:
            assert await client.call(cluster.old.Billing.show) == 238

        await cluster.deploy(1, new)
        with pytest.raises(NotLeader, match=f"{name}` was edited"):
            await cluster[1].raft.call(new.Billing.show)

        await cluster.deploy(1, cluster.old)
        assert await cluster.total(1) == 238
        await until(lambda: not any(cluster.alarms()) and cluster[1].status.error is None)
        replaced = await cluster[1].raft.acknowledge_replaced_states()
        assert Path(replaced[0].backup).name.startswith("before-catch-up-")


@pytest.mark.parametrize("edit", [HIDDEN, pytest.param(RAISES, marks=pytest.mark.deep)])
async def test_a_corrected_release_heals_a_canary_that_has_crashed(
    tmp_path: Path, load: Load, edit: dict[str, str]
) -> None:
    async with started(load, tmp_path) as cluster:
        await cluster.upgrade(load(PROGRAM, edit))
        await cluster.bill_until_held_back()
        await cluster.bill()
        await cluster[1].kill(settle=False)

        await cluster.deploy(1, load(PROGRAM, HARMLESS))
        assert await cluster.total(1) == 357

        await cluster[1].kill(settle=False)
        await cluster.deploy(1, cluster.old)
        assert await cluster.total(1) == 357, "the canary's hashes refuse no later replay"
        await compare_all(cluster)


async def test_a_hotfix_that_inherits_a_wrong_state_names_the_earlier_release(tmp_path: Path, load: Load) -> None:
    async with started(load, tmp_path, verify_interval=0) as cluster:
        await cluster.upgrade(load(PROGRAM, HIDDEN))
        await cluster.bill()
        assert await cluster.total(1) == 240
        await cluster[1].raft.snapshot()

        await cluster.upgrade(load(PROGRAM + "HOTFIX = 1", HARMLESS))
        await cluster.transfer(cluster[2])
        await cluster.verify_until(lambda: "state is invalid" in (cluster[1].status.error or ""))
        own, earlier = str(cluster[1].status.error).split("The cause may instead be")
        assert ".HOTFIX` was added" in own
        assert "Start the majority's release" in own
        assert ".tax` was edited" in earlier
        assert "repair ADDR --from 2" in earlier

        await cluster[2].raft.repair(2)
        assert await cluster.total(1) == 238


@pytest.mark.deep
async def test_an_alarm_from_a_release_with_report_replaces_no_state(tmp_path: Path, load: Load) -> None:
    async with started(load, tmp_path, verify_interval=0) as cluster:
        await cluster.upgrade(load(PROGRAM, HIDDEN), changed_code="report")
        await cluster.bill()
        await cluster.verify_until(lambda: all(cluster.alarms()))

        await cluster.deploy(1, load(PROGRAM + 'CHANGED_CODE = "refuse"', HIDDEN), changed_code="refuse")
        await cluster.wait_settled()
        await cluster[1].raft.verify()
        assert "state is outvoted" in str(cluster[1].status.error)
        assert cluster[1].store.total == 240


@pytest.mark.parametrize("has_majority", [True, False])
async def test_a_canary_records_only_the_hashes_that_cannot_refuse_its_rollback(
    tmp_path: Path, load: Load, has_majority: bool
) -> None:
    def recorded_index() -> int:
        passes = StateHashes.read(tmp_path / "node-1" / "state-hashes").passes()
        return passes[-1][-1].index if passes else 0

    async with started(load, tmp_path, verify_interval=0) as cluster:
        await cluster.upgrade(load(PROGRAM, {"net + 19": "net + (21 if net == 100 else 19)"}))
        await cluster.transfer(cluster[2])
        await cluster[2].raft.call(cluster.old.Billing.bill, 1)
        equal_index = cluster[2].raft.store.raft.index
        await cluster.verify_until(lambda: recorded_index() == equal_index)

        await cluster.bill()
        if has_majority:
            await cluster.verify_until(cluster.is_marked)
        else:
            await cluster[3].stop(settle=False)
            await cluster.verify_until(lambda: bool(cluster[1].status.verification.differences))
            await cluster[1].raft.verify()  # the start of a pass records the previous one
        await cluster[1].stop(settle=False)
        assert recorded_index() == equal_index


async def test_a_repair_heals_a_canary_without_a_restart(tmp_path: Path, load: Load) -> None:
    async with started(load, tmp_path) as cluster:
        await cluster.upgrade(load(PROGRAM, HIDDEN))
        await cluster.transfer(cluster[2])
        await cluster.bill_until_held_back()
        await cluster[2].raft.repair(2)
        assert await cluster.total(1) == 238
        await compare_all(cluster)


@pytest.mark.deep
async def test_only_a_caller_that_accepts_other_members_gets_a_backup_in_place_of_a_canary(
    tmp_path: Path, load: Load, caplog: pytest.LogCaptureFixture
) -> None:
    def senders() -> list[int]:
        return [vars(record)["node_id"] for record in caplog.records if "sent a backup" in record.getMessage()]

    caplog.set_level("INFO", "raftify")
    async with started(load, tmp_path) as cluster:
        await cluster.upgrade(load(PROGRAM, HIDDEN))
        await cluster.transfer(cluster[2])
        await cluster.bill_until_held_back()
        async with RaftServiceClient.connect(cluster.addrs[1]) as client:
            with pytest.raises(NotLeader, match="state is invalid"):
                await client.backup(tmp_path / "backup")

        await cluster[1].raft.backup(tmp_path / "backup")
        async with archiving([cluster.addrs[1]], Directory(tmp_path / "archive")) as archiver:
            await archived(archiver, cluster[2].raft)
        await until(lambda: len(senders()) >= 2)
        assert 1 not in senders()


@pytest.mark.deep
async def test_the_cli_explains_a_canary_and_can_keep_its_state(tmp_path: Path, load: Load) -> None:
    async with started(load, tmp_path) as cluster:
        await cluster.upgrade(load(PROGRAM, HIDDEN))
        await cluster.transfer(cluster[2])
        await cluster.bill_until_held_back()

        cli = partial(asyncio.to_thread, raftify_cli, tmp_path)
        verified = await cli("verify", cluster.addrs[2], f"--timeout={TIMEOUT}")
        assert "node 1 is held back: its state is invalid" in verified.stderr

        repaired = await cli("repair", cluster.addrs[2], "--from=1", "--yes", f"--timeout={TIMEOUT}")
        assert "warning: a new release has made the state of node 1 differ" in repaired.stderr
        assert [await cluster.total(node_id) for node_id in (1, 2, 3)] == [240] * 3


@pytest.mark.deep
async def test_no_cluster_is_recovered_from_a_wrong_snapshot_until_the_operator_keeps_it(
    tmp_path: Path, load: Load
) -> None:
    async with started(load, tmp_path, verify_interval=0) as cluster:
        new = load(PROGRAM, HIDDEN)
        await cluster.upgrade(new)
        await cluster.bill()
        assert await cluster.total(1) == 240
        await cluster[1].raft.snapshot()
        await cluster.verify_until(cluster.is_marked)

        await cluster[1].stop(settle=False)
        recover = partial(raftify_cli, tmp_path, "recover", "node-1", f"--peers=1={cluster.addrs[1]}", "--yes")
        assert "recover from another directory" in (await asyncio.to_thread(recover)).stderr

        await cluster.deploy(1, new, changed_code="report")
        await until(lambda: not cluster.is_marked())
        await cluster[1].stop(settle=False)
        assert (await asyncio.to_thread(recover)).returncode == 0


async def test_with_report_a_node_keeps_its_state_and_only_a_forced_activation_passes_the_alarm(
    tmp_path: Path, load: Load
) -> None:
    async with started(load, tmp_path) as cluster:
        new = load(PROGRAM, LYING_MARKER)
        await cluster.upgrade(new)
        await cluster.bill_until_held_back()

        for node_id in (2, 3):
            await cluster.total(node_id)
            await cluster[node_id].raft.snapshot()  # so that the new release replays nothing there

        with_setting = load(PROGRAM + 'CHANGED_CODE = "report"', LYING_MARKER)
        for node_id in (1, 2, 3):
            await cluster.deploy(node_id, with_setting, changed_code="report")
            await cluster.wait_settled()
        assert [node.store.total for node in cluster.nodes] == [240, 238, 238]
        assert "state is outvoted" in str(cluster[1].status.error)

        with pytest.raises(MembershipError, match=r"differ in Billing\.total.*version set ADDR 2 --force"):
            await cluster[2].raft.set_version(2)

        command = ("version", "set", cluster.addrs[2], "2", "--force", f"--timeout={TIMEOUT}")

        async def is_forced() -> bool:
            """After a pause, the leader may not have heard from every member yet."""
            done = await asyncio.to_thread(raftify_cli, tmp_path, *command)
            assert "states differ" not in done.stderr
            return done.returncode == 0

        await until(is_forced)
        await cluster[3].raft.set_version(2, force=True)
        await until(lambda: all(node.status.versions.in_force == 2 for node in cluster.nodes))
