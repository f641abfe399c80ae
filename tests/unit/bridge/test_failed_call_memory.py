"""A failed call frees its arguments without a garbage collection, which counts objects and not bytes.

The traceback of its error has the caller's frame, and the frames with the encoded arguments. So these
tests check that a variable of the caller is freed.
"""

import asyncio
import gc
import weakref
from contextlib import asynccontextmanager, closing

import pytest

from raftify_ffi import (
    ApplyError,
    Closed,
    InvalidArgument,
    ProposalTooLarge,
    Raft,
    RaftError,
    RaftServiceClient,
    Refused,
    Replicated,
    command,
    connect_blocking,
    dbapi,
    kit,
    query,
)
from raftify_ffi._sql.local import queries as local_queries
from support.harness import free_addrs, one_node, quick_config
from support.polling import eventually, until
from support.state_machines.stores import KeyValue

MAX_SIZE = 1 << 16
TOO_LARGE = bytes(2 * MAX_SIZE)
#: Weak references to the arguments that the node has decoded.
ARGUMENTS = []


class Files(Replicated):
    @command
    def upload(self, data: bytes, tags: set[int] | None = None) -> None:
        if tags:
            ARGUMENTS.append(weakref.ref(tags))
        raise Refused("no") if data == b"refuse" else ValueError("no")

    @query
    def find(self, data: bytes, tags: set[int] | None = None) -> None:
        if tags:
            ARGUMENTS.append(weakref.ref(tags))
        raise Refused("no") if data == b"refuse" else ValueError("no")


class Failing(KeyValue):
    def apply(self, command):
        raise ValueError("no")

    def query(self, data):
        raise ValueError("no")


class Variable:
    pass


CLASS_CALLS = [
    (ProposalTooLarge, lambda cluster: cluster.call(Files.upload, TOO_LARGE)),
    (InvalidArgument, lambda cluster: cluster.call(Files.upload, 1)),
    (Refused, lambda cluster: cluster.call(Files.upload, b"refuse")),
    (ApplyError, lambda cluster: cluster.call(Files.upload, b"")),
    (InvalidArgument, lambda cluster: cluster.call(Files.find, 1)),
    (Refused, lambda cluster: cluster.call(Files.find, b"refuse")),
    (Exception, lambda cluster: cluster.call(Files.find, b"")),
]
BYTE_CALLS = [
    (ProposalTooLarge, lambda cluster: cluster.propose(TOO_LARGE)),
    (ProposalTooLarge, lambda cluster: cluster.propose_many([TOO_LARGE, TOO_LARGE])),
    (ApplyError, lambda cluster: cluster.propose(b"x")),
    (ApplyError, lambda cluster: cluster.propose_many([b"x", b"y"])),
    (RaftError, lambda cluster: cluster.query(b"x")),
]


@pytest.fixture(autouse=True)
def _without_collector():
    gc.disable()
    yield
    gc.enable()


async def check(kind, call, *arguments):
    async def fail():
        variable = Variable()
        try:
            await call(*arguments)
        except kind:
            return weakref.ref(variable)
        pytest.fail("the call has succeeded")

    # Sequential and concurrent calls are submitted in different ways.
    variables = [await fail(), await fail(), *await asyncio.gather(fail(), fail(), fail())]
    await until(lambda: not any(variable() for variable in variables))


def check_blocking(kind, call, *arguments):
    def fail():
        variable = Variable()
        try:
            call(*arguments)
        except kind:
            return weakref.ref(variable)
        pytest.fail("the call has succeeded")

    variables = [fail(), fail()]
    eventually(f"{call.__code__} is freed", lambda: not any(variable() for variable in variables))


