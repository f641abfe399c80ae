"""A large result arrives in batches from one snapshot, whatever happens between them."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import LeadershipLost, RaftServiceClient, RaftTimeout, Refused, StorageError
from raftify_ffi._calls.caller import caller_of
from raftify_ffi._ffi import timeouts
from raftify_ffi._sql import commands, format
from raftify_ffi._sql.client import attempts, results
from raftify_ffi._sql.client import queries as client_queries
from raftify_ffi._sql.errors import CURSOR_LOST
from raftify_ffi._sql.format import Fetch, Request, RequestHeader, split_batch, write_fetch
from raftify_ffi._sql.node import leader, queries
from raftify_ffi.kit import Rows, SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.sql.clusters import Send, connect, intercept, session_of
from support.sql.results import NUMBERS, SCHEMA, intercept_fetches
from support.sql.results import tiny_batches as tiny_batches

NEVER_S = 3600.0
ENDLESS = NUMBERS.format("")
ROWS = [(number, "old") for number in range(1, 41)]
MAX_RESULT_BYTES = 8 << 20


def is_fetch(request: Request) -> bool:
    return request.header is not None and request.header.after is not None


class Site:
    """A node with a client."""

    def __init__(self, raft: Any, client: RaftServiceClient) -> None:
        self.client, self.db, self.other = client, SqliteStore.on(client), SqliteStore.on(raft)
        self.leader, self.queries = raft.store._node.opened.leader, raft.store._node.opened.queries

    def in_mid_transfer(self, event: Callable[[], Awaitable[object]]) -> None:
        """Runs `event` once, before the client asks for the third batch of any result."""
        events = [event]

        async def network(request: Request | Fetch, send: Send) -> bytes:
            if request.header and request.header.after and request.header.after.number == 1 and events:
                await events.pop()()
            return await send()

        intercept(self.client, network)
        intercept_fetches(self.client, network)


@contextlib.asynccontextmanager
async def open_site(directory: Path, **settings: Any) -> AsyncIterator[Site]:
    store = SqliteStore(directory / "data.db", **{"idle_timeout": NEVER_S, **settings})
    async with one_node(directory, store) as raft, connect(raft.addr) as client:
        await SqliteStore.on(client).executescript(SCHEMA)
        yield Site(raft, client)
        await attempts.finish_cleanups()


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", NEVER_S)
    async with open_site(tmp_path, max_result_bytes=MAX_RESULT_BYTES) as site:
        yield site


async def test_all_batches_come_from_one_snapshot(site: Site) -> None:
    site.in_mid_transfer(lambda: site.other.executescript("UPDATE t SET v = 'new'; ALTER TABLE t DROP COLUMN v"))
    rows = await site.db.query("SELECT * FROM t")
    assert type(rows) is Rows and rows == ROWS and rows.columns == ("id", "v")
    assert not site.queries._transactions
    for db in (site.db, site.other):
        assert await db.query("SELECT * FROM t", level="stale") == [row[:1] for row in ROWS]


async def test_a_small_result_takes_one_request_and_a_large_one_is_held_one_batch_at_a_time(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "BATCH_BYTES", 1 << 30)  # the node has its own limit
    sizes: list[int] = []

    async def network(_: object, send: Send) -> bytes:
        sizes.append(len(reply := await send()))
        return reply

    intercept_fetches(site.client, network)
    for _ in range(3):  # a repeated query runs on the node's event loop
        assert await site.db.query("SELECT * FROM t") == ROWS
    assert not sizes
    async with site.db.begin() as tx:
        intercept(site.client, network)
        assert await tx.query("SELECT * FROM t") == ROWS
        assert len(sizes) == 1
    sql = "SELECT zeroblob(?) FROM t"
    for size in (1, 1, 100_000):
        assert await site.db.query(sql, [size]) == [(bytes(size),)] * 40
    assert sum(sizes) > 2 * format.BATCH_BYTES and max(sizes) < format.BATCH_BYTES + 1000


async def test_a_row_may_be_larger_than_a_batch(site: Site) -> None:
    sql = "SELECT id, zeroblob(iif(id % 13, 0, 1200000)), v FROM t"
    expected = [(id, bytes(0 if id % 13 else 1_200_000), v) for id, v in ROWS]
    assert await site.db.query(sql) == expected
    async with site.db.begin() as tx:
        assert await tx.query(sql) == expected


async def test_a_repeated_request_gets_the_same_batch_and_a_late_one_changes_nothing(site: Site) -> None:
    sent: list[Send] = []

    async def network(_: Fetch, send: Send) -> bytes:
        reply = await send()
        if split_batch(reply)[0] is not None:
            assert await send() == reply
        for late in sent[-2:]:
            with pytest.raises(Refused) as lost:
                await late()
            assert lost.value.code == CURSOR_LOST
        sent.append(send)
        return reply

    async def lose_every_other_reply(request: Request, send: Send) -> bytes:
        reply = await send()
        if is_fetch(request) and request.number not in numbers:
            numbers.add(request.number)
            raise LeadershipLost("no reply")
        return reply

    numbers: set[int] = set()
    intercept_fetches(site.client, network)
    intercept(site.client, lose_every_other_reply)
    assert await site.db.query("SELECT * FROM t") == ROWS
    async with site.db.begin() as tx:
        assert await tx.query("SELECT * FROM t") == ROWS
    assert len(sent) > 3 and len(numbers) > 3


async def test_a_delayed_copy_of_a_query_never_adds_rows_of_another_snapshot(site: Site) -> None:
    caller, asked = caller_of(site.client), []
    caller.ask = lambda query, *rest: asked.append(query) or type(caller).ask(caller, query, *rest)

    async def run_copy() -> None:
        await site.other.execute("UPDATE t SET v = 'new'")
        header, _ = split_batch(await type(caller).ask_stale(caller, asked[0], TIMEOUT))
        fetch = Fetch(commands.read_query(asked[0]).id, None, RequestHeader(40, header))
        await type(caller).ask_stale(caller, write_fetch(fetch), TIMEOUT)  # it is now at the same position

    site.in_mid_transfer(run_copy)
    assert await site.db.query("SELECT * FROM t") == [(id, "new") for id, _ in ROWS]
    assert len(asked) == 2


async def test_headers_may_gain_fields(site: Site) -> None:
    caller, header = caller_of(site.client), {"batch_bytes": 40, "later": 1}
    reply = await caller.ask_stale(
        commands.write_session_query(b"id", "SELECT * FROM t", (), None, header=header), None
    )
    after, _ = split_batch(reply)
    longer = {**msgpack.decode(msgpack.encode(after)), "later": 2}
    assert split_batch(format.write_batch(longer, b"rows")) == (after, b"rows")
    reply = await caller.ask_stale(write_fetch(Fetch(b"id", None, {**header, "after": longer})), None)
    assert split_batch(reply)[0].number == 1


async def test_a_read_transaction_keeps_its_snapshot_through_transfers(site: Site) -> None:
    session = session_of(site.client)
    site.in_mid_transfer(lambda: site.other.execute("UPDATE t SET v = 'new'"))
    await session.execute("BEGIN")
    assert await session.execute("SELECT * FROM t") == ROWS
    with pytest.raises(Refused, match="malformed JSON"):
        await session.execute("SELECT json(iif(id < 30, id, v)) FROM t")
    await attempts.finish_cleanups()
    assert await session.execute("SELECT * FROM t") == ROWS

    async def drop_snapshot() -> None:
        site.queries.end_transactions()

    site.in_mid_transfer(drop_snapshot)
    with pytest.raises(Refused, match="snapshot is gone") as gone:
        await session.execute("SELECT * FROM t")
    assert gone.value.retryable
    await session.rollback()


async def test_a_write_transaction_reads_its_own_writes_and_returning_keeps_its_counters(site: Site) -> None:
    session = session_of(site.client)
    inserted = await session.execute("INSERT INTO t (v) SELECT 'new' FROM t RETURNING *", begins=True)
    new = [(number, "new") for number in range(41, 81)]
    assert (inserted, inserted.rowcount, inserted.lastrowid) == (new, 40, 80)
    with pytest.raises(Refused, match="malformed JSON"):
        await session.execute("SELECT json(iif(id < 30, id, v)) FROM t")
    selected = await session.execute("SELECT * FROM t")
    assert (selected, selected.rowcount, selected.lastrowid) == (ROWS + new, 0, None)
    await session.commit()
    deleted = await session.execute("DELETE FROM t WHERE id > 10 RETURNING id, zeroblob(2000)")
    assert [id for id, _ in deleted] == list(range(11, 81)) and deleted.rowcount == 70
    assert await site.db.query("SELECT * FROM t") == ROWS[:10]


@pytest.mark.parametrize("batch_bytes", [100, 1 << 20])
async def test_a_replay_compares_rows_and_not_batches(
    site: Site, monkeypatch: pytest.MonkeyPatch, batch_bytes: int
) -> None:
    async with site.db.begin() as tx:
        assert await tx.query("SELECT * FROM t") == ROWS
        monkeypatch.setattr(attempts, "BATCH_BYTES", batch_bytes)
        await site.leader.discard()
        site.in_mid_transfer(site.leader.discard)  # also during the replay
        assert await tx.execute("UPDATE t SET v = v || '!' RETURNING *") == [(id, "old!") for id, _ in ROWS]

    tx = await site.db.begin()
    await tx.query("SELECT * FROM t")
    await site.leader.discard()
    await site.other.execute("UPDATE t SET v = 'old?' WHERE id = 17")
    with pytest.raises(Refused, match="different result"):
        await tx.commit()


async def test_a_transfer_in_a_write_transaction_starts_again_on_the_new_leaders_data(site: Site) -> None:
    async def change_leader() -> None:
        await site.leader.discard()
        await site.other.execute("UPDATE t SET v = 'new'")

    site.in_mid_transfer(change_leader)
    async with site.db.begin() as tx:
        assert await tx.execute("UPDATE t SET v = v || '!' RETURNING *") == [(id, "new!") for id, _ in ROWS]
    assert await site.db.query("SELECT DISTINCT v FROM t") == [("new!",)]


async def test_an_endless_result_ends_at_its_limit(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "BATCH_BYTES", 1 << 20)
    endless, message = f"{ENDLESS} SELECT zeroblob(100000) FROM n", f"max_result_bytes={MAX_RESULT_BYTES}"
    with pytest.raises(Refused, match=message) as large:
        await site.db.query(endless)
    assert large.value.code == "sqlite3.DataError" and not large.value.retryable and not site.queries._transactions
    async with site.db.begin() as tx:
        with pytest.raises(Refused, match=message):
            await tx.query(endless)
        await tx.execute("UPDATE t SET v = 'kept'")
    tx = await site.db.begin()
    with pytest.raises(Refused, match=message):
        await tx.execute("UPDATE t SET v = 'lost' RETURNING zeroblob(300000)")
    assert not tx.active
    assert await site.db.execute("SELECT DISTINCT v FROM t") == [("kept",)]


async def test_the_deadline_is_for_the_whole_result_unless_it_is_for_each_batch(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    for module in (client_queries, timeouts):
        monkeypatch.setattr(module, "time", clock)

    async def slow_network(_: Fetch, send: Send) -> bytes:
        clock.now += TIMEOUT / 3
        return await send()

    intercept_fetches(site.client, slow_network)
    with pytest.raises(RaftTimeout, match=r"not complete at the deadline: .* had arrived") as late:
        await site.db.query("SELECT * FROM t", timeout=TIMEOUT)
    await attempts.finish_cleanups()
    assert late.value.committed is False and not site.queries._transactions
    rows = await client_queries.run_query(caller_of(site.client), "SELECT * FROM t", (), TIMEOUT, per_batch=True)
    assert list(rows) == ROWS


async def test_a_transaction_is_not_idle_while_it_reads_a_large_result(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "HEARTBEAT_INTERVAL_S", 0.01)
    clock = SimpleNamespace(now=time.monotonic(), monotonic=lambda: clock.now)
    monkeypatch.setattr(leader, "time", clock)
    session = session_of(site.client)
    await session.execute("BEGIN IMMEDIATE")
    rows, tx = iter(await session.execute_spooled("SELECT * FROM t")), site.leader._open
    for row in ROWS[:4]:
        clock.now += NEVER_S * 0.3
        assert next(rows) == row
        await until(lambda: tx.idle_deadline == clock.now + NEVER_S)
    clock.monotonic = lambda: time.monotonic() + 3 * NEVER_S
    await site.other.execute("DELETE FROM t", timeout=None)
    with pytest.raises(Refused, match="idle_timeout"):
        await session.commit()
    await session.close()
    assert list(rows) == ROWS[4:]


async def test_a_cancelled_transfer_frees_the_node(site: Site) -> None:
    async def cancel() -> None:
        task.cancel()
        await asyncio.Event().wait()

    tx = await site.db.begin()
    for call in (site.db.query, session_of(site.client).execute, tx.query):
        site.in_mid_transfer(cancel)
        task = asyncio.create_task(call("SELECT * FROM t"))
        await asyncio.wait([task])
        await attempts.finish_cleanups()
        assert task.cancelled() and not site.queries._transactions
    assert not tx.active and site.leader._open is None


async def test_cancelling_stops_the_search_for_the_next_batch(site: Site) -> None:
    task = asyncio.create_task(site.db.query(f"{ENDLESS} SELECT i FROM n WHERE i < 30", timeout=None))
    is_last = asyncio.Event()

    async def network(fetch: Fetch, send: Send) -> bytes:
        is_last.set()
        return await send()

    intercept_fetches(site.client, network)
    await is_last.wait()
    await until(lambda: site.queries._watchdog._watches)
    task.cancel()
    await asyncio.wait([task])
    await until(lambda: not (site.queries._watchdog._watches or site.queries._abandoned or site.queries._transactions))


async def test_a_fetch_that_is_cancelled_as_it_completes_is_forgotten(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    query = commands.write_session_query(b"id", "SELECT * FROM t", (), None, header=RequestHeader(40))
    header, _ = split_batch(await site.queries.answer(query))
    fetch = asyncio.create_task(site.queries.answer(write_fetch(Fetch(b"id", None, RequestHeader(40, header)))))
    keep = site.queries._keep
    monkeypatch.setattr(site.queries, "_keep", lambda *arguments: (keep(*arguments), fetch.cancel()))
    await asyncio.wait([fetch])
    assert fetch.cancelled()
    await until(lambda: not site.queries._abandoned)


async def test_the_cursor_of_a_dead_client_expires(tmp_path: Path) -> None:
    async with open_site(tmp_path, idle_timeout=0.05) as site:
        query = commands.write_session_query(b"id", "SELECT * FROM t", (), None, header=RequestHeader(40))
        assert split_batch(await caller_of(site.client).ask_stale(query, TIMEOUT))[0] is not None
        await until(lambda: not site.queries._transactions)


async def test_more_transfers_than_a_node_keeps_all_finish(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "_MAX_READ_TRANSACTIONS", 2)
    monkeypatch.setattr(attempts, "BATCH_BYTES", 150)
    assert await asyncio.gather(*(site.db.query("SELECT * FROM t") for _ in range(8))) == [ROWS] * 8


async def test_a_full_write_ahead_log_ends_a_transfer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "_READ_GRACE_S", 0.0)
    async with open_site(tmp_path, max_wal_bytes=500_000) as site:

        async def write_until_the_cursor_is_gone() -> None:
            while site.queries._transactions:
                await site.other.execute("UPDATE t SET v = randomblob(200000) WHERE id = 1", timeout=TIMEOUT)
                await asyncio.sleep(0.05)  # limits the size of the log until the node checks it

        site.in_mid_transfer(write_until_the_cursor_is_gone)
        with pytest.raises(Refused, match="max_wal_bytes=500000"):
            await site.db.query("SELECT * FROM t")
        assert await site.db.query("SELECT * FROM t WHERE id > 1") == ROWS[1:]


async def test_a_result_without_room_in_the_client_frees_the_node(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(results.tempfile, "tempdir", str(tmp_path / "missing"))
    assert await site.db.query("SELECT * FROM t") == ROWS  # it fits in memory
    monkeypatch.setattr(results, "_MAX_MEMORY_BYTES", 200)
    tx = await site.db.begin()
    for call in (partial(site.db.query, "SELECT * FROM t"), partial(tx.execute, "DELETE FROM t RETURNING *")):
        with pytest.raises(StorageError, match=r"missing \(No such file or directory\).*TMPDIR") as failed:
            await call()
        assert failed.value.committed is False
    await attempts.finish_cleanups()
    assert not site.queries._transactions and site.leader._open is None and not tx.active
    assert await site.db.query("SELECT count(*) FROM t") == [(40,)]
