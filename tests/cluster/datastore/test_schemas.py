"""Nodes that start with another release of a datastore, or meet its schema while they run."""

import asyncio
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftify_ffi import ApplyError, Raft, RaftError, Refused, WrongDirectory, run
from raftify_ffi.testing import quick_config
from support.harness import LoopCluster, free_addrs, one_node
from support.polling import TIMEOUT, until
from support.replicated.datastore_sources import load, with_printed_markers, with_printed_migration
from support.running.cli_runner import raftify_cli

FIRST = """
@dataclass
class User:
    id: int
    nick: str = ""

class Desk(Datastore):
    users: Table[int, User]

    @command
    def add(self, id: int) -> None:
        self.users[id] = User(id, "ann")

    @command
    def note(self, text: str) -> None:
        self.notes[1] = text
"""
RENAMED = FIRST.replace("nick:", "name:")
RETYPED = FIRST.replace("id: int\n", "id: float\n")
RAISED_VERSION = FIRST.replace("Desk(Datastore", "Desk(Datastore, version=2")


def with_fields(*fields, source=FIRST):
    return source.replace("User]\n", "User]\n" + "".join(f"    {field}\n" for field in fields), 1)


async def call(raft, name, *arguments):
    """Calls a method of the node's own release."""
    return await raft.call(getattr(type(raft.store), name), *arguments)


def users_of(desk):
    return {key: tuple(vars(user).values()) for key, user in desk.users.items()}


class Releases(dict):
    """Creates the store of each node from the source that is deployed there."""

    def __call__(self, node_id):
        return load(self.get(node_id, FIRST)).Desk()


async def deploy(cluster, releases, node, source):
    releases[node.id] = source
    await node.restart()
    await node.raft.wait_for(ready=True, timeout=TIMEOUT)


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("changed_code", ["report", pytest.param("refuse", marks=pytest.mark.deep)])
async def test_a_refused_start_prints_a_marker_and_damages_nothing(tmp_path, has_snapshot, changed_code):
    def node(source):
        timeout = TIMEOUT if has_snapshot else 0
        settings = {"changed_code": changed_code, "accept_code": "0123456789ab"}  # neither has an effect
        return one_node(tmp_path, load(source).Desk(), shutdown_snapshot_timeout=timeout, **settings)

    async with node(FIRST) as raft:
        await call(raft, "add", 1)

    with pytest.raises(WrongDirectory, match="adds name and lacks nick") as raised:
        async with node(RENAMED):
            pytest.fail("the node has started")
    message = str(raised.value)
    assert message.index('StoredAs("nick")') < message.index("retired=") < message.index("you can delete")

    async with node(FIRST) as raft:
        await call(raft, "add", 2)
    async with node(with_printed_markers(RENAMED, message)) as raft:
        assert await raft.read(users_of) == {1: (1, "ann"), 2: (2, "ann")}


def test_run_prints_the_migration_with_its_line_breaks(tmp_path):
    nodes = {1: free_addrs(1)[0]}

    async def first_release():
        async with one_node(tmp_path, load(FIRST).Desk(), addr=nodes[1]) as raft:
            await call(raft, "add", 1)

    asyncio.run(first_release())
    with pytest.raises(SystemExit, match="did not start") as raised:
        run(load(RETYPED).Desk(), nodes=nodes, node_id=1, config=quick_config(tmp_path))
    assert load(with_printed_migration(RETYPED, str(raised.value), FIRST)).Desk.upgrade


async def test_a_refused_release_activates_no_version(tmp_path):
    before = RENAMED.replace("Desk(Datastore", "DeskV1(Datastore, name='Desk'")
    migrating = before + RENAMED.replace("Desk(Datastore", "Desk(Datastore, version=2, before=DeskV1, activate='auto'")
    async with one_node(tmp_path, load(FIRST).Desk(), shutdown_snapshot_timeout=TIMEOUT) as raft:
        await call(raft, "add", 1)

    with pytest.raises(WrongDirectory, match="It is the `before=` class of Desk"):
        async with one_node(tmp_path, load(migrating).Desk()):
            pytest.fail("the node has started")

    async with one_node(tmp_path, load(FIRST).Desk()) as raft:
        await call(raft, "add", 2)


