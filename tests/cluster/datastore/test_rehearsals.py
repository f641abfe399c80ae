"""The members rehearse a migration, and refuse one that could give them different states."""

import asyncio
import itertools
import sys
from contextlib import asynccontextmanager

import pytest

from raftify_ffi import ApplyError, RaftServiceClient, Refused
from support.harness import LoopCluster
from support.polling import until
from support.running.source_modules import module_of

FIRST = """
import logging, os, random, secrets, time, uuid
from dataclasses import dataclass, field
from datetime import date, datetime

import msgspec, pydantic

from raftify_ffi import Datastore, Refused, Replicated, Table, command, query

class Taken(Refused):
    pass

class Users(Datastore):
    names: Table[int, str]

    def __init__(self) -> None:
        self.names = Table()

    @command
    def add(self, key: int) -> None:
        self.check(key)
        self.names[key] = "ann"

    @query
    def check(self, key: int) -> None:
        if key in self.names:
            raise Taken("the key is taken")
"""
SECOND = """
{record}

class Users(Datastore, version=2, before={first}.Users{keywords}):
    names: Table[int, str]
    users: Table[int, User]

    def upgrade(self, old) -> None:
        self.users = Table()
        for key in old.names:
            {statement}
            self.users[key] = User({arguments})

    @command
    def add(self, key: int) -> None: ...

    @query
    def check(self, key: int) -> None: ...
"""
PLAIN = "@dataclass\nclass User:\n    id: str = ''"
_numbers = itertools.count()


def load(directory, source):
    """The observer reads the source from its file."""
    name = f"rehearsed_{next(_numbers)}"
    module = sys.modules[name] = module_of(directory / f"{name}.py", source)
    return module


@asynccontextmanager
async def deployed(directory, arguments="", record=PLAIN, statement="pass", *, nodes=1, keywords="", base="Datastore"):
    """Yields a cluster with one row, whose nodes have the migration. Its `modules` has their code."""
    first = load(directory, FIRST.replace("(Datastore)", f"({base})"))
    second = SECOND.format(
        first=first.__name__, record=record, keywords=keywords, statement=statement, arguments=arguments
    )
    source = f"import {first.__name__}\n{FIRST.partition('class Users')[0]}{second}"
    modules = dict.fromkeys(range(1, nodes + 1), first)

    async with LoopCluster(lambda node_id: modules[node_id].Users(), directory, nodes=nodes) as cluster:
        cluster.modules = modules
        await cluster.call(first.Users.add, 1)
        for node in cluster.nodes:
            cluster.modules[node.id] = load(directory, f"NODE = {node.id}\n{source}")
            await node.restart()
        yield cluster


async def refusal_of(cluster):
    raft = cluster.leader.raft
    async with RaftServiceClient.connect(cluster.nodes[-1].raft.addr) as client:
        with pytest.raises(ApplyError, match="version 1 stays active, and nothing was changed") as caught:
            await client.set_version(2)

    assert (caught.value.committed, raft.status.versions.in_force) == (False, 1)
    assert "backfill" in str(caught.value)
    await raft.call(cluster.modules[raft.node_id].Users.add, 2)
    return str(caught.value)


def with_factory(head, kind, factory):
    make = {"pydantic.BaseModel": "pydantic.Field", "msgspec.Struct": "msgspec.field"}.get(head, "field")
    return f"{'' if head else '@dataclass'}\nclass User({head}):\n    id: {kind} = {make}(default_factory={factory})"


