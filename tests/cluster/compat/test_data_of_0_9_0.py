"""The directories, backups, archives and exports that release 0.9.0 wrote open with every value intact.

The releases of each class are `release_a.py` and so on:

- In `desk`, `renamed` and `trio`, b adds fields, and c retires some and changes a default. d renames a field, and e no
  longer has that migration.
- In `converted`, a is a deterministic class, b converts it to a datastore, and c no longer has that conversion.
- In `shop`, b adds fields, and tightens a constraint that a row of a breaks.

In each folder, `logs` was killed, `stopped` was stopped gracefully, `replayed` has the whole log, and `pending` has a
migration that is not activated yet.
"""

import asyncio
import json
from contextlib import contextmanager
from decimal import Decimal

import pytest

from raftify_ffi import ApplyError, InvalidArgument, RaftServiceClient, Refused, UniqueViolation
from support.compat.released import deployed, recorded, restore, unpacked
from support.harness import QUICK_ELECTIONS, free_addrs, nodes_at, peer_list
from support.polling import until
from support.running.cli_runner import raftify_cli

COMMIT = "afa13a8"
on_recorded_ports = pytest.mark.xdist_group("recorded members")


def with_sources(name, tmp_path):
    unpacked(f"{COMMIT}-sources", name, tmp_path)
    return unpacked(COMMIT, name, tmp_path)


@contextmanager
def recorded_with_sources(name, port, tmp_path, size=1):
    unpacked(f"{COMMIT}-sources", name, tmp_path)
    with recorded(COMMIT, name, range(port, port + size), tmp_path) as cluster:
        yield cluster


async def cli(directory, *args):
    done = await asyncio.to_thread(raftify_cli, directory, *args)
    assert done.returncode == 0, done.stderr
    return done.stdout


async def restored(directory):
    """Restores the directory's backup, and returns the new `log_dir` and the members."""
    logs = directory / "restored"
    return logs, await asyncio.to_thread(restore, directory / "backup.snapshot", logs, [1])


def new_member():
    return dict(enumerate(free_addrs(1), start=1))


def sorted_lines(export):
    return sorted(json.dumps(json.loads(line), sort_keys=True) for line in export.split("\n") if line)


@pytest.mark.parametrize(
    ("name", "source"), [("desk", "./logs/node-1"), ("desk", "./backup.snapshot"), ("types", "./logs/node-1")]
)
async def test_an_export_has_the_lines_that_the_release_exported(tmp_path, name, source):
    directory = unpacked(COMMIT, name, tmp_path)
    expected = (directory / "export.jsonl").read_text(encoding="utf-8")
    lines = sorted_lines(await cli(directory, "table", "export", source))

    alarms = [line for line in lines if line.startswith('{"alarm"')]  # that release left them out
    assert lines == alarms + sorted_lines(expected)
    assert [json.loads(line)["alarm"] for line in alarms] == (["distant", "soon"] if name == "desk" else [])


# ---- a datastore that several releases have written


def desk(rounds, *, is_edited=True):
    """Each round leaves two tickets. Release c wrote those from round 4 on, and `table set` edited ticket 32."""
    tickets = {}
    for first in range(11, 10 * rounds + 2, 10):
        for number, state in ((first, "closed"), (first + 1, "open")):
            tickets[number] = {"price": f"{number}.50", "state": state, "priority": 3 if number < 40 else 5, "tags": []}

    tickets[12].update(tags=["old"])
    tickets[21].update(state="parked")
    tickets[22].update(price="122.50", priority=7)
    if is_edited:
        tickets[32].update(price="0.10")

    rows = [
        f"{number} é{number} {2100 - number} 09+0200 Europe/Paris " + " ".join(map(str, ticket.values()))
        for number, ticket in tickets.items()
    ]
    by_state_and_due = sorted(tickets, key=lambda number: (tickets[number]["state"], -number))
    index = [f"{tickets[number]['state']} {number}" for number in by_state_and_due]
    return [rows, index, [str(3 * rounds), "first", "12.50"]]


async def continue_desk(client, app, rounds=5, *, has_alarms=True):
    """Checks the recorded rounds, and adds another."""
    assert await client.call(app.everything) == desk(rounds)

    first = 10 * rounds + 11
    for number in range(first, first + 3):
        await client.call(app.open, number, f"é{number}", Decimal(f"{number}.50"))
    with pytest.raises(Refused, match="no price"):
        await client.call(app.open, 99, "refused", Decimal(-1))
    with pytest.raises(UniqueViolation):
        await client.call(app.open, 99, "é11", Decimal(1))
    await client.call(app.set_state, first, "closed")
    await client.call(app.delete, first + 2)

    if has_alarms:
        await client.call(app.wake)
        assert await until(lambda: client.call(app.rang)) == [("soon", 1)]

    await client.snapshot()
    assert await client.call(app.everything) == desk(rounds + 1)


