"""`verify` and `repair` end with the reason if the cluster cannot do them, but not if it is only slow."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from raftify_ffi import Raft, RaftTimeout, Replicated, command
from raftify_ffi.cli._exit import ExitCode
from support.harness import LoopCluster, free_addrs, nodes_at, quick_config
from support.polling import TIMEOUT, until
from support.running.cli_runner import failure, raftify_cli
from support.running.processes import CLI, Process

pytestmark = pytest.mark.deep


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


class Unmarked(Replicated, name="Counter", version=2):
    """It has no marker, so it cannot apply the commands of version 1."""

    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


class Gated:
    """A store whose commands and digests wait until the test lets them proceed."""

    def __init__(self, may_apply, may_hash):
        self.may_apply = may_apply
        self.may_hash = may_hash
        self.can_snapshot = True

    async def apply(self, data):
        await self.may_apply.wait()
        return data

    async def snapshot(self):
        if not self.can_snapshot:
            raise OSError("no snapshot today")
        return b""

    async def restore(self, snapshot):
        pass

    async def state_digest(self, cursor):
        await self.may_hash.wait()
        return b"same"


async def cli(directory, *args):
    return await asyncio.to_thread(raftify_cli, directory, *args)


@asynccontextmanager
async def upgraded_to(classes, directory):
    peers = dict(enumerate(free_addrs(len(classes)), start=1))
    async with nodes_at(directory, peers, lambda _: Counter()) as rafts:
        await rafts[0].call(Counter.add)

    config = quick_config(directory, shutdown_snapshot_timeout=0, changed_code="report")
    async with AsyncExitStack() as stack:
        built = [Raft.build(node_id, addr, classes[node_id - 1](), config, peers) for node_id, addr in peers.items()]
        rafts = [await stack.enter_async_context(raft) for raft in built]
        await until(lambda: all(raft.status.leader_id for raft in rafts) and rafts[-1].status.error)
        yield rafts


@asynccontextmanager
async def gated_cluster(directory):
    may_apply, may_hash = asyncio.Event(), asyncio.Event()
    may_apply.set()
    async with LoopCluster(lambda: Gated(may_apply, may_hash), directory, verify_interval=0) as cluster:
        try:
            yield cluster, may_apply, may_hash
        finally:
            may_apply.set()
            may_hash.set()


async def test_the_commands_say_why_no_node_applies(tmp_path):
    async with upgraded_to([Unmarked] * 3, tmp_path) as rafts:
        addr = rafts[0].addr
        for command_line in (["verify"], ["repair", "--from=1", "--yes"]):
            said = failure(await cli(tmp_path, *command_line, addr), ExitCode.UNHEALTHY)
            assert "must apply commands of version 1" in said
        assert rafts[0].status.repair is None


async def test_calls_without_a_timeout_say_why_no_node_applies(tmp_path):
    async with upgraded_to([Unmarked] * 3, tmp_path) as rafts:
        with pytest.raises(RaftTimeout, match="must apply commands of version 1"):
            await rafts[0].verify()
        with pytest.raises(RaftTimeout, match="lacks the active version 1"):
            await rafts[0].repair(1)


async def test_one_member_that_applies_nothing_is_named(tmp_path):
    async with upgraded_to([Counter, Counter, Unmarked], tmp_path) as rafts:
        addr = rafts[0].addr
        await rafts[0].call(Counter.add)
        verified = await cli(tmp_path, "verify", addr)
        assert verified.returncode == ExitCode.UNHEALTHY
        assert "the states of nodes 1, 2 are equal" in verified.stdout

        repaired = await cli(tmp_path, "repair", "--from=1", "--yes", addr)
        assert repaired.returncode == ExitCode.UNHEALTHY
        assert "nodes [3] apply no commands" in repaired.stderr


@pytest.mark.parametrize("command_line", [["verify"], ["repair", "--from=1", "--yes"]], ids=["verify", "repair"])
async def test_a_long_command_causes_only_a_warning(tmp_path, command_line):
    async with gated_cluster(tmp_path) as (cluster, may_apply, may_hash):
        may_hash.set()
        may_apply.clear()
        with pytest.raises(RaftTimeout):
            await cluster.leader.raft.propose(b"slow", timeout=1)

        with Process([*CLI, *command_line, cluster.addrs[1]], tmp_path) as process:
            await asyncio.to_thread(process.wait_for_line, "has applied no command")
            may_apply.set()
            assert await asyncio.to_thread(process.wait, TIMEOUT) == 0


async def start_verifying(cluster, directory):
    """Returns the running command once the members are hashing their states."""
    verifying = asyncio.create_task(cli(directory, "verify", cluster.addrs[1]))
    await until(lambda: cluster[1].status.verification.running)
    return verifying


async def test_a_slow_comparison_finishes(tmp_path):
    async with gated_cluster(tmp_path) as (cluster, _, may_hash):
        verifying = await start_verifying(cluster, tmp_path)
        await asyncio.wait([verifying], timeout=20)  # longer than any wait for a cluster that has stalled
        may_hash.set()
        assert (await verifying).stdout == "the states of nodes 1, 2, 3 are equal\n"


@pytest.mark.parametrize("lost", [(2, 3), (1, 2, 3)])
async def test_verify_warns_during_a_slow_restart_and_then_finishes(tmp_path, lost):
    async with gated_cluster(tmp_path) as (cluster, _, may_hash):
        with Process([*CLI, "verify", cluster.addrs[1]], tmp_path) as process:
            await until(lambda: cluster[1].status.verification.running)
            for node_id in lost:
                await cluster[node_id].kill(settle=False)
            await asyncio.to_thread(process.wait_for_line, "no leader was found")

            for node_id in lost:
                await cluster[node_id].start(settle=False)
            may_hash.set()
            await asyncio.to_thread(process.wait_for_line, "are equal")


async def test_a_repair_from_another_node_ends_a_paused_one(tmp_path):
    async with gated_cluster(tmp_path) as (cluster, _, may_hash):
        may_hash.set()
        source, other = cluster.followers
        source.raft.store.can_snapshot = False
        with pytest.raises(RaftTimeout):
            await source.raft.repair(source.raft.node_id, timeout=2)
        await until(lambda: source.status.error)
        await source.kill(settle=False)
        await until(lambda: other.status.error)

        done = await cli(tmp_path, "repair", f"--from={other.raft.node_id}", "--yes", other.raft.addr)
        assert done.returncode == 0, done.stderr
