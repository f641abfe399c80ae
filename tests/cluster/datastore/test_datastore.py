"""Datastores on real nodes, with clients, the CLI and the test tools."""

import asyncio
import logging
import secrets
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated, Any

import pytest

from raftify_ffi import (
    ApplyError,
    Config,
    Datastore,
    InvalidArgument,
    QuotaExceeded,
    Raft,
    RaftError,
    RaftServiceClient,
    Refused,
    Replicated,
    Since,
    Table,
    Timed,
    command,
    query,
)
from support.harness import LoopCluster, free_addrs
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, raftify_cli


@dataclass
class User:
    id: str
    joined: datetime
    details: Any = None


class Desk(Datastore, Timed):
    users: Table[str, User]
    signups: int = 0

    @command
    def sign_up(self, email: str, details: Any = None) -> User:
        self.signups += 1
        if email in self.users:
            raise Refused("taken", code="taken")
        self.users[email] = User(secrets.token_hex(8), datetime.now(UTC), details)
        return self.users[email]

    @command
    def remove(self, email: str) -> None:
        del self.users[email]

    @command
    def expire(self, email: str) -> None:
        self.alarms.set(email, 0.01)

    def on_alarm(self, name: str) -> None:
        del self.users[name]

    @query
    def count(self) -> int:
        return len(self.users)

    @query
    def cheat(self) -> None:
        self.signups = 0


async def test_calls_and_watches_work_through_members_and_clients(raft_cluster, caplog, tmp_path):
    cluster = await raft_cluster(Desk)
    follower = cluster.followers[0].raft
    async with await RaftServiceClient.build(follower.addr) as client:
        async for count in client.watch(Desk.count):
            if count:
                break
            ann = await client.call(Desk.sign_up, "ann", {"plan": "free"})

        others = await asyncio.gather(*(follower.call(Desk.sign_up, str(number)) for number in range(200)))
        assert await cluster.states_equal()
        for node in cluster.nodes:
            assert dict(node.store.users) == {"ann": ann, **{str(number): one for number, one in enumerate(others)}}

        done = await asyncio.to_thread(raftify_cli, tmp_path, "call", follower.addr, "sign_up", "cli")
        assert answer(done)["id"] == (await follower.read(lambda desk: desk.users["cli"])).id

    await cluster.restart_all()
    assert await cluster.call(Desk.count) == 202
    assert not (await cluster.leader.raft.verify()).differences
    assert [record.message for record in caplog.records if "determin" in record.message] == []


async def test_an_exception_rejects_the_call_and_stops_no_node(raft_cluster, caplog):
    cluster = await raft_cluster(Desk, on_apply_error="stop")
    await cluster.call(Desk.sign_up, "ann")

    for raft in (cluster.leader.raft, cluster.followers[0].raft):
        with pytest.raises(Refused) as refused:
            await raft.call(Desk.sign_up, "ann")
        with pytest.raises(ApplyError, match="KeyError: 'bob'") as failed:
            await raft.call(Desk.remove, "bob")
        for error in (refused.value, failed.value):
            assert (error.committed, error.retryable) == (False, False)

        with pytest.raises(ApplyError, match=r"Desk\.signups can only be changed by a command"):
            await raft.call(Desk.cheat)
        with pytest.raises(InvalidArgument, match=r"Desk\.users can only be changed by a command"):
            await raft.read(lambda desk: desk.users.clear())

    (logged,) = [record for record in caplog.records if "a command raised KeyError" in record.message]
    assert (logged.node_id, logged.exc_info[0]) == (cluster.leader.id, KeyError)
    assert await cluster.read(lambda desk: desk.signups) == 1
    assert await cluster.states_equal()


async def test_a_command_that_exits_is_logged_with_its_traceback(raft_cluster, caplog):
    class Quitter(Datastore):
        @command
        def quit(self) -> None:
            raise SystemExit(3)

    cluster = await raft_cluster(Quitter, 1)
    with pytest.raises(ApplyError, match="SystemExit: 3"):
        await cluster.call(Quitter.quit)

    (logged,) = [record for record in caplog.records if "a command raised SystemExit" in record.message]
    assert logged.exc_info[0] is SystemExit


async def test_alarms_fire_and_a_failing_handler_is_reported_and_retried(raft_cluster, caplog):
    cluster = await raft_cluster(Desk, 1)
    await cluster.call(Desk.sign_up, "ann")
    await cluster.call(Desk.expire, "nobody")
    await cluster.call(Desk.expire, "ann")

    await until(lambda: not cluster.leader.store.users)
    text = "on_alarm has failed for the alarm 'nobody', and will be retried: KeyError: 'nobody'"
    raft = cluster.leader.raft
    await until(lambda: text in caplog.text and text in (raft.status.store_notice or ""))
    assert (raft.status.store_alarm, raft.status.failing_tasks) == (None, ())  # so `health` passes

    await cluster.call(Desk.sign_up, "nobody")
    await until(lambda: not cluster.leader.store.users and "on_alarm" not in (raft.status.store_notice or ""))


