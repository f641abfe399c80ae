"""Starts that are given up, ends in the middle of other work, and event loops that are closed under
their nodes. No caller waits for ever, nothing is freed while it is used, and what has ended can be
begun again."""

import asyncio
import gc
import logging
import sys
import threading
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Closed,
    InvalidArgument,
    LeadershipLost,
    MachineFailed,
    PresentState,
    Raft,
    RaftError,
    RaftServiceClient,
    RaftTimeout,
    Role,
    SnapshotFailed,
    Status,
    kit,
)
from raftify_ffi._ffi.pointer import Pointer
from raftify_ffi._model.events import EventStream
from support.harness import free_addrs, one_node, quick_config
from support.node.shutdown import SOON, elsewhere, node
from support.node.shutdown import orphan as orphan
from support.node.shutdown import threads_end_with_their_test as threads_end_with_their_test
from support.plugins.deadlines import times_out
from support.polling import until
from support.state_machines.stores import KeyValue, Scripted

# ---- loops that are closed under those who use them ------------------------------------------------------------------------------------


@pytest.mark.loop_complains("Task was destroyed")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize(
    "call",
    [
        lambda raft: raft.propose(b"a=1", timeout=1),
        lambda raft: raft.propose_many([b"a=1"], timeout=1),
        lambda raft: raft.read(lambda store: store.data, timeout=1),
        lambda raft: raft.wait_for(applied=10**9, timeout=1),
        lambda raft: raft.snapshot(timeout=1),
        lambda raft: raft.step_down(timeout=1),
        lambda raft: raft.members.remove(7, timeout=1),
    ],
    ids=["propose", "propose_many", "read", "wait_for", "snapshot", "step_down", "members"],
)
def test_a_node_whose_loop_is_closed_answers_that_it_is(orphan: Raft[Any], call: Callable[[Raft[Any]], Any]) -> None:
    async def body() -> None:
        with pytest.raises(Closed):
            await call(orphan)

    elsewhere(body)
    assert orphan.is_finished()
    assert orphan.status.role is Role.STOPPED


@pytest.mark.loop_complains("Task was destroyed")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_what_waits_from_another_loop_ends_when_the_nodes_loop_is_closed(tmp_path: Path) -> None:
    loop = asyncio.new_event_loop()
    store = Scripted.__new__(Scripted)
    raft = node(tmp_path)

    async def begin() -> None:
        await raft.run()
        await raft.wait_for(leader=True)
        store.gate = asyncio.Event()

    loop.run_until_complete(begin())
    waiting = threading.Event()

    async def body() -> list[Any]:
        # The home loop does not run any more, so none of these calls is answered.
        calls = [
            asyncio.ensure_future(call)
            for call in (
                raft.propose(b"a=1"),
                raft.propose_many([b"b=1", b"c=1"]),
                raft.snapshot(),
                raft.wait_for(applied=10**9, timeout=None),
                raft.wait(),
                ended(),
            )
        ]
        await asyncio.sleep(0.1)
        waiting.set()
        outcomes: list[Any] = await asyncio.gather(*calls, return_exceptions=True)
        return outcomes

    async def ended() -> str:
        async for _ in raft.events():
            pass
        return "ended"

    outcome: list[Any] = []
    thread = threading.Thread(target=lambda: outcome.extend(asyncio.run(body())), daemon=True)
    thread.start()
    assert waiting.wait(SOON)
    loop.close()
    thread.join(SOON)
    assert not thread.is_alive(), "it waits for ever"
    assert [type(one) for one in outcome] == [Closed] * 4 + [type(None), str]
    assert outcome[0].committed is None


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_client_of_a_loop_that_is_closed_says_so_and_can_be_closed() -> None:
    addr = free_addrs(1)[0]
    client = RaftServiceClient.connect(addr)

    async def first() -> None:
        await times_out(lambda timeout: client.status(timeout=timeout), RaftError, addr)

    async def second() -> None:
        with pytest.raises(Closed, match="event loop of this node or client was closed"):
            await client.status(timeout=0.2)
        await client.close()
        await client.close()

    elsewhere(first)
    elsewhere(second)


# ---- starts beside ends --------------------------------------------------------------------------------------------------------------------


class SlowToBegin(KeyValue):
    """A durable store whose `applied_index` takes as long as the test wants."""

    def __init__(self) -> None:
        super().__init__()
        self.asked, self.go = asyncio.Event(), asyncio.Event()

    async def applied_index(self) -> int:
        self.asked.set()
        await self.go.wait()
        return 0


async def test_a_start_that_takes_longer_to_be_given_up_can_be_tried_again(tmp_path: Path) -> None:
    store = SlowToBegin()
    raft = node(tmp_path, store, request_timeout=0.1)
    with pytest.raises(RaftTimeout, match="did not start"):
        await raft.run(timeout=0.05)
    listening = asyncio.ensure_future(anext_of(raft))
    store.go.set()
    await raft.wait(timeout=SOON)
    assert await asyncio.wait_for(listening, SOON) == "ended"
    await raft.run()
    await raft.wait_for(leader=True, timeout=SOON)
    await raft.close()