async def check_desk(directory, import_releases, logs, peers):
    """A rollback finds the values that c has retired."""
    older, newer = import_releases(directory, "bc")
    async with deployed(newer, logs, peers) as client:
        await continue_desk(client, newer.App)

    async with deployed(older, logs, peers) as client:
        drafts, notes = await client.call(older.App.retired)
    assert drafts == [f"about {number}" for number in (11, 12, 13, 21, 22, 23, 31, 32, 33)]
    assert notes == [f"about {number}" for number in (11, 12, 21, 22, 31, 32)] + ["none"] * 6


@on_recorded_ports
@pytest.mark.parametrize(("logs", "port"), [("logs", 18601), ("stopped", 18602), ("replayed", 18603)])
async def test_a_datastore_keeps_its_rows_indexes_and_alarms(tmp_path, import_releases, logs, port):
    with recorded_with_sources("desk", port, tmp_path) as (directory, peers):
        await check_desk(directory, import_releases, directory / logs, peers)


async def test_a_backup_of_a_datastore_restores_intact(tmp_path, import_releases):
    directory = with_sources("desk", tmp_path)
    await check_desk(directory, import_releases, *await restored(directory))


@pytest.mark.parametrize("rounds", [4, 5])
async def test_an_archive_of_a_datastore_restores_to_an_index_or_to_its_end(tmp_path, import_releases, rounds):
    directory, peers = with_sources("desk", tmp_path), new_member()
    (release,) = import_releases(directory, "c")
    target = ["--to-index", (directory / "index-before-round-5").read_text()] if rounds == 4 else []

    await cli(directory, "archive", "verify", "archive")
    await cli(directory, "archive", "restore", "archive", *target, "--peers", peer_list(peers), "--into", "restored")

    async with deployed(release, directory / "restored", peers) as client:
        assert await client.call(release.App.everything) == desk(rounds, is_edited=rounds == 5)


async def test_an_export_of_a_datastore_imports_intact(tmp_path, import_releases):
    directory, peers = with_sources("desk", tmp_path), new_member()
    (release,) = import_releases(directory, "c")

    async with deployed(release, directory / "imported", peers) as client:
        await cli(directory, "table", "import", peers[1], "export.jsonl")
        await continue_desk(client, release.App, has_alarms=False)


@on_recorded_ports
async def test_a_node_that_has_never_seen_the_newest_fields_catches_up_and_leads(tmp_path, import_releases):
    with recorded_with_sources("trio", 18621, tmp_path, size=3) as (directory, peers):
        (release,) = import_releases(directory, "c")

        async with nodes_at(directory / "logs", peers, lambda _: release.App(), raft_config=QUICK_ELECTIONS) as rafts:
            for raft in rafts:
                assert await raft.call(release.App.everything) == desk(5)

            async with RaftServiceClient.connect(*peers.values()) as client:
                await client.transfer_leader(3)
                await continue_desk(client, release.App)
                verification = await until(client.verify, lambda found: len(found.last.compared) == 3)
                assert verification.differences == ()


# ---- migrations


@on_recorded_ports
@pytest.mark.parametrize(("logs", "port", "letter"), [("logs", 18611, "e"), ("replayed", 18612, "d")])
async def test_a_renamed_field_keeps_its_values(tmp_path, import_releases, logs, port, letter):
    with recorded_with_sources("renamed", port, tmp_path) as (directory, peers):
        (release,) = import_releases(directory, letter)

        async with deployed(release, directory / logs, peers) as client:
            await continue_desk(client, release.App, rounds=6)


@on_recorded_ports
async def test_a_pending_migration_is_activated(tmp_path, import_releases):
    with recorded_with_sources("renamed", 18613, tmp_path) as (directory, peers):
        before, migrating = import_releases(directory, "cd")

        async with deployed(migrating, directory / "pending", peers) as client:
            assert await client.call(before.App.everything) == desk(5)
            await client.set_version(2)
            await continue_desk(client, migrating.App)


def club(*names):
    """Before the conversion, the two refused commands still counted their attempts."""
    members = [f"{name} {name}@example.org 2026-10-25T02:30:00+01:00 Europe/Berlin 1" for name in names]
    return [members, [name.upper() for name in names], [str(len(names) + 2)]]


async def continue_club(client, app, *names):
    assert await client.call(app.everything) == club(*names)

    await client.call(app.wake)
    await client.call(app.join, "di")
    with pytest.raises(Refused, match="a member already"):
        await client.call(app.join, "di")
    await until(lambda: client.call(app.rang), lambda rung: rung == [*names, "di"])

    await client.snapshot()
    assert await client.call(app.everything) == club(*names, "di")


@on_recorded_ports
@pytest.mark.parametrize(("logs", "port", "letter"), [("logs", 18616, "c"), ("replayed", 18617, "b")])
async def test_a_class_that_became_a_datastore_keeps_its_rows_and_alarms(tmp_path, import_releases, logs, port, letter):
    with recorded_with_sources("converted", port, tmp_path) as (directory, peers):
        (release,) = import_releases(directory, letter)

        async with deployed(release, directory / logs, peers) as client:
            await continue_club(client, release.App, "ann", "bob", "cy")


@on_recorded_ports
async def test_a_pending_conversion_is_activated(tmp_path, import_releases):
    with recorded_with_sources("converted", 18618, tmp_path) as (directory, peers):
        before, converting = import_releases(directory, "ab")

        async with deployed(converting, directory / "pending", peers) as client:
            assert await client.call(before.App.everything) == club("ann", "bob")
            await client.set_version(2)
            await continue_club(client, converting.App, "ann", "bob")


