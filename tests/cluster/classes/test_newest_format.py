"""Every class requests the newest library format, and a pending version waits for it."""

import asyncio
from datetime import datetime
from pathlib import Path
from unittest.mock import AsyncMock, patch
from zoneinfo import ZoneInfo

import pytest

from raftify_ffi import Closed, Datastore, Raft, RaftTimeout, Replicated, Timed
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._machine import base as machine
from raftify_ffi._node.classes import maintenance
from raftify_ffi.kit import SharedState
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT, until


class Diary(Replicated):
    pass


class DatedDiary(Replicated, name="Diary", version=2, before=Diary):
    opened: datetime | None

    def __init__(self) -> None:
        self.opened = None

    def upgrade(self, old: Diary) -> None:
        self.opened = datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/Paris"))


class AutomaticDiary(DatedDiary, name="Diary", version=2, before=Diary, activate="auto"):
    upgrade = DatedDiary.upgrade


class Alarms(Timed):
    pass


class Rows(Datastore):
    pass


@pytest.mark.parametrize("cls", [Diary, Alarms, SharedState, Rows])
async def test_a_class_has_the_newest_format_and_follows_it_when_a_release_raises_it(
    cls: type[Replicated], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with one_node(tmp_path, cls()) as raft:
        await raft.verify(timeout=TIMEOUT)
        assert raft.status.format.active == NEWEST_FORMAT

    monkeypatch.setattr(machine, "NEWEST_FORMAT", NEWEST_FORMAT + 1)
    async with one_node(tmp_path, cls()) as raft:
        await until(lambda: raft.status.format.active == NEWEST_FORMAT + 1)


@pytest.mark.parametrize("cls", [DatedDiary, AutomaticDiary])
async def test_a_pending_version_is_activated_after_the_format(
    cls: type[DatedDiary], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older:
        older.setattr(machine, "NEWEST_FORMAT", 2)
        async with one_node(tmp_path, Diary()) as raft:
            await raft.verify(timeout=TIMEOUT)

    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, cls(), quick_config(tmp_path)) as raft:
        if cls is DatedDiary:
            await raft.set_version(2, timeout=TIMEOUT)
        await until(lambda: raft.status.versions.in_force == 2)
        await raft.verify(timeout=TIMEOUT)

        status = raft.status
        assert (status.format.active, status.versions.refused) == (NEWEST_FORMAT, False)
        assert status.format.since_index < status.versions.since_index


async def test_a_version_can_be_activated_before_there_is_a_state(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    with patch.object(maintenance, "propose_initial_state", AsyncMock()):
        async with Raft.build(1, addr, Diary(), quick_config(tmp_path), peers={1: addr}) as raft:
            await until(lambda: raft.status.cluster)

    async with Raft.build(1, addr, DatedDiary(), quick_config(tmp_path)) as raft:
        await raft.set_version(2, timeout=TIMEOUT)
        assert await raft.read(type) is DatedDiary


async def test_the_version_of_a_new_cluster_can_be_set_from_another_loop(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, DatedDiary(), quick_config(tmp_path), peers={1: addr}) as raft:
        await asyncio.to_thread(lambda: asyncio.run(raft.set_version(2, timeout=TIMEOUT)))
        assert raft.status.versions.in_force == 2


async def test_setting_the_version_of_a_new_cluster_waits_for_its_state(tmp_path: Path) -> None:
    propose = maintenance.propose_initial_state
    may_propose = asyncio.Event()

    async def propose_later(*arguments):
        await may_propose.wait()
        await propose(*arguments)

    (addr,) = free_addrs(1)
    with patch.object(maintenance, "propose_initial_state", propose_later):
        async with Raft.build(1, addr, DatedDiary(), quick_config(tmp_path), peers={1: addr}) as raft:
            try:
                with pytest.raises(RaftTimeout):
                    await raft.set_version(2, timeout=1)
            finally:
                may_propose.set()

            await raft.set_version(2, timeout=TIMEOUT)
            assert raft.stale_read(type) is DatedDiary


async def test_a_timeout_of_set_version_says_what_the_node_waits_for(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), 1))
    async with Raft.build(1, peers[1], DatedDiary(), quick_config(tmp_path), peers=peers) as raft:
        with pytest.raises(RaftTimeout, match=r"node 1 was not ready within 0\.5 s: .* is waiting for node 2"):
            await raft.set_version(2, timeout=0.5)


async def test_set_version_can_be_retried_elsewhere_if_the_node_closes_during_its_wait(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), 1))
    async with Raft.build(1, peers[1], DatedDiary(), quick_config(tmp_path), peers=peers) as raft:
        waiting = asyncio.create_task(raft.set_version(2, timeout=None))
        with pytest.raises(RaftTimeout):
            await raft.set_version(2, timeout=0.2)  # meanwhile, the first call reaches the engine

    with pytest.raises(Closed, match="use another member") as raised:
        await waiting
    assert raised.value.retryable