async def anext_of(raft: Raft[Any]) -> str:
    async for _ in raft.events():
        pass
    return "ended"


async def test_a_close_while_the_node_starts_is_no_error_to_those_who_wait(tmp_path: Path) -> None:
    store = SlowToBegin()
    raft = node(tmp_path, store)
    starting = asyncio.ensure_future(raft.run())
    await store.asked.wait()
    waiting, closing = asyncio.ensure_future(raft.wait()), asyncio.ensure_future(raft.close())
    await asyncio.sleep(0)
    store.go.set()
    with pytest.raises(Closed):
        await starting
    await closing
    await waiting


@pytest.mark.loop_complains("Task was destroyed")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_loop_that_is_closed_in_the_middle_of_a_start_is_found_too(tmp_path: Path) -> None:
    loop = asyncio.new_event_loop()

    async def begin() -> Raft[Any]:
        store = SlowToBegin()
        raft = node(tmp_path, store)
        started.append(asyncio.ensure_future(raft.run()))
        await store.asked.wait()
        return raft

    started: list[asyncio.Future[None]] = []
    raft = loop.run_until_complete(begin())
    loop.close()

    async def body() -> None:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            await raft.wait(timeout=SOON)

    elsewhere(body)
    assert raft.is_finished()


async def test_a_stores_own_timeout_is_not_taken_for_that_of_the_start(tmp_path: Path) -> None:
    class Slow(KeyValue):
        def applied_index(self) -> int:
            raise TimeoutError("the database does not answer")

    with pytest.raises(TimeoutError, match="database"):
        await node(tmp_path, Slow()).run()


# ---- ends in the middle of something -------------------------------------------------------------------------------------------------------


async def test_events_and_leadership_that_are_asked_for_while_the_node_closes_end(tmp_path: Path) -> None:
    raft = node(tmp_path)
    await raft.run()
    await raft.wait_for(leader=True)

    async def lead() -> str:
        while True:
            try:
                async with raft.leadership():
                    await asyncio.sleep(3600)
            except LeadershipLost:
                continue
            except Closed:
                return "closed"

    async def listen() -> str:
        while not raft.is_finished():
            async for _ in raft.events():
                pass
        return "closed"

    tasks = [asyncio.ensure_future(lead()), asyncio.ensure_future(listen())]
    await asyncio.sleep(0.1)
    await raft.close()
    assert await asyncio.wait_for(asyncio.gather(*tasks), SOON) == ["closed", "closed"]


async def test_leadership_and_events_are_waited_for_as_long_as_asked(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    alone = Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers)
    async with alone:
        with pytest.raises(RaftTimeout, match="did not become the leader"):
            async with alone.leadership(timeout=0.1):
                pass
        events = alone.events(timeout=0.01)
        with pytest.raises(RaftTimeout, match="no event"):
            while True:
                await events.__anext__()
        with pytest.raises(RaftTimeout):
            await alone.serve_forever(timeout=0.01)
        assert not alone.is_finished()


