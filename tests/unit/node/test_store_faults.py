"""Faults between the library and a store: requests that are lost on the way, commands that are left
half done, and faults that hide in a group of errors."""

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import ApplyError, Closed, MachineFailed, Raft, RaftError, Replicated, query
from raftify_ffi._apply.applier import Applier
from raftify_ffi._apply.byte_store import inspect_store
from raftify_ffi._bridge.completions import Waiters
from raftify_ffi._bridge.cross_loop import HomeLoopCall
from raftify_ffi._bridge.reads import Readers
from raftify_ffi._ffi.logs import NodeLog
from raftify_ffi._model.store_requests import ApplyRequest
from support.harness import free_addrs, one_node, quick_config
from support.node.applier_fakes import ENTRY, Clock, Node, Store, batch
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue


async def test_nothing_is_applied_behind_a_request_that_was_lost_on_its_way() -> None:
    """Ctrl-C or a lack of memory in the event loop may lose a request. A store with an index of its
    own would never be given those entries."""
    store = Store(Clock())
    applier = Applier(Node(), NodeLog(1), inspect_store(store), False, Waiters(asyncio.get_running_loop()))
    task = asyncio.create_task(applier.run())
    await asyncio.sleep(0)
    applier.put(batch([1, 1]))
    while store.applied < 2:
        await asyncio.sleep(0)
    applier.put(batch([1])._replace(request=3))
    await asyncio.wait_for(task, TIMEOUT)
    assert store.applied == 2
    assert "request 2" in str(applier.fault)


async def test_a_node_whose_command_was_lost_stops_also_where_a_snapshot_comes_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = Applier.put
    lost: list[int] = []

    def loses_one(applier: Applier, request: Any) -> None:
        if lost or not isinstance(request, ApplyRequest):
            put(applier, request)
        else:
            lost.append(request.request)

    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.propose(b"a=1")
        monkeypatch.setattr(Applier, "put", loses_one)
        ended = [asyncio.create_task(raft.propose(b"a=2"))]
        await until(lambda: lost)
        ended.append(asyncio.create_task(raft.snapshot()))  # type: ignore[arg-type]
        with pytest.raises(MachineFailed, match="but received request"):
            await raft.wait(timeout=TIMEOUT)
        assert all(isinstance(error, RaftError) for error in await asyncio.gather(*ended, return_exceptions=True))


async def test_queries_in_flight_report_why_the_store_failed(tmp_path: Path) -> None:
    started, finish = [], threading.Event()

    class Reports(Replicated):
        total: int = 0

        @query
        def slow(self, number: int) -> int:
            started.append(number)
            finish.wait(TIMEOUT)
            return number

    async with one_node(tmp_path, Reports()) as raft:
        calls = asyncio.gather(*(raft.call(Reports.slow, number) for number in range(30)), return_exceptions=True)
        await until(lambda: started)
        running = started.copy()
        raft._lifecycle.host._store_failed(OSError("the disk is gone"))
        errors = await calls
        finish.set()

    for number, error in enumerate(errors):
        # One that had not started may be refused before the node has stopped.
        assert isinstance(error, Closed if number in running else (Closed, MachineFailed))
        assert "the disk is gone" in str(error)


async def test_an_exception_that_is_kept_does_not_keep_its_batch() -> None:
    class Refusing(Store):
        def apply(self, command: bytes) -> None:
            raise ValueError("no")

    answered = asyncio.Event()

    class Library(Node):
        def _call(self, *_: object) -> None:
            answered.set()

    waiters = Waiters(asyncio.get_running_loop())
    waiters.pending[1] = asyncio.get_running_loop().create_future()
    applier = Applier(Library(), NodeLog(1), inspect_store(Refusing(Clock())), False, waiters)
    task = asyncio.create_task(applier.run())
    await asyncio.sleep(0)
    payload = bytes(1 << 20)
    applier.put(ApplyRequest(1, 1, ENTRY.pack(1, 1, 0, ENTRY.size, 4, 1, 0) + payload))
    await answered.wait()  # until then the batch is being applied, and needed
    traceback = applier.raised[1].__traceback__
    while traceback is not None:
        for held in traceback.tb_frame.f_locals.values():
            sizes = [len(part) for part in (held if isinstance(held, tuple) else (held,)) if isinstance(part, bytes)]
            assert not any(size > 1000 for size in sizes), traceback.tb_frame
        traceback = traceback.tb_next
    applier.stop()
    await task