def migration(upgrade, before=FIRST):
    """Returns a release whose version 2 has the table `people`."""
    new = "class Desk(Datastore, version=2, before=DeskV1):\n    people: Table[int, User]\n"
    new += f"    def upgrade(self, old: DeskV1) -> None:\n        {upgrade}\n"
    return before.replace("Desk(Datastore", "DeskV1(Datastore, name='Desk'") + new


async def test_a_failed_migration_is_fixed_and_activated_again(tmp_path):
    def node(source):
        return one_node(tmp_path, load(source).Desk(), shutdown_snapshot_timeout=TIMEOUT)

    async with node(FIRST) as raft:
        await call(raft, "add", 1)
    async with node(migration("self.people = old.users; 1 / 0")) as raft:
        with pytest.raises(ApplyError, match="ZeroDivisionError"):
            await raft.set_version(2)

    fixed = migration("self.people = old.users; self.count = 1").replace(
        "    people:", "    count: int = 0\n    people:"
    )
    async with node(fixed) as raft:
        await raft.set_version(2)
        assert await raft.read(lambda desk: (list(desk.people), desk.count)) == ([1], 1)


async def test_a_replay_reports_no_obstacle_that_only_an_earlier_schema_had(tmp_path, caplog):
    def node(source):
        return one_node(tmp_path, load(source).Desk(), shutdown_snapshot_timeout=0)

    for source in (FIRST, with_fields("count: int = 0")):
        async with node(source) as raft:
            await call(raft, "add", 1)

    before = with_fields("count: int", "def __init__(self): self.count = 0")
    async with node(migration("self.people = old.users", before)) as raft:
        await raft.set_version(2)
    assert "cannot be activated" not in caplog.text


async def test_a_release_is_compared_with_the_last_schema_in_the_log(tmp_path):
    def node(*fields):
        return one_node(tmp_path, load(with_fields(*fields)).Desk(), shutdown_snapshot_timeout=0)

    async with node("old: int = 0") as raft:
        await call(raft, "add", 1)
        await raft.snapshot()
    async with node("old: int = 0", "notes: Table[int, str]") as raft:
        await call(raft, "note", "kept")
        await call(raft, "add", 2)

    with pytest.raises(RaftError, match=r"notes\[…\] was str, but is now int"):
        async with node("old: int = 0", "notes: Table[int, int]") as raft:
            await raft.wait_for(ready=True, timeout=TIMEOUT)
    async with node("notes: Table[int, str]") as raft:  # against the snapshot alone, it would look like a rename
        assert await raft.read(lambda desk: dict(desk.notes)) == {1: "kept"}


async def test_a_start_after_a_crash_checks_its_release_without_a_copy_of_the_data(tmp_path, monkeypatch):
    def build(source):
        return Raft.build(1, addr, load(source).Desk(), quick_config(tmp_path, shutdown_snapshot_timeout=0))

    (addr,) = free_addrs(1)
    async with build(FIRST) as raft:
        await call(raft, "add", 1)

    monkeypatch.setattr(tempfile, "TemporaryFile", Mock(side_effect=OSError("No space left on device")))
    for source, problem in [(RENAMED, "adds name and lacks nick"), (RAISED_VERSION, "remove `version=`")]:
        with pytest.raises(WrongDirectory, match=problem):
            await build(source).run()


@pytest.mark.parametrize(
    "damage", [Path.unlink, lambda file: file.write_bytes(file.read_bytes().replace(b"id", b"ie"))]
)
async def test_a_node_does_not_depend_on_its_schema_file(tmp_path, damage):
    def node(source):
        return Raft.build(1, addr, load(source).Desk(), quick_config(tmp_path, shutdown_snapshot_timeout=0))

    (addr,) = free_addrs(1)
    async with node(FIRST) as raft:
        await call(raft, "add", 1)

    damage(tmp_path / "node-1" / "schema.bin")
    with pytest.raises(RaftError, match="adds name and lacks nick"):
        async with node(RENAMED) as raft:
            await raft.wait_for(ready=True, timeout=TIMEOUT)

    damage(tmp_path / "node-1" / "schema.bin")
    async with node(FIRST) as raft:
        assert await raft.read(users_of) == {1: (1, "ann")}