async def test_leadership_that_is_there_needs_no_time(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft, raft.leadership(timeout=0) as term:
        assert term == raft.status.term


async def test_a_cancel_is_not_lost_beside_an_event(tmp_path: Path) -> None:
    # The stream belongs to no node, because a real node has events of its own at any time.
    stream = EventStream(lambda: Status(1, "a:1", Role.LEADER), timeout=SOON)
    present = await stream.__anext__()
    task = asyncio.ensure_future(stream.__anext__())
    await asyncio.sleep(0)
    stream.put(present)
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert await stream.__anext__() is present


async def test_two_tasks_that_wait_for_the_same_event_are_told_so() -> None:
    stream = EventStream(lambda: Status(1, "a:1", Role.LEADER), timeout=SOON)
    present = await stream.__anext__()
    first = asyncio.ensure_future(stream.__anext__())
    await asyncio.sleep(0)
    with pytest.raises(InvalidArgument, match="another task"):
        await stream.__anext__()
    stream.put(present)
    assert await first is present


async def test_what_ended_a_node_is_told_to_those_who_come_later(tmp_path: Path) -> None:
    async with one_node(tmp_path, Scripted()) as raft:
        with pytest.raises(MachineFailed):
            await raft.propose(b"raise:OSError:broken")
        with pytest.raises(MachineFailed):
            await raft.wait()
        events = raft.events()
        assert isinstance(await events.__anext__(), PresentState)
        with pytest.raises(MachineFailed, match="broken"):
            await events.__anext__()
        with pytest.raises(MachineFailed, match="broken"):
            async with raft.leadership(timeout=SOON):
                pass
        with pytest.raises(InvalidArgument, match="node 1 has stopped; build a new one"):
            await raft.run()


async def test_leadership_may_be_waited_for_again_with_the_same_object(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        leadership, terms = raft.leadership(timeout=SOON), []

        async def lead() -> None:
            async with leadership as term:
                terms.append(term)
                await raft.step_down()
                await asyncio.Event().wait()

        for _ in range(2):
            with pytest.raises(LeadershipLost, match="no longer the leader"):
                await asyncio.wait_for(lead(), SOON)
        async with leadership as term:
            assert terms[0] < terms[1] < term
            with pytest.raises(InvalidArgument, match="already in use"):
                async with leadership:
                    pass


@pytest.mark.filterwarnings("ignore::ResourceWarning")
async def test_a_snapshot_whose_own_work_was_cancelled_is_a_snapshot_that_failed(tmp_path: Path) -> None:
    class Cancelled(KeyValue):
        async def snapshot(self) -> bytes:  # type: ignore[override]
            work = asyncio.get_running_loop().create_future()
            work.cancel()
            await work
            raise AssertionError

    raft = node(tmp_path, Cancelled())
    async with raft:
        await raft.wait_for(leader=True)
        await raft.propose(b"a=1")
        with pytest.raises(SnapshotFailed):
            await raft.snapshot()
        assert await raft.propose(b"a=2") == b"1"


async def test_log_records_of_the_store_name_node_and_term(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "raftify")
    async with one_node(tmp_path, Scripted()) as raft:
        with pytest.raises(Exception, match="ValueError"):
            await raft.propose(b"raise:ValueError:x")
        term = raft.status.term
    (record,) = [record for record in caplog.records if "apply raised" in record.getMessage()]
    assert (record.node_id, record.term) == (1, term)  # type: ignore[attr-defined]


@pytest.mark.parametrize("left", [0.3, 0.0], ids=["some is left", "none is left"])
async def test_a_read_does_not_wait_longer_for_an_apply_than_it_was_given(tmp_path: Path, left: float) -> None:
    store = Scripted()
    async with one_node(tmp_path, store) as raft:
        read = asyncio.ensure_future(raft.read(lambda s: s.data, timeout=left))
        applied = asyncio.ensure_future(raft.propose(b"wait"))
        await store.entered.wait()
        # This caller comes late, as if its answer had come together with the command's.
        late = asyncio.ensure_future(quiet(raft, left))
        assert await late is False
        store.gate.set()
        await applied
        await asyncio.gather(read, return_exceptions=True)
        assert await quiet(raft, None)


async def quiet(raft: Raft[Any], seconds: float | None) -> bool:
    running = raft._running
    assert running is not None and running.applier is not None
    return await running.applier.scheduler.quiet(seconds)


async def test_a_client_that_is_dropped_without_a_close_is_freed(tmp_path: Path) -> None:
    """Programs of earlier releases drop their clients. Each client would keep a connection here and
    one in its node."""

    def sockets() -> int:
        return len(list(Path("/proc/self/fd").iterdir())) if sys.platform == "linux" else 0

    async with one_node(tmp_path, KeyValue()) as raft:
        before = 0
        for number in range(30):
            client = await RaftServiceClient.build(raft.addr)
            await client.propose(b"a=1")
            before = before or sockets()
            del client
            if number % 10 == 9:
                gc.collect()
        bridge = raft._running.bridge  # type: ignore[union-attr]
        await until(lambda: len(bridge.users) <= 1 and sockets() <= before)
        await raft.propose(b"a=2")


async def test_a_client_says_farewell_elsewhere_than_on_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A session is closed first, and the node may not answer."""
    free = Pointer.free
    threads: list[int] = []

    def noted(pointer: Pointer, timeout: float | None = None) -> bool:
        threads.append(threading.get_ident())
        return free(pointer, timeout)

    async with one_node(tmp_path, KeyValue()) as raft:
        monkeypatch.setattr(Pointer, "free", noted)
        closed = await RaftServiceClient.build(raft.addr, session=True)
        await closed.propose(b"a=1")
        await closed.close()
        dropped = await RaftServiceClient.build(raft.addr, session=True)
        await dropped.propose(b"a=1")
        connection = dropped._caller._connection
        assert connection is not None
        del dropped
        gc.collect()
        await connection.ended.wait()
        assert len(threads) == 2 and threading.get_ident() not in threads


async def test_a_client_is_closed_also_where_no_thread_can_be_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Threads cannot be started at the interpreter's end, or at a limit of the system."""

    def cannot(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    client = await RaftServiceClient.build(free_addrs(1)[0])
    monkeypatch.setattr(threading.Thread, "start", cannot)
    await asyncio.wait_for(client.close(), SOON)


@pytest.mark.parametrize("store", [KeyValue, kit.SharedState])
async def test_a_node_is_closed_also_where_no_thread_can_be_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, store: Callable[[], Any]
) -> None:
    def cannot(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async with one_node(tmp_path, store()) as raft:
        monkeypatch.setattr(threading.Thread, "start", cannot)
        await raft.close()

    assert raft.is_finished()
