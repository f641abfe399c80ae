"""Every long-lived client starts with one address, and keeps working while all machines are replaced."""

import asyncio
import itertools
import json
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from raftify_ffi import NoLeader, Raft, RaftError, RaftServiceClient, Removed, Role, dbapi, kit
from raftify_ffi._archive.catalog import Catalog
from raftify_ffi._archive.directory import Directory
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._util.cancel_scope import cancel_all
from support.archive.archiver import archived, archiving, reasons
from support.client.machines import Fate, Machines, machines
from support.faults.slow_link import slow_link
from support.harness import free_addrs, quick_config, url_of
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, raftify_cli
from support.running.processes import Process
from support.sql.clusters import connect, stores
from support.state_machines.stores import KeyValue

#: Uses a client once, and asserts that it works. It gets a new number each time.
Check = Callable[[int], Awaitable[None]]

pytestmark = pytest.mark.hangs_after(600)
DEEP_CASES = [pytest.param(3, fate, marks=pytest.mark.deep) for fate in ("keeps running", "stops", "fails first")]


def shared_state(node_id: int) -> kit.SharedState:
    return kit.SharedState()


def key_value(node_id: int) -> KeyValue:
    return KeyValue()


async def replace_all(cluster: Machines, fate: Fate, *checks: Check) -> None:
    """Replaces every machine twice, so that no client can finish with the members that it heard of first."""
    for check in checks:
        await check(0)
    for number in range(1, 2 * len(cluster.members) + 1):
        await cluster.add()
        await cluster.remove_oldest(fate)
        for check in checks:
            await check(number)


@asynccontextmanager
async def kit_clients(cluster: Machines) -> AsyncIterator[Check]:
    """Watches, a subscriber, a worker and an elected leader, which all wait while the members change."""
    async with kit.connect(url_of([cluster.members[0].addr]), fail_fast=True) as shared:
        values, channel, queue = shared.dict("values"), shared.channel("news"), shared.queue("jobs")
        await values.set("key", -1)
        watches = [values.watch("key") for _ in range(4)]
        assert [await anext(watch) for watch in watches] == [-1] * 4
        readers = [*watches, await channel.subscribe()]

        async def work() -> object:
            job = await queue.take()
            await job.done()
            return job.value

        def wait() -> list[asyncio.Future[object]]:
            return [asyncio.ensure_future(one) for one in (*map(anext, readers), work())]

        async def check(number: int) -> None:
            await values.set("key", number)
            await channel.publish(number)
            await queue.put(number)
            assert await asyncio.gather(*waiting) == [number] * len(waiting)
            assert await election.leader() == "first"
            waiting[:] = wait()

        election, waiting = shared.election("leader", "first", ttl=TIMEOUT), wait()
        try:
            async with election:
                yield check
        finally:
            await cancel_all(waiting)


@asynccontextmanager
async def backups(cluster: Machines, directory: Path) -> AsyncIterator[Check]:
    async with connect(cluster.members[0].addr) as client:

        async def check(number: int) -> None:
            index = cluster.members[-1].status.commit_index
            assert (await client.backup(directory / f"backup-{number}")).index >= index

        yield check


@asynccontextmanager
async def archive(cluster: Machines, directory: Path) -> AsyncIterator[Check]:
    destination = Directory(directory / "archive")
    async with archiving([cluster.members[0].addr], destination) as archiver:
        yield lambda _: archived(archiver, cluster.members[-1])
    assert reasons(Catalog(destination)) == ["start"]


@pytest.mark.parametrize(("count", "fate"), [(1, "keeps running"), *DEEP_CASES])
async def test_the_kit_backups_and_the_archiver_follow_the_cluster(tmp_path: Path, count: int, fate: Fate) -> None:
    async with machines(tmp_path, shared_state, count) as cluster, AsyncExitStack() as stack:
        clients = kit_clients(cluster), backups(cluster, tmp_path), archive(cluster, tmp_path)
        await replace_all(cluster, fate, *[await stack.enter_async_context(client) for client in clients])


@pytest.mark.parametrize(("count", "fate"), DEEP_CASES)
async def test_an_idle_client_follows_the_cluster(tmp_path: Path, count: int, fate: Fate) -> None:
    async with machines(tmp_path, key_value, count) as cluster, connect(cluster.members[0].addr) as client:
        await client.propose(b"a=1")

        async def has_heard(number: int) -> None:
            await until(lambda: cluster.members[-1].addr in caller_of(client).known_addrs())

        await replace_all(cluster, fate, has_heard)
        status = await caller_of(client).member_status()
        assert status.voters == tuple(member.node_id for member in cluster.members)
        assert await client.propose(b"a=2") == b"1"