class Bank(KeyValue):
    """A store that moves money between two accounts. Its disk is full half way."""

    def __init__(self) -> None:
        super().__init__()
        self.accounts = [100, 0]
        self.begun = asyncio.Event()
        self.goes_on = asyncio.Event()

    async def apply(self, command: bytes) -> bytes:  # type: ignore[override]
        self.accounts[0] -= 50
        self.begun.set()
        await self.goes_on.wait()
        raise OSError(28, "No space left on device")


async def test_nobody_reads_what_a_failed_store_has_left_half_done(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def confirmed(readers: Readers, timeout_ms: int) -> asyncio.Future[None]:
        """Confirms each read at once, as if it had come before the command that is under way."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        future.set_result(None)
        return future

    monkeypatch.setattr(Readers, "put", confirmed)
    bank = Bank()
    raft = Raft.build(1, free_addrs(1)[0], bank, quick_config(tmp_path))
    await raft.run()
    moved = asyncio.create_task(raft.propose(b"move"))
    await bank.begun.wait()
    seen = [asyncio.create_task(raft.read(lambda store: list(store.accounts))) for _ in range(5)]
    applier = raft._running.applier  # type: ignore[union-attr]
    assert applier is not None
    await until(lambda: len(applier.scheduler.readers) >= len(seen))
    bank.goes_on.set()
    for outcome in await asyncio.gather(*seen, moved, return_exceptions=True):
        assert isinstance(outcome, RaftError), outcome
    with pytest.raises(MachineFailed):
        await raft.wait()


async def test_a_full_disk_within_a_task_group_is_this_nodes_fault(tmp_path: Path) -> None:
    class Grouped(KeyValue):
        async def apply(self, command: bytes) -> bytes:  # type: ignore[override]
            async def write() -> None:
                raise OSError(28, "No space left on device") if command == b"disk" else PermissionError("not yours")

            async with asyncio.TaskGroup() as group:  # type: ignore[attr-defined, unused-ignore]
                group.create_task(write())
            return b""

    raft = Raft.build(1, free_addrs(1)[0], Grouped(), quick_config(tmp_path))
    await raft.run()
    with pytest.raises(ApplyError):
        await raft.propose(b"command")
    with pytest.raises(RaftError):
        await raft.propose(b"disk")
    with pytest.raises(MachineFailed):
        await asyncio.wait_for(raft.wait(), TIMEOUT)


async def test_what_a_command_raised_is_kept_for_proposers_of_this_node_alone() -> None:
    """Proposers on other nodes get the exception as text. It is not kept for them, because its
    traceback holds the commands of its batch."""

    class Refusing(Store):
        def apply(self, command: bytes) -> None:
            raise ValueError("not enough money")

    for waits in (False, True):
        waiters = Waiters(asyncio.get_running_loop())
        applier = Applier(Node(), NodeLog(1), inspect_store(Refusing(Clock())), False, waiters)
        if waits:
            waiters.pending[7] = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(applier.run())
        await asyncio.sleep(0)
        entry = ENTRY.pack(5, 1, 0, ENTRY.size, 1, 1, 0)
        applier.put(ApplyRequest(1, 1, entry + b"x"))
        while applier.applied_index < 5:
            await asyncio.sleep(0)
        assert list(applier.raised) == ([5] if waits else [])
        applier.stop()
        await task


async def test_a_wait_that_is_cancelled_ends_however_much_happens_meanwhile(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        over = False

        async def busy() -> None:
            while not over:
                await raft.propose(b"a=1")

        load = [asyncio.create_task(busy()) for _ in range(4)]
        for number in range(200):
            waiting = asyncio.create_task(raft.wait_for(applied=1 << 60, timeout=None))
            for _ in range(number % 7):
                await asyncio.sleep(0)
            waiting.cancel()
            done, _ = await asyncio.wait([waiting], timeout=TIMEOUT)
            assert done and waiting.cancelled(), number
        over = True
        await asyncio.gather(*load)


async def test_a_call_whose_home_loop_has_ended_is_not_told_that_it_was_cancelled() -> None:
    before = asyncio.all_tasks()
    call = HomeLoopCall(asyncio.sleep(TIMEOUT), asyncio.get_running_loop())
    call.begin()
    (running,) = asyncio.all_tasks() - before
    running.cancel()
    with pytest.raises(Closed):
        await call.answer
