"""An erasure removes deleted data from every member's files, and from later backups.

Each test first finds its secrets in the files, so that none passes merely because they are stored in another form.
"""

import asyncio
import itertools
import json
import random
import secrets
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import (
    Datastore,
    Outbox,
    RaftError,
    RaftServiceClient,
    Replicated,
    ResultLost,
    Table,
    command,
    connect_blocking,
    kit,
    query,
)
from raftify_ffi.cli._exit import ExitCode
from support.archive.archiver import archived, archiving, commands_in, reasons, write
from support.archive.archiver import catalog as catalog
from support.archive.archiver import destination as destination
from support.harness import LoopCluster, one_node, wait_for_repair
from support.polling import TIMEOUT, until
from support.replicated.datastore_sources import load
from support.running.cli_runner import raftify_cli
from support.sql.clusters import stores
from support.state_machines.stores import KeyValue

both_engines = pytest.mark.parametrize("log_engine", ["segment", "lmdb"])


class Secrets(dict):
    """Random texts by their purpose. No compression can shorten them."""

    def __missing__(self, purpose):
        self[purpose] = secrets.token_hex(16)
        return self[purpose]

    def found_in(self, path):
        """Returns the purposes of the secrets in a file, or in any file of a directory."""
        contents = []
        for file in (path, *path.rglob("*")):
            with suppress(FileNotFoundError, IsADirectoryError):
                contents.append(file.read_bytes())
        assert contents
        return {purpose for purpose, text in self.items() if any(text.encode() in data for data in contents)}


@pytest.fixture
def secret():
    return Secrets()


class Vault(Datastore):
    rows: Table[str, str]
    motto: str = ""
    mails: Outbox[str]

    @command
    def put(self, key: str, value: str) -> None:
        self.rows[key] = value

    @command
    def pop(self, key: str) -> str:
        return self.rows.pop(key)

    @command
    def set_motto(self, motto: str) -> None:
        self.motto = motto

    @command
    def send(self, text: str) -> None:
        self.mails.put(text)

    @query
    def contents(self) -> dict[str, str]:
        return dict(self.rows)


async def cli(directory, *args):
    return await asyncio.to_thread(raftify_cli, directory, *args)


async def snapshot_all(cluster):
    await cluster.settle()
    for node in cluster.nodes:
        await node.raft.snapshot()


async def assert_equal_states(raft, members=3):
    verification = await raft.verify(timeout=TIMEOUT)
    assert (verification.differences, len(verification.last.compared)) == ((), members)


async def fill_kit(shared, secret):
    settings, cache, jobs = shared.dict("settings"), shared.dict("cache"), shared.queue("jobs")
    await settings.set("theme", secret["overwritten dict value"])
    await settings.set(secret["dict key"], secret["dict value"], ttl=3600)
    await cache.set(secret["cache key"], secret["cache value"])
    await cache.set_max_size("1MB")
    await shared.dict(secret["dict name"]).set("key", 1)
    await shared.set("tags").add(secret["set member"])
    await shared.channel("news").publish(secret["message"])
    await jobs.put(secret["job"], idempotency_key=secret["idempotency key"])
    await jobs.put(secret["dead letter"], attempts=1)
    await shared.timers.every("tick", 3600, queue="ticks", value=secret["timer value"])


async def empty_kit(shared, secret):
    jobs = shared.queue("jobs")
    await shared.dict("settings").set("theme", "dark")
    await shared.dict("settings").delete(secret["dict key"])
    await shared.dict("cache").delete(secret["cache key"])
    await shared.dict(secret["dict name"]).clear()
    await shared.set("tags").discard(secret["set member"])
    await (await jobs.take()).done()
    await (await jobs.take()).fail(secret["reason of a failure"])
    await jobs.purge("dead")
    await shared.timers.cancel("tick")