async def test_the_quota_and_the_size_of_an_entry_are_enforced(raft_cluster):
    cluster = await raft_cluster(Desk, 1, max_proposal_size=100_000)
    with pytest.raises(Refused, match="exceed max_proposal_size"):
        await cluster.call(Desk.sign_up, "twice", "x" * 60_000)  # in the row, and in the result

    await cluster.leader.raft.set_state_quota(50_000)
    outcomes = await asyncio.gather(
        *(cluster.call(Desk.sign_up, str(number), "x" * 9000) for number in range(10)), return_exceptions=True
    )
    assert sorted(type(one).__name__ for one in outcomes) == ["QuotaExceeded"] * 5 + ["User"] * 5

    await cluster.leader.raft.set_state_quota(10_000)
    with pytest.raises(QuotaExceeded):
        await cluster.call(Desk.sign_up, "small")
    await cluster.call(Desk.remove, next(iter(cluster.leader.store.users)))


# ---- releases --------------------------------------------------------------------------------------------------------


class NotesV1(Replicated, name="Notes"):
    notes: dict[str, str]

    def __init__(self) -> None:
        self.notes = {}

    @command
    def add(self, key: str) -> str:
        self.notes[key] = key.upper()
        return self.notes[key]


class NotesV2(Datastore, name="Notes", version=2, before=NotesV1):
    notes: Table[str, str]

    @command
    def add(self, key: str, size: Annotated[int, Since(2)] = 4) -> str:
        self.notes[key] = secrets.token_hex(size)
        return self.notes[key]


class EditedV2(Datastore, name="Notes", version=2, before=NotesV1):
    notes: Table[str, str]

    @command
    def add(self, key: str) -> str:
        self.notes[key] = "edited"
        return self.notes[key]

    @command
    def clear(self) -> None:
        self.notes.clear()


class AloneV2(Datastore, name="Notes", version=2):
    notes: Table[str, str]


class NotesV3(Datastore, name="Notes", version=3, before=AloneV2):
    lengths: Table[str, int]

    def upgrade(self, old: AloneV2) -> None:
        self.lengths = {key: len(note) for key, note in old.notes.items()}


@pytest.mark.deep
async def test_a_deployed_class_is_converted_edited_and_migrated(tmp_path, caplog):
    release = NotesV1

    async def deploy(new, *, graceful=True):
        nonlocal release
        release = new
        for node in cluster.nodes:
            if node is cluster.leader:
                await cluster.transfer()
            await (node.stop if graceful else node.kill)()
            await node.start()

    async with LoopCluster(lambda: release(), tmp_path) as cluster:
        await cluster.call(NotesV1.add, "a")
        await deploy(NotesV2)
        assert await cluster.call(NotesV1.add, "b") == "B"

        await cluster.leader.raft.set_version(2)
        async with await RaftServiceClient.build(cluster.leader.raft.addr) as client:
            drawn = await client.call(NotesV2.add, "c")

        await deploy(EditedV2, graceful=False)
        await cluster.call(EditedV2.add, "d")
        assert await cluster.states_equal()
        assert dict(cluster.leader.store.notes) == {"a": "A", "b": "B", "c": drawn, "d": "edited"}

        await deploy(AloneV2)
        await deploy(NotesV3)
        await cluster.leader.raft.set_version(3)
        await cluster.restart_all()
        assert await cluster.read(lambda notes: dict(notes.lengths)) == {"a": 1, "b": 1, "c": 8, "d": 6}
        assert not (await cluster.leader.raft.verify()).differences
    assert [record.message for record in caplog.records if record.levelno >= logging.ERROR] == []


async def test_a_migration_waits_until_the_members_have_the_same_types(tmp_path):
    class OtherV2(Datastore, name="Notes", version=2, before=NotesV1):
        notes: Table[str, str | None]

    releases = dict.fromkeys((1, 2), NotesV1)
    async with LoopCluster(lambda node_id: releases[node_id](), tmp_path, 2) as cluster:
        await cluster.call(NotesV1.add, "a")
        releases.update({1: NotesV2, 2: OtherV2})
        await cluster.restart_all()

        with pytest.raises(RaftError, match=r"node [12]"):
            await cluster.leader.raft.set_version(2)
        assert await cluster.call(NotesV1.add, "b") == "B"


def notes(base, row, **keywords):
    body = {"__annotations__": {"notes": Table[str, row]}, "__init__": lambda self: setattr(self, "notes", {})}
    return type("Notes", (base,), body, **keywords)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (notes(Datastore, str), notes(Datastore, int), r"Notes\.notes\[…\] was str, but is now int"),
        (notes(Datastore, str, version=2), notes(Datastore, int, version=2), r"version=3, before=\w+_v2\.Notes"),
        (notes(Datastore, str), notes(Datastore, str, version=2), r"so remove `version=`.*before=\w+_v1\.Notes"),
        (notes(Replicated, str), notes(Datastore, str), "To convert it"),
        (notes(Replicated, str, version=2), notes(Datastore, str, version=2), "To convert it"),
    ],
)
async def test_a_release_that_does_not_fit_the_data_does_not_start(tmp_path, old, new, message):
    (addr,) = free_addrs(1)

    async def start(cls):
        async with Raft.build(1, addr, cls(), Config(log_dir=str(tmp_path))) as raft:
            await raft.read(len_of_notes, timeout=TIMEOUT)

    await start(old)
    with pytest.raises(RaftError, match=message):
        await start(new)
    await start(old)


def len_of_notes(state):
    return len(state.notes)