@asynccontextmanager
async def node_and_client(directory, store):
    async with (
        one_node(directory, store, max_proposal_size=MAX_SIZE) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        yield raft, client


def blocking_node(directory, store):
    return Raft.build_blocking(1, "127.0.0.1:0", store, quick_config(directory, max_proposal_size=MAX_SIZE))


@pytest.mark.parametrize(("store", "calls"), [(Files, CLASS_CALLS), (Failing, BYTE_CALLS)])
async def test_async_calls_are_freed_on_any_loop_and_after_the_close(tmp_path, store, calls):
    async with node_and_client(tmp_path, store()) as clusters:
        for cluster in clusters:
            for kind, call in calls:
                await check(kind, call, cluster)
                await asyncio.to_thread(asyncio.run, check(kind, call, cluster))

    for cluster in clusters:
        for _, call in calls:
            await check((Closed, InvalidArgument), call, cluster)


@pytest.mark.parametrize(("store", "calls"), [(Files, CLASS_CALLS), (Failing, BYTE_CALLS)])
def test_blocking_calls_are_freed(tmp_path, store, calls):
    with blocking_node(tmp_path, store()) as raft, connect_blocking(raft.addr) as client:
        watch = (Files.find, b"") if store is Files else (b"x",)
        for cluster in (raft, client):
            for kind, call in calls:
                check_blocking(kind, call, cluster)
            check_blocking(RaftError, lambda cluster: next(cluster.watch(*watch)), cluster)


async def test_a_node_frees_the_failed_calls_of_its_clients(tmp_path, caplog):
    caplog.set_level("CRITICAL", "raftify")  # a captured record would keep the traceback
    async with node_and_client(tmp_path, Files()) as (_, client):
        for method in (Files.upload, Files.find, Files.find):
            ARGUMENTS.clear()
            with pytest.raises(ApplyError):
                await client.call(method, b"", {1})
            await until(lambda: ARGUMENTS and all(argument() is None for argument in ARGUMENTS))


async def test_calls_that_time_out_or_are_cancelled_are_freed(tmp_path):
    async def cancelled(cluster):
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
        await cluster.propose(b"x")

    async with (
        Raft.build(2, "127.0.0.1:0", Files(), quick_config(tmp_path)) as raft,  # it waits to be added
        RaftServiceClient.connect(raft.addr) as client,
    ):
        for cluster in (raft, client):
            await check(RaftError, lambda cluster: cluster.propose(b"x", timeout=0.01), cluster)
            await check(RaftError, lambda cluster: cluster.within(0.01).call(Files.upload, b""), cluster)
            await check(RaftError, lambda cluster: cluster.within(0.01).call(Files.find, b""), cluster)
            await asyncio.create_task(check(asyncio.CancelledError, cancelled, cluster))


async def test_calls_of_the_kit_are_freed(tmp_path):
    async def work(_transaction):
        raise ValueError("no")

    async with node_and_client(tmp_path, kit.SharedState()) as (raft, _), kit.on(raft) as shared:
        calls = [
            lambda: shared.dict("d").set("key", TOO_LARGE),
            lambda: shared.queue("q").put(TOO_LARGE),
            lambda: shared.channel("c").publish(TOO_LARGE),
        ]
        for call in calls:
            await check(RaftError, call)
        await check(ValueError, lambda: shared.dict("d").transaction(work))

        await raft.set_state_quota(1)
        await check(RaftError, lambda: shared.dict("d").set("key", bytes(MAX_SIZE // 2)))
        await check(RaftError, lambda: shared.queue("q").put(bytes(MAX_SIZE // 2)))


async def test_batched_calls_of_the_kit_that_time_out_are_freed(tmp_path):
    async with (
        Raft.build(2, "127.0.0.1:0", kit.SharedState(), quick_config(tmp_path)) as raft,
        kit.connect(f"raftify://{raft.addr}?timeout=0.02") as shared,
    ):
        await check(RaftError, lambda: shared.dict("d").set("key", 1))
        await check(RaftError, lambda: shared.queue("q").put(1))


def test_sql_calls_are_freed(tmp_path):
    def in_transaction(sql, parameters):
        with db.begin() as transaction:
            transaction.execute(sql, parameters)

    def in_connection(sql, parameters):
        with connection:
            connection.execute(sql, parameters)

    with (
        blocking_node(tmp_path, kit.SqliteStore(tmp_path / "data.db")) as raft,
        closing(dbapi.connect(f"raftify://{raft.addr}", timeout=120)) as connection,
    ):
        db = kit.SqliteStore.on(raft)
        db.execute("CREATE TABLE t (a NOT NULL)")
        errors = (RaftError, dbapi.Error)
        for run in (db.execute, db.query, in_transaction, in_connection):
            check_blocking(errors, run, "SELECT ? FROM missing", [1])
            for value in (None, TOO_LARGE, object()):
                check_blocking(errors, run, "INSERT INTO t VALUES (?)", [value])

        with db.begin():
            check_blocking(errors, lambda: db.execute("INSERT INTO t VALUES (1)", timeout=0.1))


def test_a_slow_local_read_that_fails_is_freed(tmp_path, monkeypatch):
    class SlowQuery(local_queries._SlowQuery):
        def all_rows(self, reader):
            started.append(weakref.ref(self))
            return super().all_rows(reader)

    started = []
    monkeypatch.setattr(local_queries, "BARRIER_TIMEOUT_S", 60.0)
    monkeypatch.setattr(local_queries, "_SlowQuery", SlowQuery)
    monkeypatch.setattr(local_queries, "_quick_rows", lambda *_: None)
    (addr,) = free_addrs(1)
    store = kit.SqliteStore(tmp_path / "data.db")
    with (
        Raft.build_blocking(1, addr, store, quick_config(tmp_path)) as raft,
        closing(dbapi.connect(f"raftify://{raft.addr}?local={raft.addr}")) as connection,
    ):
        kit.SqliteStore.on(raft).execute("CREATE TABLE t (a)")
        check_blocking(dbapi.OperationalError, connection.execute, "SELECT abs(?)", [-(1 << 63)])
        assert started
        eventually("the query is freed", lambda: not any(query() for query in started))