@both_engines
async def test_deleted_data_leaves_every_file_and_later_backups(tmp_path, secret, log_engine):
    logs, backup = tmp_path / "logs", tmp_path / "later.snapshot"
    async with (
        LoopCluster(Vault, logs, log_engine=log_engine) as cluster,
        RaftServiceClient.connect(*cluster.addrs.values()) as client,
        kit.on(client).within(TIMEOUT) as shared,
    ):
        await client.call(Vault.put, "kept", secret["kept"])
        await client.call(Vault.put, secret["key"], secret["deleted row"])
        await client.call(Vault.put, "changed", secret["overwritten row"])
        await client.call(Vault.put, "taken", secret["result"])
        await client.call(Vault.set_motto, secret["overwritten field"])
        await client.call(Vault.send, secret["outbox job"])
        await fill_kit(shared, secret)
        await snapshot_all(cluster)

        await empty_kit(shared, secret)
        await (await shared.queue("mails").take()).done()
        await client.call(Vault.set_motto, "")
        await client.call(Vault.put, "changed", "new")
        await client.call(Vault.pop, secret["key"])
        assert await cluster.call(Vault.pop, "taken") == secret["result"]
        await snapshot_all(cluster)
        for node in cluster.nodes:
            assert secret.found_in(logs / f"node-{node.id}") == secret.keys()

        result = await cluster.followers[0].raft.erase(timeout=TIMEOUT)
        assert secret.found_in(logs) == {"kept"}
        assert (result.absent, result.retired, result.saved_states, result.has_store_files) == ((), (), {}, False)
        await client.backup(backup)
        assert secret.found_in(backup) == {"kept"}

        await assert_equal_states(client)
        await client.call(Vault.put, "later", "value")
        await cluster.restart_all()
        assert await client.call(Vault.contents) == {"kept": secret["kept"], "changed": "new", "later": "value"}
        assert await shared.dict("settings").get("theme") == "dark"
        await shared.queue("jobs").put("again", idempotency_key=secret["idempotency key"])
        assert await shared.queue("jobs").jobs() == []


@both_engines
async def test_an_absent_member_erases_its_files_when_it_returns(tmp_path, secret, log_engine):
    """The others have deleted the entry by then, so it learns of the erasure from a snapshot."""
    async with LoopCluster(KeyValue, tmp_path / "logs", log_engine=log_engine) as cluster:
        absent = cluster.followers[0]
        await cluster.propose(f"key={secret['value']}".encode())
        await snapshot_all(cluster)
        await absent.stop()
        await cluster.propose(b"key=new")

        done = await cli(tmp_path, "erase", cluster.leader.raft.addr)
        assert done.returncode == ExitCode.UNHEALTHY, done.stderr
        assert f"the files of node {absent.id}, which is absent" in done.stdout
        assert [node.id for node in cluster.nodes if secret.found_in(tmp_path / f"logs/node-{node.id}")] == [absent.id]

        await absent.start()
        await until(lambda: cluster.leader.status.erasure.waiting_for == ())
        assert not secret.found_in(tmp_path / "logs")
        assert absent.store.data == {"key": "new"}


async def test_saved_states_are_named_and_deleted_only_on_request(tmp_path, secret):
    async with LoopCluster(Vault, tmp_path / "logs") as cluster:
        await cluster.call(Vault.put, "key", secret["row"])
        await cluster[1].raft.repair(1, timeout=TIMEOUT)
        await wait_for_repair(node.raft for node in cluster.nodes)
        await cluster.call(Vault.pop, "key")

        done = await cli(tmp_path, "erase", cluster.addrs[1], "-o", "json")
        assert done.returncode == 0, done.stderr
        facts = json.loads(done.stdout)
        assert (facts["confirmed"], list(facts["saved_states"])) == ([1, 2, 3], ["2", "3"])
        holders = {file for file in tmp_path.rglob("*") if file.is_file() and secret.found_in(file)}
        assert holders == {Path(path) for paths in facts["saved_states"].values() for path in paths}

        done = await cli(tmp_path, "erase", cluster.addrs[1], "--delete-saved-states")
        assert done.returncode == 0, done.stderr
        assert "on nodes 1, 2, 3" in done.stdout
        assert "saved state" not in done.stdout
        assert not secret.found_in(tmp_path / "logs")


