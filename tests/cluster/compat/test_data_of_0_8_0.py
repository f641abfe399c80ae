"""The directories and the backups that release 0.8.0 wrote open with every value intact.

The data includes the releases of its classes, as `release_a.py` and so on:

- In `bank`, b is version 2, from which the class is atomic.
- In `shop`, a, b and c are the versions 1 to 3, and d no longer has c's migration to an atomic class.
- In `checked`, v edits a validator of a. The analysis sees neither the edit of h, which is harmless, nor that of u,
  which sets a field that a leaves unset.

`bank` and `shop` each hold one state in three forms: a snapshot with a log after it, a whole log, and a backup.
"""

import asyncio
import socket
import time
from decimal import Decimal
from uuid import UUID

import pytest

from raftify_ffi import ApplyError, Raft, RaftError, RaftServiceClient, Refused, kit
from support.compat.released import deployed, load, recorded, restore, unpacked
from support.harness import QUICK_ELECTIONS, nodes_at, quick_config
from support.polling import TIMEOUT, until

COMMIT = "af2421d"
on_recorded_ports = pytest.mark.xdist_group("recorded members")


def one_port(port):
    return range(port, port + 1)


async def restored(directory):
    """Restores the directory's backup, and returns the new `log_dir` and the members."""
    logs = directory / "restored"
    return logs, await asyncio.to_thread(restore, directory / "backup.snapshot", logs, [1])


# ---- an atomic class


def bank(rounds):
    """Round a ran in version 1, which keeps the writes of a failed command, and drops a change of a row in place."""
    rung = ["a-nobody a2 a-refused", *(f"{one}2 {one}3" for one in rounds)]
    accounts = [one + account for one in rounds for account in ("-refused 1", "1 70 paid", "2 30 rang", "3 5 rang")]
    return [f"{3 + len(rounds)} moves", " ".join(rung), "a-refused 1", "a1 64", "a2 36", *accounts]


async def run_bank_round(client, release):
    app = release.App
    for name, cents in (("d1", 100), ("d2", 0), ("d3", 5), ("d-refused", 1)):
        await client.call(app.open, release.Deposit(cents, name))
    await client.call(app.move, "d1", "d2", 30)
    await client.call(app.note, "d1", "paid")

    with pytest.raises(Refused, match="overdrawn"):
        await client.call(app.move, "d3", "d2", 6)
    with pytest.raises(Refused, match="no reminder"):
        await client.call(app.remind, ["d-refused"], 0.01, True)
    for what in ("row", "field", "attribute", "result"):
        with pytest.raises(ApplyError):
            await client.call(app.spoil, what)

    await client.call(app.remind, ["d-nobody", "d2", "d3"], 0.01, False)
    await until(lambda: client.call(app.everything), lambda found: {"d2", "d3"} <= set(found[1].split()))


async def check_bank(release, logs, peers):
    async with deployed(release, logs, peers, changed_code="refuse") as client:
        assert await client.call(release.App.everything) == bank("bc")
        await run_bank_round(client, release)
        await client.snapshot()

    async with deployed(release, logs, peers, changed_code="refuse") as client:
        assert await client.call(release.App.everything) == bank("bcd")


@on_recorded_ports
@pytest.mark.parametrize(("logs", "port"), [("logs", 28561), ("replayed", 28562)])
async def test_a_class_that_became_atomic_replays_to_the_same_state(tmp_path, import_releases, logs, port):
    with recorded(COMMIT, "bank", one_port(port), tmp_path) as (directory, peers):
        (release,) = import_releases(directory, "b")
        await check_bank(release, directory / logs, peers)


async def test_a_backup_of_an_atomic_class_restores_intact(tmp_path, import_releases):
    directory = unpacked(COMMIT, "bank", tmp_path)
    (release,) = import_releases(directory, "b")
    await check_bank(release, *await restored(directory))


# ---- pydantic models