@pytest.mark.parametrize("reads_locally", [False, True])
@pytest.mark.parametrize(("count", "fate"), DEEP_CASES)
async def test_a_sql_connection_follows_the_cluster(
    tmp_path: Path, count: int, fate: Fate, reads_locally: bool
) -> None:
    async with machines(tmp_path, stores(tmp_path), count) as cluster:
        addr = cluster.members[0].addr
        url = f"raftify://{addr}?local={addr}" if reads_locally else url_of([addr])
        connection = await asyncio.to_thread(dbapi.connect, url, check_same_thread=False)

        def insert(number: int) -> None:
            connection.execute("CREATE TABLE IF NOT EXISTS t (v)")
            connection.execute("INSERT INTO t VALUES (?)", (number,))
            connection.commit()
            assert connection.execute("SELECT count(*) FROM t").fetchall() == [(number + 1,)]

        try:
            await replace_all(cluster, fate, lambda number: asyncio.to_thread(insert, number))
        finally:
            await asyncio.to_thread(connection.close)


@pytest.mark.parametrize(("count", "fate"), DEEP_CASES)
async def test_new_sql_connections_follow_the_cluster_while_an_idle_one_is_open(
    tmp_path: Path, count: int, fate: Fate
) -> None:
    """This is how pools and the Django backend connect."""
    async with machines(tmp_path, stores(tmp_path), count) as cluster:
        url = url_of([cluster.members[0].addr])
        idle = await asyncio.to_thread(dbapi.connect, url, check_same_thread=False)

        def request(number: int) -> None:
            with closing(dbapi.connect(url)) as connection:
                assert connection.execute("SELECT ?", (number,)).fetchall() == [(number,)]

        try:
            await replace_all(cluster, fate, lambda number: asyncio.to_thread(request, number))
        finally:
            await asyncio.to_thread(idle.close)


@pytest.mark.parametrize(("count", "fate"), DEEP_CASES)
async def test_running_commands_follow_the_cluster(tmp_path: Path, count: int, fate: Fate) -> None:
    async with (
        machines(tmp_path, shared_state, count) as cluster,
        kit.connect(url_of([cluster.members[0].addr])) as shared,
    ):
        cli, addr = [sys.executable, "-m", "raftify_ffi.cli"], cluster.members[0].addr
        elect = ["elect", "--ttl", "120", addr, "leader", "--", "sh", "-c", "echo elected; exec cat"]
        lock = ["lock", "--ttl", "120", addr, "door", "--", "sh", "-c", "echo locked; exec cat"]
        with ExitStack() as stack:
            holder = stack.enter_context(Process([*cli, *lock], tmp_path))
            watcher = stack.enter_context(Process([*cli, "dict", "watch", addr, "values"], tmp_path))
            worker = stack.enter_context(Process([*cli, "queue", "work", addr, "jobs", "cat"], tmp_path))
            subscriber = stack.enter_context(Process([*cli, "channel", "subscribe", addr, "news"], tmp_path))
            leader = stack.enter_context(Process([*cli, *elect], tmp_path))
            await asyncio.to_thread(leader.wait_for_line, "elected")
            await asyncio.to_thread(holder.wait_for_line, "locked")

            async def check(number: int) -> None:
                await shared.queue("jobs").put(f"job {number}\n")
                await asyncio.to_thread(worker.wait_for_line, f"job {number}")

                # These two miss what happens before they have started.
                async def has_received() -> bool:
                    await shared.channel("news").publish(f"message {number}")
                    await shared.dict("values").set("key", f"message {number}")
                    return all(f"message {number}" in reader.text() for reader in (subscriber, watcher))

                await until(has_received)
                assert leader.is_running() and leader.text().count("elected") == 1
                assert holder.is_running()

            await replace_all(cluster, fate, check)


@pytest.mark.deep
async def test_a_removed_node_does_not_end_a_watch_during_an_outage(tmp_path: Path) -> None:
    async with machines(tmp_path, shared_state, 2) as cluster:
        removed = await cluster.remove_oldest("keeps running")
        await until(lambda: removed.status.role is Role.REMOVED)
        async with kit.connect(url_of([removed.addr])) as shared:
            values = shared.dict("values")
            await values.set("key", "old")
            watch = values.watch("key")
            assert await anext(watch) == "old"

            change = asyncio.ensure_future(anext(watch))
            await cluster.members[0].close()
            await times_out(
                lambda limit: shared.within(limit).dict("values").get("key"), NoLeader, "no remaining member"
            )
            await cluster.restart(cluster.members[0])
            await values.set("key", "new")
            assert await change == "new"


@pytest.mark.parametrize(
    ("is_leader", "stops"),
    [(False, False), *(pytest.param(*case, marks=pytest.mark.deep) for case in [(True, False), (False, True)])],
)
async def test_member_replace_succeeds_through_the_node_that_it_replaces(
    tmp_path: Path, is_leader: bool, stops: bool
) -> None:
    async with machines(tmp_path, key_value, 2, terminate_on_remove=stops) as cluster:
        old = next(member for member in cluster.members if (member.status.role is Role.LEADER) == is_leader)
        (other,) = (member for member in cluster.members if member is not old)
        new = await cluster.start_unjoined()
        words = ["replace", "--timeout", str(TIMEOUT), old.addr, str(old.node_id), str(new.node_id), new.addr]
        done = await asyncio.to_thread(raftify_cli, tmp_path, "member", *words)
        assert done.returncode == 0, done.stderr

        await until(lambda: other.status.voters == (other.node_id, new.node_id))