async def test_an_erasure_waits_for_an_archiver_that_is_down(tmp_path, secret, destination, catalog):
    async with LoopCluster(KeyValue, tmp_path / "logs") as cluster:
        leader = cluster.leader.raft
        commands = [b"key=first", f"key={secret['value']}".encode(), b"key=new"]
        async with archiving(cluster.addrs.values(), destination) as archiver:
            await archived(archiver, leader)
            await cluster.propose(commands[0])
            await archived(archiver, leader)
        for one in commands[1:]:
            await cluster.propose(one)

        statuses = []
        erasing = asyncio.create_task(leader.erase(on_progress=statuses.append, timeout=TIMEOUT))
        obstacles = await until(lambda: statuses and statuses[-1].obstacles)
        assert all("Start the archiver" in text for text in obstacles.values())
        assert secret.found_in(tmp_path / "logs")

        async with archiving(cluster.addrs.values(), destination) as archiver:
            await erasing
            await archived(archiver, leader)
        assert not secret.found_in(tmp_path / "logs")
        assert (reasons(catalog), commands_in(catalog)) == (["start"], commands)

        await cluster.propose(f"key={secret['later value']}".encode())
        await cluster.propose(b"key=newer")
        assert secret.found_in(tmp_path / "logs")
        await leader.erase(skip_archiver=True, timeout=TIMEOUT)
        assert not secret.found_in(tmp_path / "logs")


async def test_an_archiver_that_stops_right_after_an_erasure_continues_without_a_gap(tmp_path, destination, catalog):
    """The nodes have deleted the last entries of the archive, which it usually compares with theirs."""
    async with LoopCluster(KeyValue, tmp_path / "logs") as cluster:
        leader = cluster.leader.raft
        async with archiving(cluster.addrs.values(), destination) as archiver:
            await archived(archiver, leader)
            commands = await write(cluster, "before")
            await leader.erase(timeout=TIMEOUT)
            await archived(archiver, leader)
        commands += await write(cluster, "after")

        async with archiving(cluster.addrs.values(), destination) as archiver:
            await archived(archiver, leader)
        assert (reasons(catalog), commands_in(catalog)) == (["start"], commands)

        async with archiving(cluster.addrs.values(), destination) as archiver:
            await leader.erase(timeout=TIMEOUT)
            await archived(archiver, leader)
        await write(cluster, "skipped")
        await leader.erase(skip_archiver=True, timeout=TIMEOUT)
        async with archiving(cluster.addrs.values(), destination) as archiver:
            await archived(archiver, leader)
        assert reasons(catalog) == ["start", "gap"]


async def test_an_erasure_waits_until_the_archiver_has_uploaded_the_log(tmp_path, destination, catalog):
    async with LoopCluster(KeyValue, tmp_path / "logs") as cluster:
        leader = cluster.leader.raft
        async with archiving(cluster.addrs.values(), destination, interval=3600) as archiver:
            await archived(archiver, leader)
            commands = await write(cluster, "before")
            await leader.erase(timeout=TIMEOUT)

        assert commands_in(catalog) == commands


class Tenant(Replicated):
    news: kit.Channels

    def __init__(self) -> None:
        self.news = kit.Channels()


class Portal(Replicated):
    settings: kit.Dicts
    tenants: dict[int, Tenant]

    def __init__(self) -> None:
        self.settings, self.tenants = kit.Dicts(), {}