@pytest.mark.parametrize(
    ("arguments", "record", "reason"),
    [
        ("os.urandom(4).hex()", PLAIN, "calls os.urandom()"),
        ("secrets.token_hex()", PLAIN, "calls secrets.token_hex()"),
        ("str(uuid.uuid7())", PLAIN, "calls uuid.uuid7()"),
        ("str(date.today())", PLAIN, "calls date.today()"),
        ("str(time.monotonic_ns())", PLAIN, "different states from the same data"),
        ("", with_factory("", "uuid.UUID", "uuid.uuid4"), "calls uuid.uuid4()"),
        ("", with_factory("pydantic.BaseModel", "uuid.UUID", "uuid.uuid4"), "calls uuid.uuid4()"),
        ("", with_factory("pydantic.BaseModel", "datetime", "datetime.now"), "different states from the same data"),
        ("", with_factory("pydantic.BaseModel", "date", "date.today"), "User.id gets its value from date.today()"),
        ("", with_factory("msgspec.Struct", "date", "date.today"), "User.id gets its value from date.today()"),
    ],
    ids=lambda value: value[-28:],
)
async def test_an_upgrade_that_uses_the_clock_or_randomness_is_refused(tmp_path, arguments, record, reason):
    async with deployed(tmp_path, arguments, record) as cluster:
        assert reason in await refusal_of(cluster)


async def test_so_is_the_conversion_of_a_deterministic_class(tmp_path):
    async with deployed(tmp_path, "str(random.random())", base="Replicated") as cluster:
        assert "calls random.random()" in await refusal_of(cluster)


async def test_an_upgrade_whose_result_depends_on_the_member_is_refused(tmp_path):
    async with deployed(tmp_path, "str(NODE == 3)", nodes=3) as cluster:
        assert "different states from the same data" in await refusal_of(cluster)


@pytest.mark.parametrize(
    ("arguments", "record", "statement"),
    [
        ("", PLAIN, "logging.getLogger('app').warning('row %d after %f s', key, time.perf_counter())"),
        ("", PLAIN, "print(datetime.now())  # raftify: ignore[call]"),
        ("f'{self.raft.random.random()} {self.raft.now} {random.Random(key).random()}'", PLAIN, "pass"),
        ("id=uuid.uuid5(uuid.NAMESPACE_DNS, str(key))", with_factory("", "uuid.UUID", "uuid.uuid4"), "pass"),
        (
            "id=date.today()  # raftify: ignore[call]\n",
            with_factory("pydantic.BaseModel", "date", "date.today"),
            "pass",
        ),
    ],
    ids=["logging", "a comment", "seeded", "an unused factory", "a given date"],
)
async def test_an_innocent_upgrade_is_activated(tmp_path, arguments, record, statement):
    async with deployed(tmp_path, arguments, record, statement) as cluster:
        await cluster.leader.raft.set_version(2)
        assert list(cluster.leader.raft.store.users) == [1]


async def test_a_busy_cluster_is_activated_and_then_compares_its_states(tmp_path):
    async with deployed(tmp_path, "str(key)", nodes=3) as cluster:
        raft = cluster.leader.raft

        async def write():
            for key in itertools.count(2):
                await raft.call(cluster.modules[raft.node_id].Users.add, key)

        async with asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(write())
            await raft.set_version(2)
            writer.cancel()

        def is_compared():
            last = raft.status.verification.last
            return last is not None and last.started_index > raft.status.versions.since_index

        await until(is_compared)
        assert not raft.status.verification.differences


async def test_an_automatic_activation_is_rehearsed_too(tmp_path):
    automatic = ", activate='auto'"
    async with deployed(tmp_path, "str(uuid.uuid4())", keywords=automatic) as cluster:
        raft = cluster.leader.raft
        await until(lambda: "uuid.uuid4()" in (raft.status.store_notice or ""))
        assert raft.status.versions.in_force == 1

    (directory := tmp_path / "innocent").mkdir()
    async with deployed(directory, "str(key)", keywords=automatic, nodes=2) as cluster:
        await until(lambda: all(one.raft.store.raft.version == 2 for one in cluster.nodes))


@pytest.mark.parametrize("base", ["Datastore", "Replicated"])
async def test_callers_catch_their_own_refusal_while_the_copied_class_serves(tmp_path, base):
    async with deployed(tmp_path, base=base) as cluster, RaftServiceClient.connect(cluster.addrs[1]) as client:
        raft = cluster.leader.raft
        module = cluster.modules[1]
        for caller, method in itertools.product((raft, client), (module.Users.add, module.Users.check)):
            with pytest.raises(Refused, match="the key is taken") as caught:
                await caller.call(method, 1)
            assert type(caught.value) is module.Taken