@pytest.mark.deep
async def test_questions_about_the_cluster_go_past_a_removed_node(tmp_path: Path) -> None:
    async with machines(tmp_path, key_value, 2) as cluster:
        removed = await cluster.remove_oldest("keeps running")
        await until(lambda: removed.status.role is Role.REMOVED)
        await cluster.add()

        listed = answer(await asyncio.to_thread(raftify_cli, tmp_path, "member", "list", removed.addr))
        assert [member["id"] for member in listed["members"]] == [2, 3]
        async with connect(removed.addr) as client:
            with pytest.raises(Removed):
                await client.status()
        async with connect(removed.addr, cluster.members[0].addr) as client:
            assert json.loads(await client.get_peers())["peers"].keys() == {"2", "3"}


@asynccontextmanager
async def balancer(*addrs: str) -> AsyncIterator[str]:
    """Forwards each connection to the next of these addresses."""
    targets, tasks = itertools.cycle([addr.split(":") for addr in addrs]), []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            node_reader, node_writer = await asyncio.open_connection(*next(targets))
            with closing(node_writer):
                await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))

    server = await asyncio.start_server(
        lambda *streams: tasks.append(asyncio.create_task(forward(*streams))), "127.0.0.1"
    )
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        await cancel_all(tasks)


@pytest.mark.deep
@pytest.mark.parametrize("call", ["propose", "status", "backup"])
async def test_a_client_behind_a_balancer_leaves_a_node_that_has_not_joined(tmp_path: Path, call: str) -> None:
    async with machines(tmp_path, key_value, 1) as cluster:
        # This node knows no member, so only a new connection can find one.
        config = quick_config(tmp_path)
        async with (
            Raft.build(2, free_addrs(1)[0], KeyValue(), config) as unjoined,
            balancer(unjoined.addr, cluster.members[0].addr) as addr,
            RaftServiceClient.connect(url_of([addr])) as client,
        ):
            if call == "propose":
                assert await client.propose(b"a=1") == b""
            elif call == "status":
                assert (await client.status()).role is Role.LEADER
            else:
                assert (await client.backup(tmp_path / "backup")).size > 0


@asynccontextmanager
async def behind_nat(directory: Path) -> AsyncIterator[tuple[str, str]]:
    """Yields the addresses of a removed node and of the only member. Clients cannot reach the one that it announces."""
    async with machines(directory, shared_state, 2) as cluster:
        removed = await cluster.remove_oldest("keeps running")
        await until(lambda: removed.status.role is Role.REMOVED)

        (member,), (forwarded,) = cluster.members, free_addrs(1)
        node_id, announced = member.node_id, member.addr
        await member.close()
        async with Raft.build(node_id, announced, kit.SharedState(), quick_config(directory, listen_addr=forwarded)):
            yield removed.addr, forwarded


async def test_a_client_that_can_reach_only_a_removed_node_raises_removed(tmp_path: Path) -> None:
    async with behind_nat(tmp_path) as (removed, _), connect(removed) as client, kit.connect(removed) as shared:
        watch = shared.dict("values").watch("key")
        calls = anext(watch), client.reserve_id(), client.backup(tmp_path / "backup"), caller_of(client).member_status()
        errors = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), TIMEOUT)
        assert [type(error) for error in errors] == [Removed] * len(calls)


@pytest.mark.deep
async def test_a_client_that_can_reach_only_a_balancer_leaves_a_removed_node(tmp_path: Path) -> None:
    async with (
        behind_nat(tmp_path) as (removed, member),
        balancer(removed, removed, member) as addr,
        kit.connect(url_of([addr])) as shared,
    ):
        assert await shared.counter("visits").add(1) == 1


@pytest.mark.deep
async def test_a_backup_comes_from_the_given_node_even_if_that_is_slow_to_reply(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "raftify")
    async with machines(tmp_path, key_value, 2) as cluster:
        given = next(member for member in cluster.members if member.status.role is Role.FOLLOWER)
        # The statuses use up the limit of the client's first connection. The backup has a new one.
        async with slow_link(given.addr) as link, connect(link.addr) as client:
            while not link.stalled.is_set():
                with suppress(RaftError):
                    await client.status(timeout=1)
            await client.backup(tmp_path / "backup")

        sent = await until(lambda: [record for record in caplog.records if "sent a backup" in record.getMessage()])
        assert [vars(record)["node_id"] for record in sent] == [given.node_id]