async def test_the_kit_parts_of_a_class_lose_their_history(tmp_path, secret):
    async with LoopCluster(Portal, tmp_path) as cluster:
        raft = cluster.leader.raft
        for number in (1, 2):
            async with kit.on(raft, dicts="settings", channels=("tenants", number, "news")) as shared:
                await shared.dict("mail").set("password", secret[f"value {number}"])
                await shared.dict("mail").set("password", "new")
                await shared.channel("news").publish(secret[f"message {number}"])
        await raft.backup(backup := tmp_path / "earlier.snapshot")
        assert secret.found_in(backup) == secret.keys()
        backup.unlink()

        await raft.erase(timeout=TIMEOUT)
        assert not secret.found_in(tmp_path)
        await assert_equal_states(raft)


async def test_readers_of_the_history_continue_or_learn_what_they_have_missed(raft_cluster):
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    raft = cluster[1].raft
    async with kit.on(raft).within(TIMEOUT) as shared:
        settings, news = shared.dict("settings"), shared.channel("news")
        prompt, late = await news.subscribe(), await news.subscribe()
        first = await settings.set("a", 1)
        copies = settings.watch(prefix="a")
        assert await anext(copies) == {"a": 1}
        last = await settings.set("a", 2)
        await news.publish("before")
        assert await anext(prompt) == "before"

        await raft.erase(timeout=TIMEOUT)
        assert await anext(copies) == {"a": 2}
        with pytest.raises(kit.BeginAgain):
            await anext(settings.changes(since=first))
        with pytest.raises(kit.MessagesMissed):
            await anext(late)

        await settings.set("a", 3)
        await news.publish("after")
        assert (await anext(settings.changes(since=last))).value == 3
        assert (await anext(prompt), await anext(late)) == ("after", "after")


async def test_jobs_that_hold_deleted_data_are_named(tmp_path, secret):
    logs = tmp_path / "logs"
    async with one_node(logs, Vault()) as raft:
        await raft.call(Vault.send, secret["first"])
        await raft.call(Vault.send, secret["second"])
        result = await raft.erase(timeout=TIMEOUT)
        assert (result.unfinished_jobs, result.dead_letters) == (2, 0)

        async with kit.on(raft).within(TIMEOUT) as shared:
            number = await shared.queue("jobs").put(secret["dead letter"], attempts=1)
            await (await shared.queue("jobs").take()).fail(secret["reason"])
            await shared.queue("later").put(secret["delayed"], delay=3600)
            done = await cli(tmp_path, "erase", raft.addr)
            assert "dead letters (1)" in done.stdout
            assert "unfinished jobs (3)" in done.stdout
            assert secret.found_in(logs) == secret.keys()

            removed = await cli(tmp_path, "queue", "remove", raft.addr, "jobs", str(number))
            assert removed.returncode == 0, removed.stderr
            for name in ("mails", "later"):
                await shared.queue(name).purge()

        done = await cli(tmp_path, "erase", raft.addr)
        assert done.returncode == 0, done.stderr
        assert "queue list" not in done.stdout
        assert not secret.found_in(logs)


async def test_retired_fields_are_named(tmp_path, secret):
    source = "class Club(Datastore):\n    names: Table[int, str]\n"
    first = load(f"{source}    pin: str = ''\n    @command\n    def set(self, pin: str) -> None: self.pin = pin").Club
    async with one_node(tmp_path / "logs", first()) as raft:
        await raft.call(first.set, secret["pin"])

    async with one_node(tmp_path / "logs", load(source.replace("store)", "store, retired=['pin'])")).Club()) as raft:
        done = await cli(tmp_path, "erase", raft.addr)
    assert "the retired fields pin, until a migration drops them" in done.stdout
    assert secret.found_in(tmp_path / "logs")


