"""The quota that a datastore derives from the memory of its nodes."""

import asyncio
import random
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from raftify_ffi import Datastore, InitialRole, Peer, QuotaExceeded, Raft, Replicated, Table, command, query
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, raftify_cli

MIB = 1 << 20
#: With so little memory, a node derives a sixteenth of it as its quota.
SMALL, LARGE = 16 * MIB, 64 * MIB
SMALL_QUOTA, LARGE_QUOTA = SMALL // 16, LARGE // 16
ROW = 100_000
ADVICE = "raftify_cli quota set"


class Files(Datastore):
    files: Table[int, bytes]

    @command
    def put(self, key: int, size: int) -> None:
        self.files[key] = bytes(size)

    @command
    def delete(self, key: int) -> None:
        self.files.pop(key, None)

    @command
    def delete_many(self, keys: list[int]) -> None:
        for key in set(keys) & set(self.files):
            del self.files[key]

    @query
    def sizes(self) -> dict[int, int]:
        return {key: len(data) for key, data in self.files.items()}


class Blobs(Replicated):
    files: Table[int, bytes]

    def __init__(self) -> None:
        self.files = Table()

    @command
    def put(self, key: int, size: int) -> None:
        self.files[key] = bytes(size)


class ConvertedBlobs(Datastore, name="Blobs", version=2, before=Blobs):
    files: Table[int, bytes]

    @command
    def put(self, key: int, size: int) -> None:
        self.files[key] = bytes(size)


@pytest.fixture
def machines(tmp_path, monkeypatch):
    """A context manager with a function that starts a node on a machine with this much memory."""

    @asynccontextmanager
    async def machines():
        async with AsyncExitStack() as stack:

            async def start(store, memory, node_id=1, peers=None, **settings):
                monkeypatch.setattr("raftify_ffi._capacity.plan.node_memory", lambda members: memory)
                addr = str(peers[node_id]) if peers else "127.0.0.1:0"
                raft = Raft.build(node_id, addr, store, quick_config(tmp_path, **settings), peers)
                return await stack.enter_async_context(raft)

            yield start

    return machines()


def peers_of(*roles):
    return {
        number: Peer(addr, role)
        for number, (addr, role) in enumerate(zip(free_addrs(len(roles)), roles, strict=True), 1)
    }