def spelled(value):
    """Writes the values of a model in parentheses, with `?` after each that is unset."""
    if hasattr(value, "model_fields_set"):
        marks = {name: "" if name in value.model_fields_set else "?" for name in type(value).model_fields}
        return "(" + " ".join(spelled(getattr(value, name)) + mark for name, mark in marks.items()) + ")"
    if isinstance(value, (list, tuple)):
        return "[" + " ".join(map(spelled, value)) + "]"
    return str(value.int if isinstance(value, UUID) else value)


def shop(last):
    """Before version 3, `double` changed only the draft, but even if it was refused. The validator adds the `!`."""
    orders = {1: "[(tea! 1?) (é! 1)] (town1 0?) 0 migrated", 3: "[(tea! 1?) (é! 1)] (town3 0?) 0 gift"}
    drafts = {1: "[(tea! 4) (é! 1)] (town1 0?) 0? none?", 3: "[(tea! 4) (é! 1)] (town3 0?) 0? gift"}
    for number in range(5, last + 1, 2):
        orders[number] = f"[(tea! 2) (é! 1)] (town{number} 0?) 0 none"
        drafts[number] = f"[(tea! 2) (é! 1)] (town{number} 0?) 0? none"
    for number in range(2, last + 2, 2):
        orders[number] = "[]? (Oslo 0) 1.50 none?"
        drafts[number] = "[]? None? 1.50 none?"

    tables = [[f"({number} {rows[number]})" for number in sorted(rows)] for rows in (orders, drafts)]
    return [f"(town{last} 0?)", *tables]


async def read_shop(client, release):
    address, orders, drafts = await client.call(release.App.everything)
    return [spelled(address), list(map(spelled, orders)), list(map(spelled, drafts))]


async def run_shop_round(client, release):
    app = release.App
    lines = [release.Line(name="tea"), release.Line(name="é", count=1)]
    town = release.Address(city="town9")
    await client.call(app.place, release.Order(id=UUID(int=9), lines=lines, to=town, note="none"))
    await client.call(app.place, release.Order(id=UUID(int=10), price=Decimal("1.50")))
    await client.call(app.patch, 9, release.Patch(price=Decimal(0)))
    await client.call(app.patch, 10, release.Patch(to=release.Address(city="Oslo", floor=0)))

    await client.call(app.double, 9, False)
    with pytest.raises(Refused, match="too many"):
        await client.call(app.double, 9, True)


async def check_shop(release, newest, logs, peers):
    async with deployed(release, logs, peers, changed_code="refuse") as client:
        assert await read_shop(client, release) == shop(7)
        await run_shop_round(client, release)
        await client.snapshot()

    async with deployed(newest, logs, peers) as client:
        assert await read_shop(client, newest) == shop(9)


@on_recorded_ports
@pytest.mark.parametrize(("logs", "port"), [("logs", 28564), ("replayed", 28565)])
async def test_models_keep_their_values_and_their_unset_fields(tmp_path, import_releases, logs, port):
    pytest.importorskip("pydantic")
    with recorded(COMMIT, "shop", one_port(port), tmp_path) as (directory, peers):
        migrating, newest = import_releases(directory, "cd")
        await check_shop(migrating, newest, directory / logs, peers)


async def test_a_backup_of_models_restores_intact(tmp_path, import_releases):
    pytest.importorskip("pydantic")
    directory = unpacked(COMMIT, "shop", tmp_path)
    (newest,) = import_releases(directory, "d")
    await check_shop(newest, newest, *await restored(directory))


@on_recorded_ports
@pytest.mark.parametrize("letter", "ah")
async def test_a_replay_of_models_that_matches_the_recorded_hashes_is_accepted(tmp_path, import_releases, letter):
    pytest.importorskip("pydantic")
    with recorded(COMMIT, "checked", one_port(28567), tmp_path) as (directory, peers):
        (release,) = import_releases(directory, letter)

        async with deployed(release, directory / "logs", peers, changed_code="refuse") as client:
            assert spelled(await client.call(release.App.everything)) == "[(30 EUR?) [(bun 1) (tea 2)]]"
            await client.call(release.App.sell, "Tea", 40)
            assert spelled(await client.call(release.App.everything)) == "[(40 EUR?) [(bun 1) (tea 3)]]"