async def test_a_sql_cluster_names_its_own_files(tmp_path, secret):
    async with LoopCluster(stores(tmp_path), tmp_path / "logs") as cluster:
        raft = cluster.leader.raft
        db = kit.SqliteStore.on(raft)
        await db.execute("CREATE TABLE notes (text)")
        await db.execute("INSERT INTO notes VALUES (?), (?)", (secret["kept"], secret["deleted"]))
        await snapshot_all(cluster)
        await db.execute("DELETE FROM notes WHERE rowid = 2 RETURNING text")
        assert "deleted" in secret.found_in(tmp_path / "logs")

        done = await cli(tmp_path, "erase", raft.addr)
        assert done.returncode == 0, done.stderr
        assert "the store's own files" in done.stdout
        assert "deleted" not in secret.found_in(tmp_path / "logs")
        await raft.backup(tmp_path / "later.snapshot")
        assert secret.found_in(tmp_path / "later.snapshot") == {"kept"}
    # A node that stops empties its write-ahead log.
    assert secret.found_in(tmp_path) == {"kept"}


async def test_a_blocking_client_erases(tmp_path, secret):
    def erase(addr):
        with connect_blocking(addr) as client:
            client.call(Vault.put, "key", secret["row"])
            client.call(Vault.pop, "key")
            assert secret.found_in(tmp_path)
            return client.erase(timeout=TIMEOUT)

    async with one_node(tmp_path, Vault()) as raft:
        assert (await asyncio.to_thread(erase, raft.addr)).index == raft.status.erasure.index
        assert not secret.found_in(tmp_path)


async def test_idle_callers_acknowledge_their_results(tmp_path, secret):
    async with one_node(tmp_path / "logs", Vault()) as raft, RaftServiceClient.connect(raft.addr) as client:

        async def backed_up():
            await raft.backup(backup := tmp_path / f"{secrets.token_hex()}.snapshot")
            return secret.found_in(backup)

        await raft.call(Vault.put, "kept", secret["kept"])
        for name, caller in {"client": client, "node": raft}.items():
            await caller.call(Vault.put, name, secret[name])
            assert await caller.call(Vault.pop, name) == secret[name]
        await until(backed_up, lambda found: found == {"kept"})


class Tokens(Datastore):
    uses: Table[int, int]
    token: str = ""

    @command
    def swap(self, number: int, token: str) -> str:
        self.uses[number] = self.uses.get(number, 0) + 1
        previous, self.token = self.token, token
        return previous

    @query
    def counts(self) -> dict[int, int]:
        return dict(self.uses)


@pytest.mark.deep
@both_engines
async def test_calls_take_effect_once_among_erasures_and_crashes(tmp_path, secret, log_engine):
    rng, applied = random.Random(1), set()
    numbers, is_over = itertools.count(), False

    async def write(client):
        while not is_over:
            number = next(numbers)
            with suppress(ResultLost):
                await client.within(TIMEOUT).call(Tokens.swap, number, secret[number % 50])
            applied.add(number)

    async def erase(client):
        while True:
            with suppress(RaftError):
                await client.erase(timeout=TIMEOUT)

    async with (
        LoopCluster(Tokens, tmp_path, log_engine=log_engine) as cluster,
        RaftServiceClient.connect(*cluster.addrs.values()) as client,
    ):
        tasks = [asyncio.create_task(work(client)) for work in (write, write, erase)]
        for _ in range(6):
            goal = len(applied) + rng.randrange(5, 30)
            await until(lambda goal=goal: len(applied) >= goal)
            node = await cluster.wait_settled() if rng.random() < 0.3 else rng.choice(cluster.nodes)
            await (node.restart() if rng.random() < 0.7 else node.reset_connections())

        is_over = True
        await asyncio.gather(*tasks[:2])
        tasks[2].cancel()
        await client.call(Tokens.swap, -1, secret["last"])
        await client.call(Tokens.swap, -2, "")
        assert secret.found_in(tmp_path)

        assert (await client.erase(timeout=TIMEOUT)).absent == ()
        assert not secret.found_in(tmp_path)
        assert await client.call(Tokens.counts) == dict.fromkeys({*applied, -1, -2}, 1)
        await assert_equal_states(client)
