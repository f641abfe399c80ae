"""The classes that library format 9 changes replay the logs of release 0.8.0 unchanged, and can then move on."""

import asyncio

import pytest

from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._machine import base as machine
from support.compat import directories
from support.compat.format_8_classes import ARCHIVE, PEERS, PORTS
from support.compat.released import load, restore
from support.harness import QUICK_ELECTIONS, free_addrs, nodes_at
from support.polling import TIMEOUT, until
from support.programs.format_8_node import CALLS, Archive, Calendar, Desk, Members, OldCalendar, outcomes

#: What the calls add to the state in the newest format.
ADDED = {
    Calendar: [
        "2027-03-24 09:00:00+01:00 Europe/Berlin",
        "2027-03-31 09:00:00+02:00 Europe/Berlin",
        "datetime.time(9, 0, tzinfo=zoneinfo.ZoneInfo(key='Asia/Tokyo'))",
    ],
    Desk: ["Ticket(status=<Status.OPEN: 'open'>)", "Ticket(status='open')", "Page[str](item='a')", "Page(item='a')"],
    Archive: ["Page(item=Ticket(status='open'))"],
    Members: ["a-b c"],
}
each_class = pytest.mark.parametrize("cls", CALLS)


def running(cls, log_dir, peers):
    return nodes_at(log_dir, peers, lambda _: cls(), raft_config=QUICK_ELECTIONS, changed_code="refuse")


async def continue_in_newest_format(cls, log_dir, peers, recorded):
    """Returns the state after further calls, and backs it up beside `log_dir`."""
    async with running(cls, log_dir, peers) as (raft,):
        assert await raft.call(cls.everything) == recorded["state"]
        await until(lambda: raft.status.format.active == NEWEST_FORMAT)
        await raft.verify(timeout=TIMEOUT)
        await raft.snapshot()

        await outcomes(raft.addr, cls)
        state = await raft.call(cls.everything)
        assert sorted(state) == sorted(recorded["state"] + ADDED[cls])
        await raft.backup(log_dir.parent / "later.snapshot")
    return state


@each_class
@pytest.mark.xdist_group("recorded members")
async def test_a_log_replays_to_its_state_and_continues_in_the_newest_format(cls, tmp_path):
    directory = directories.unpack(ARCHIVE, cls.__name__, tmp_path)
    recorded = load(directory / "expected.json")
    assert recorded["format"] < 9
    assert not list(directory.glob("logs/*/snapshots/*"))

    with directories.addresses(ports=PORTS):
        state = await continue_in_newest_format(cls, directory / "logs", PEERS, recorded)

    peers = await asyncio.to_thread(restore, directory / "later.snapshot", directory / "restored", [1])
    async with running(cls, directory / "restored", peers) as (raft,):
        assert await raft.call(cls.everything) == state


@pytest.mark.parametrize("cls", [Calendar, Desk, Members])
async def test_a_backup_restores_and_continues_in_the_newest_format(cls, tmp_path):
    directory = directories.unpack(ARCHIVE, cls.__name__, tmp_path)
    peers = await asyncio.to_thread(restore, directory / "backup.snapshot", directory / "restored", [1])

    await continue_in_newest_format(cls, directory / "restored", peers, load(directory / "expected.json"))


@each_class
async def test_calls_in_format_8_have_the_outcomes_of_0_8_0(cls, tmp_path, monkeypatch):
    recorded = load(directories.unpack(ARCHIVE, cls.__name__, tmp_path) / "expected.json")
    monkeypatch.setattr(machine, "NEWEST_FORMAT", 8)

    async with running(cls, tmp_path / "logs", {1: free_addrs(1)[0]}) as (raft,):
        assert await outcomes(raft.addr, cls) == recorded["outcomes"]


async def test_a_migration_of_an_existing_cluster_waits_for_format_9(tmp_path, monkeypatch):
    peers = dict(enumerate(free_addrs(3), 1))
    with monkeypatch.context() as older:
        older.setattr(machine, "NEWEST_FORMAT", 2)
        async with running(OldCalendar, tmp_path, peers) as (raft, *_):
            await raft.call(OldCalendar.plan, "Europe/Berlin")
            assert raft.status.format.active == 2

    async with running(Calendar, tmp_path, peers) as (raft, *_):
        await raft.set_version(2, timeout=TIMEOUT)
        assert await raft.call(Calendar.repeat_last) == "2027-03-31T09:00:00+02:00"