# ---- every type of key and value


def every_type(release):
    """Each list of keys is in ascending order, and a key's value is its position."""
    tables = [[repr((key, position)) for position, key in enumerate(keys)] for keys in release.KEYS.values()]
    lookups = [str(list(range(len(keys)))) for keys in release.KEYS.values()]
    rows = [repr(row) for row in release.ROWS]
    return [*tables, lookups, rows, ["[0, -1, -2, -3]"] * 4, [repr(tuple(release.TIMES)), "2"]]


@on_recorded_ports
async def test_every_type_reads_back_and_a_rewritten_key_adds_no_row(tmp_path, import_releases):
    with recorded_with_sources("types", 18626, tmp_path) as (directory, peers):
        (release,) = import_releases(directory, "a")

        async with deployed(release, directory / "logs", peers) as client:
            assert await client.call(release.App.everything) == every_type(release)
            for half in (0, 1):
                await client.call(release.App.fill, half)
            assert await client.call(release.App.everything) == every_type(release)


async def test_an_export_of_every_type_imports_intact(tmp_path, import_releases):
    directory, peers = with_sources("types", tmp_path), new_member()
    (release,) = import_releases(directory, "a")

    async with deployed(release, directory / "imported", peers) as client:
        await cli(directory, "table", "import", peers[1], "export.jsonl")
        assert await client.call(release.App.everything) == every_type(release)


# ---- pydantic rows


def shop(last):
    """A `?` follows each unset value. The validator adds a `!` each time that it runs."""
    rows = [f"(o{last} 0?)", "(o1 [(é! 50 plain?)] 0? {}? None?)"]
    for number in range(2, last + 1):
        count = "2" if number == 2 else "1?"
        rows.append(f"(o{number} [(tea! {count} red)] 0 {{'gift': [1.0, None]}} (Oslo 0?))")
    return rows


async def check_shop(release, logs, peers):
    def order(code):
        lines, address = [release.Line(name="tea", colour="red")], release.Address(city="Oslo")
        return release.Order(code=code, lines=lines, price=Decimal(0), details={"gift": [1.0, None]}, to=address)

    async with deployed(release, logs, peers) as client:
        assert await client.call(release.App.everything) == shop(4)

        with pytest.raises(UniqueViolation):
            await client.call(release.App.place, 9, order("o1"))
        await client.call(release.App.place, 5, order("o5"))
        assert await client.call(release.App.everything) == shop(5)


@on_recorded_ports
async def test_pydantic_rows_keep_their_values_and_their_unset_fields(tmp_path, import_releases):
    pytest.importorskip("pydantic")
    with recorded_with_sources("shop", 18631, tmp_path) as (directory, peers):
        (release,) = import_releases(directory, "b")
        await check_shop(release, directory / "logs", peers)


async def test_a_backup_of_pydantic_rows_restores_intact(tmp_path, import_releases):
    pytest.importorskip("pydantic")
    directory = with_sources("shop", tmp_path)
    (release,) = import_releases(directory, "b")
    await check_shop(release, *await restored(directory))


# ---- a deterministic class in library format 9


def planner(*names):
    """The second meeting keeps its hour across the change to summer time only if its row has kept the zone."""
    meetings = [f"{name} {time} America/New_York" for name in names for time in ("03-01 09-0500", "03-31 09-0400")]
    days = [f"2027-01-0{position + 1} {position}" for position in range(len(names))]
    models = ["Page(items=['aaa'])"] * len(names) + ["Person(mood='calm')"] * len(names)
    notes = [f"[1, 2] of {2 * position + 2}" for position in range(len(names))]
    return [meetings, days, models, notes]


async def check_planner(release, logs, peers):
    app = release.App
    async with deployed(release, logs, peers, changed_code="refuse") as client:
        assert await client.call(app.everything) == planner("ann", "bob")

        await client.call(app.plan, "cy", release.Code(text="aaa"))
        with pytest.raises(ApplyError):
            await client.call(app.wake, float("nan"))
        with pytest.raises(InvalidArgument):
            await client.call(app.plan, "rejected", release.Code.model_construct(text="a" * 60 + "b"))

        await client.snapshot()
        assert await client.call(app.everything) == planner("ann", "bob", "cy")


@on_recorded_ports
@pytest.mark.parametrize(("logs", "port"), [("logs", 18636), ("replayed", 18637)])
async def test_an_unedited_deterministic_class_replays_to_the_same_state(tmp_path, import_releases, logs, port):
    pytest.importorskip("pydantic")
    with recorded_with_sources("planner", port, tmp_path) as (directory, peers):
        (release,) = import_releases(directory, "a")
        await check_planner(release, directory / logs, peers)


async def test_a_backup_of_a_deterministic_class_restores_intact(tmp_path, import_releases):
    pytest.importorskip("pydantic")
    directory = with_sources("planner", tmp_path)
    (release,) = import_releases(directory, "a")
    await check_planner(release, *await restored(directory))
