"""The directories and the backup that release 0.6.0 wrote open with every value intact.

An upgrade of the library is not a change of the class, so each `accept_code` also keeps its value.

The data includes the releases of its class, as `release_a.py` to `release_g.py`:

- a, b and c are the versions 1 to 3.
- d is a refactoring of c, and e changes the price without a marker.
- f migrates from d to version 4, and g no longer has that migration.
"""

import pytest

from raftify_ffi import Raft, RaftError, Refused, WrongDirectory
from support.compat.released import deployed, load, recorded, restore, unpacked
from support.harness import nodes_at, quick_config
from support.polling import TIMEOUT, until

COMMIT = "52cb4bf"
on_recorded_ports = pytest.mark.xdist_group("recorded members")


async def book(caller, release, payment="cash"):
    """Returns the price."""
    return await caller.call(release.App.book, "later", payment, release.State.HELD)


async def check_migrated(client, release, old, expected):
    assert await client.call(release.App.everything) == expected

    # The migration removed a field, which an old caller must not fill with its default.
    with pytest.raises(RaftError, match="wishes was renamed or removed"):
        await client.call(old.App.first)
    with pytest.raises(Refused):
        await client.at("desk").call(old.Desk.latest)

    assert await book(client, release, "voucher") == 200
    await client.call(release.App.wake, "later")
    await until(lambda: client.call(release.App.everything), lambda values: "LATER" in values[0])


@on_recorded_ports
async def test_a_log_replays_its_activations_and_its_migration(tmp_path, import_releases):
    with recorded(COMMIT, "replayed", range(28521, 28522), tmp_path) as (directory, peers):
        old, migrating, newest = import_releases(directory, "dfg")
        async with deployed(migrating, directory / "logs", peers) as client:
            await check_migrated(client, migrating, old, load(directory / "expected.json"))
            await client.snapshot()
            later = await client.call(migrating.App.everything)

        async with deployed(newest, directory / "logs", peers) as client:
            assert await client.call(newest.App.everything) == later


@pytest.fixture
def restored_backup(tmp_path):
    directory = unpacked(COMMIT, "replayed", tmp_path)
    return directory, restore(directory / "inn.snapshot", directory / "restored", [1])


async def test_a_backup_of_a_migrated_class_restores_intact(restored_backup, import_releases):
    directory, peers = restored_backup
    old, newest = import_releases(directory, "dg")
    async with deployed(newest, directory / "restored", peers) as client:
        await check_migrated(client, newest, old, load(directory / "expected.json"))


@on_recorded_ports
async def test_a_stopped_cluster_applies_a_changed_command_only_to_new_entries(tmp_path, import_releases):
    """Node 3 stopped early, so it lacks most of the old bookings."""
    with recorded(COMMIT, "stopped", range(28524, 28527), tmp_path) as (directory, peers):
        (changed,) = import_releases(directory, "e")
        acknowledged, code = load(directory / "expected.json")
        settings = {"changed_code": "refuse", "accept_code": f"downtime-{code}"}

        async with nodes_at(directory / "logs", peers, lambda _: changed.App(), **settings) as rafts:
            assert await book(rafts[0], changed) == 999
            old_booking = changed.Booking("guest", 200, "cash", changed.State.HELD)
            new_booking = changed.Booking("later", 999, "cash", changed.State.HELD)
            bookings = [old_booking] * acknowledged + [new_booking]
            reviews = [changed.Review(booking.guest) for booking in bookings]
            expected = [repr(value) for value in ([], {}, new_booking, *bookings, *reviews)]

            for raft in rafts:
                assert await raft.call(changed.App.everything) == expected


@on_recorded_ports
async def test_a_node_refuses_and_accepts_the_same_releases_as_before(tmp_path, import_releases):
    with recorded(COMMIT, "gated", range(28523, 28524), tmp_path) as (directory, peers):
        previous, current, changed, migrating = import_releases(directory, "cdef")
        expected, code = load(directory / "expected.json")
        logs = directory / "logs"

        config = quick_config(logs, changed_code="refuse")
        with pytest.raises(WrongDirectory, match=f'accept_code="{code}"'):
            async with Raft.build(1, peers[1], changed.App(), config, peers) as raft:
                await raft.wait(timeout=TIMEOUT)

        # The rollback needs no `accept_code`, because the directory has recorded it.
        for release in (current, previous, current):
            async with deployed(release, logs, peers, changed_code="refuse") as client:
                assert await client.call(release.App.everything) == expected

        async with deployed(migrating, logs, peers, changed_code="refuse") as client:
            await until(client.status, lambda status: status.format.active >= 6)
            await client.set_version(4)
            woken, visits, *rows = expected
            migrated = [woken, f"({visits}, 3)", *(row.replace(", wishes=[]", "") for row in rows)]
            assert await client.call(migrating.App.everything) == migrated
            assert await book(client, migrating, "voucher") == 200