async def fill(raft, size, method=Files.put):
    for key in range(size // ROW + 1):
        await raft.within(TIMEOUT).call(method, key, ROW)


async def quota_becomes(raft, limit, enforced):
    await until(lambda: raft.status.quota, lambda quota: quota and (quota.limit, quota.enforced) == (limit, enforced))


@pytest.mark.parametrize("seed", range(2))
async def test_the_state_stays_below_the_quota_and_whatever_adds_nothing_is_accepted(machines, seed):
    async with machines as start:
        rng, raft = random.Random(seed), await start(Files(), SMALL)
        model, rejections = {}, []
        for _ in range(150):
            key, size = rng.randrange(40), rng.choice([0, 1000, ROW, ROW])
            if rng.random() < 0.1:
                await raft.call(Files.delete, key)
                model.pop(key, None)
                continue

            try:
                await raft.call(Files.put, key, size)
                model[key] = size
            except QuotaExceeded as error:
                rejections.append(str(error))
                assert size > model.get(key, -1)
                assert sum(model.values()) + size > 0.95 * SMALL_QUOTA
            assert sum(model.values()) < SMALL_QUOTA

        assert rejections and all(ADVICE in text for text in rejections)
        assert await raft.call(Files.sizes) == model


async def test_a_state_above_the_quota_can_shrink_and_quota_set_lets_it_grow(machines, tmp_path):
    async with machines as start:
        raft = await start(Files(), SMALL, state_quota="none")
        await fill(raft, 2 * SMALL_QUOTA)
        await raft.close()

        raft = await start(Files(), SMALL)
        with pytest.raises(QuotaExceeded, match=f"has reached its quota of {SMALL_QUOTA} bytes.*{ADVICE}"):
            await raft.call(Files.put, 100, 1)
        await raft.call(Files.put, 0, ROW)
        await raft.call(Files.put, 1, ROW - 1)
        await raft.call(Files.delete, 2)
        await raft.call(Files.delete, 100)

        answer(await asyncio.to_thread(raftify_cli, tmp_path, "quota", "set", raft.addr, "8MiB", "-o", "json"))
        await raft.call(Files.put, 100, ROW)
        await raft.close()

        raft = await start(Files(), SMALL)
        await raft.call(Files.put, 101, ROW)
        await raft.set_state_quota(None)
        with pytest.raises(QuotaExceeded, match=ADVICE):
            await raft.call(Files.put, 102, ROW)


async def test_without_enforce_state_quota_the_derived_quota_only_warns(machines, caplog):
    async with machines as start:
        raft = await start(Files(), SMALL, enforce_state_quota=False)
        await fill(raft, 2 * SMALL_QUOTA)

        await quota_becomes(raft, SMALL_QUOTA, False)
        await until(lambda: "not enforced" in caplog.text)


async def test_a_small_member_limits_the_cluster_only_while_it_is_a_voter(machines, caplog):
    async with machines as start:
        peers = peers_of(InitialRole.VOTER, InitialRole.LEARNER)
        large = await start(Files(), LARGE, 1, peers)
        small = await start(Files(), SMALL, 2, peers)
        await fill(large, SMALL_QUOTA // 2)
        await quota_becomes(small, LARGE_QUOTA, True)
        assert not small.status.store_notice

        await fill(large, 2 * SMALL_QUOTA)
        warning = "1.0 MiB that node 2 can hold"
        await until(lambda: warning in (small.status.store_notice or "") and warning in caplog.text)
        assert not large.status.store_notice

        await large.members.promote(2, timeout=TIMEOUT)
        for raft in (large, small):
            await quota_becomes(raft, SMALL_QUOTA, True)
            with pytest.raises(QuotaExceeded, match=ADVICE):
                await raft.call(Files.put, 100, 1)
        await until(lambda: not small.status.store_notice)

        await large.members.remove(2, timeout=TIMEOUT)
        await large.call(Files.put, 100, ROW)


async def test_a_quota_that_is_set_on_a_learner_is_enforced(machines):
    async with machines as start:
        peers = peers_of(InitialRole.VOTER, InitialRole.LEARNER)
        voter = await start(Files(), LARGE, 1, peers)
        await start(Files(), LARGE, 2, peers, state_quota=SMALL_QUOTA)

        await quota_becomes(voter, SMALL_QUOTA, True)
        with pytest.raises(QuotaExceeded):
            await fill(voter, SMALL_QUOTA)


async def test_the_quota_of_a_class_is_enforced_from_its_conversion(machines):
    async with machines as start:
        peers = peers_of(InitialRole.VOTER, InitialRole.VOTER)
        first, second = [await start(Blobs(), SMALL, node_id, peers) for node_id in peers]
        await first.within(TIMEOUT).call(Blobs.put, 0, 1)
        await first.close()

        first = await start(ConvertedBlobs(), SMALL, 1, peers)
        await until(lambda: first.status.leader_id)
        await second.transfer_leader(1, timeout=TIMEOUT)
        await fill(second, 2 * SMALL_QUOTA, Blobs.put)
        await quota_becomes(first, SMALL_QUOTA, False)
        await second.close()

        second = await start(ConvertedBlobs(), SMALL, 2, peers)
        await second.wait_for(ready=True, timeout=TIMEOUT)
        await first.set_version(2, timeout=TIMEOUT)
        await quota_becomes(first, SMALL_QUOTA, True)
        with pytest.raises(QuotaExceeded, match=ADVICE):
            await first.within(TIMEOUT).call(ConvertedBlobs.put, 100, 1)
        await first.call(ConvertedBlobs.put, 0, 1)


async def test_quota_set_also_admits_a_command_that_needs_more_memory_on_an_idle_node(machines, monkeypatch):
    monkeypatch.setattr("raftify_ffi._capacity.admission.work_for_quota", lambda quota: quota)
    async with machines as start:
        raft = await start(Files(), SMALL)
        await raft.call(Files.put, 0, 0)
        await quota_becomes(raft, SMALL_QUOTA, True)
        await raft.call(Files.put, 0, 0)
        keys = list(range(1000, 100_000))
        with pytest.raises(QuotaExceeded, match=f"bytes of memory.*{ADVICE}"):
            await raft.call(Files.delete_many, keys)

        await raft.set_state_quota(64 * MIB)
        await raft.call(Files.delete_many, keys)