@on_recorded_ports
@pytest.mark.parametrize("letter", "vu")
async def test_an_edit_that_affects_models_is_refused_with_the_same_accept_code(tmp_path, import_releases, letter):
    pytest.importorskip("pydantic")
    with recorded(COMMIT, "checked", one_port(28567), tmp_path) as (directory, peers):
        (changed,) = import_releases(directory, letter)
        _, *codes = load(directory / "expected.json")
        (code,) = codes["vu".index(letter)]

        config = quick_config(directory / "logs", changed_code="refuse", raft_config=QUICK_ELECTIONS)
        with pytest.raises(RaftError, match=f'accept_code="{code}"'):
            async with Raft.build(1, peers[1], changed.App(), config, peers) as raft:
                await raft.wait(timeout=TIMEOUT)


# ---- what a node remembers beside its state


@on_recorded_ports
async def test_alarms_count_the_time_between_the_last_report_and_a_graceful_stop(tmp_path, import_releases):
    """The node stopped 62 seconds after it had started to count. The time since then must not count."""
    with recorded(COMMIT, "waiting", one_port(28568), tmp_path) as (directory, peers):
        (release,) = import_releases(directory, "a")
        started = time.monotonic()

        async with deployed(release, directory / "logs", peers) as client:
            await client.call(release.App.wake, 0.1)
            passed = await until(lambda: client.call(release.App.everything), lambda passed: passed > 1)
            assert 62 < passed < 63 + time.monotonic() - started


def kit_nodes(logs, peers):
    return nodes_at(logs, peers, lambda _: kit.SharedState(), raft_config=QUICK_ELECTIONS)


async def check_rewound(directory, logs, peers):
    """The restore has undone the second write."""
    kept, undone = load(directory / "versions.json")
    async with kit_nodes(logs, peers) as (raft,), RaftServiceClient.connect(raft.addr) as client:
        values = kit.on(client).dict("d")
        await values.set("later", 5)
        assert await values.contents() == {"kept": 1, "snapshot": 3, "log": 4, "later": 5}

        feed = values.changes(since=kept)
        assert [(await anext(feed)).key for _ in range(3)] == ["snapshot", "log", "later"]
        with pytest.raises(kit.BeginAgain):
            await anext(values.changes(since=undone))


@on_recorded_ports
async def test_a_restored_node_remembers_which_versions_were_undone(tmp_path):
    with recorded(COMMIT, "rewound", one_port(28569), tmp_path) as (directory, peers):
        await check_rewound(directory, directory / "logs", peers)


async def test_a_backup_of_a_restored_node_remembers_which_versions_were_undone(tmp_path):
    directory = unpacked(COMMIT, "rewound", tmp_path)
    await check_rewound(directory, *await restored(directory))


@on_recorded_ports
async def test_nodes_that_have_moved_together_do_not_dial_a_former_address(tmp_path):
    """The log still has the former address of node 3, where the original of a copied cluster would run."""
    with (
        recorded(COMMIT, "moved", range(28573, 28577), tmp_path) as (directory, _),
        socket.create_server(("127.0.0.1", 28573)) as former,
    ):
        peers = {node_id: f"127.0.0.1:{28573 + node_id}" for node_id in (1, 2, 3)}
        config = quick_config(directory / "logs", raft_config=QUICK_ELECTIONS)
        first, second = (Raft.build(node_id, peers[node_id], kit.SharedState(), config, peers) for node_id in (1, 2))

        async with first, second, RaftServiceClient.connect(peers[1], peers[2]) as client:
            assert await kit.on(client).counter("n").add(8) == 15

        former.setblocking(False)
        with pytest.raises(BlockingIOError):
            former.accept()