async def test_a_node_is_refused_for_a_schema_that_it_meets_while_catching_up(tmp_path):
    releases = Releases()
    async with LoopCluster(releases, tmp_path) as cluster:
        behind, newer = cluster.followers
        await behind.stop()
        await deploy(cluster, releases, newer, with_fields("notes: Table[int, str]"))
        await cluster.transfer(newer)
        await call(cluster.leader.raft, "note", "kept")

        releases[behind.id] = with_fields("memos: Table[int, str]")
        await behind.start(settle=False)
        with pytest.raises(RaftError, match=r"(?s)adds memos and lacks notes.*you can delete"):
            await behind.raft.wait_for(ready=True, timeout=TIMEOUT)
        assert str(behind.raft._running.applier.fault).count("you can delete") == 1  # a concurrent read reports this
        await until(behind.raft.is_finished)
        assert str(behind.raft.status.error).count("you can delete") == 1

        releases[behind.id] = FIRST
        await behind.start()
        assert await cluster.states_equal()


async def test_a_running_node_that_meets_a_conflict_keeps_applying_and_is_unhealthy(tmp_path):
    releases = Releases()
    async with LoopCluster(releases, tmp_path) as cluster:
        winner, loser = cluster.followers
        await deploy(cluster, releases, winner, with_fields("notes: Table[int, str]"))
        await deploy(cluster, releases, loser, with_fields("notes: Table[int, bytes]"))
        await cluster.transfer(winner)
        await call(cluster.leader.raft, "note", "kept")

        await cluster.transfer(loser)
        with pytest.raises(Refused, match="cannot use notes"):
            await call(loser.raft, "note", "lost")
        await call(loser.raft, "add", 1)
        assert await cluster.states_equal()

        def health():
            return raftify_cli(tmp_path, "health", cluster.addrs[winner.id], "--timeout", "1")

        unhealthy = await asyncio.to_thread(health)
        assert unhealthy.returncode == 5
        assert "cannot use notes" in unhealthy.stdout + unhealthy.stderr

        await deploy(cluster, releases, loser, releases[winner.id])
        assert await loser.raft.read(lambda desk: dict(desk.notes)) == {1: "kept"}
        assert loser.status.store_notice is None


async def test_a_watch_follows_a_table_from_before_it_is_recorded(tmp_path):
    source = with_fields("notes: Table[int, str]")
    source += "\n    @query\n    def all_notes(self) -> list[str]:\n        return list(self.notes.values())\n"
    releases = Releases()
    async with LoopCluster(releases, tmp_path) as cluster:
        watcher, writer = cluster.followers
        for node in (watcher, writer):
            await deploy(cluster, releases, node, source)

        results = watcher.raft.watch(type(watcher.store).all_notes)
        assert await anext(results) == []
        await cluster.transfer(writer)
        await call(writer.raft, "note", "first")
        assert await asyncio.wait_for(anext(results), TIMEOUT) == ["first"]


@pytest.mark.deep
async def test_a_new_node_joins_a_migrated_cluster_with_a_later_release(tmp_path):
    before = FIRST.replace("Desk(Datastore", "DeskV1(Datastore, name='Desk'")
    second = before + FIRST.replace("Desk(Datastore", "Desk(Datastore, version=2, before=DeskV1")
    third = before + with_fields("more: int = 3").replace("Desk(Datastore", "Desk(Datastore, version=2, before=DeskV1")
    releases = Releases()
    async with LoopCluster(releases, tmp_path) as cluster:
        await call(cluster.leader.raft, "add", 1)
        for node in cluster.nodes:
            await deploy(cluster, releases, node, second)
        migrated_after = cluster.leader.status.applied_index
        await cluster.leader.raft.set_version(2)
        await until(lambda: cluster.leader.status.snapshot_index > migrated_after)
        await call(cluster.leader.raft, "add", 2)

        without_before = third.removeprefix(before).replace(", before=DeskV1", "")
        for number, source in enumerate([third, without_before]):
            config, seeds = quick_config(tmp_path / f"new-{number}"), list(cluster.addrs.values())
            raft = await Raft.join_cluster(*free_addrs(1), load(source).Desk(), config, seeds=seeds, timeout=TIMEOUT)
            try:
                assert len(await raft.read(users_of)) == 2
            finally:
                await raft.close()
