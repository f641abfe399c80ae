"""Calls made while a node starts wait for the start, as they wait for a leader."""

import asyncio
import time
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Closed, InvalidArgument, Raft, RaftTimeout
from raftify_ffi._apply.scheduler import Scheduler
from raftify_ffi._util.threads import join_all
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue


class Slow(KeyValue):
    """A store that reports its applied index only when the test lets it."""

    def __init__(self) -> None:
        super().__init__()
        self.let = asyncio.Event()
        self.asked = asyncio.Event()

    async def applied_index(self) -> int:
        self.asked.set()
        await self.let.wait()
        return 0


def build(tmp_path: Path, store: Any) -> Raft[Any]:
    return Raft.build(1, free_addrs(1)[0], store, quick_config(tmp_path))


@pytest.mark.parametrize("begun", [False, True], ids=["its task has just been made", "the start is under way"])
async def test_calls_wait_for_the_start(tmp_path: Path, begun: bool) -> None:
    store = Slow()
    raft = build(tmp_path, store)
    start = asyncio.create_task(raft.run())
    if begun:
        await store.asked.wait()
    calls = [
        asyncio.ensure_future(call)
        for call in (
            raft.propose(b"a=1"),
            raft.propose_many([b"b=2"]),
            raft.wait_for(leader=True),
            raft.members.update_address(1, raft.addr),
            raft.get_raft_node().propose(b"c=3"),
        )
    ]
    elsewhere = (
        asyncio.create_task(asyncio.to_thread(lambda: asyncio.run(raft.wait_for(leader=True)))) if begun else None
    )
    await store.asked.wait()
    assert not [call for call in calls if call.done()]
    store.let.set()
    await start
    assert (await asyncio.gather(*calls))[:2] == [b"", [b""]]
    if elsewhere is not None:
        assert (await elsewhere).leader_id == 1
    assert await raft.read(lambda store: len(store.data)) == 3
    await raft.close()


async def test_reads_and_leadership_wait_for_the_start(tmp_path: Path) -> None:
    raft = build(tmp_path, KeyValue())

    async def lead() -> int:
        async with raft.leadership(timeout=TIMEOUT) as term:
            return term

    start = asyncio.create_task(raft.run())
    data, term, info = await asyncio.gather(raft.read(lambda store: store.data), lead(), raft.snapshot())
    assert (data, term > 0, info.index > 0) == ({}, True, True)
    await start
    await raft.close()


async def test_a_call_that_waits_for_the_start_ends_by_its_own_deadline(tmp_path: Path) -> None:
    store = Slow()
    raft = build(tmp_path, store)
    start = asyncio.create_task(raft.run())
    for call in (raft.propose(b"a=1", timeout=0.05), raft.read(timeout=0.05), raft.wait_for(leader=True, timeout=0.05)):
        with pytest.raises(RaftTimeout, match="still starting") as told:
            await call
        assert told.value.committed is False and told.value.retryable
    store.let.set()
    await start
    await raft.close()


async def test_a_read_that_waited_for_the_start_has_what_is_left_of_its_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    left: list[float] = []

    async def quiet(_: Scheduler, seconds: float) -> bool:
        left.append(seconds)
        return True

    # Each look at the store finds a method half way.
    monkeypatch.setattr(Scheduler, "busy", property(lambda _: True, lambda _, value: None), raising=False)
    monkeypatch.setattr(Scheduler, "quiet", quiet)
    store = Slow()
    raft = build(tmp_path, store)
    start = asyncio.create_task(raft.run())
    read = asyncio.ensure_future(raft.read(timeout=TIMEOUT))
    await store.asked.wait()
    begun = time.monotonic()
    await asyncio.sleep(0.3)
    waited = time.monotonic() - begun
    store.let.set()
    await asyncio.gather(start, read)
    assert left[0] <= TIMEOUT - waited
    await raft.close()


@pytest.mark.loop_complains("Task was destroyed")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.hangs_after(30)
def test_a_call_that_waits_for_the_start_ends_where_the_loop_is_closed_under_it(tmp_path: Path) -> None:
    store = Slow()
    raft = build(tmp_path, store)
    loop = asyncio.new_event_loop()
    start = loop.create_task(raft.run())
    loop.run_until_complete(store.asked.wait())

    async def elsewhere() -> None:
        call = asyncio.create_task(raft.propose(b"a=1", timeout=None))
        await asyncio.sleep(0.1)
        loop.close()
        with pytest.raises(Closed):
            await call

    asyncio.run(elsewhere())
    assert not start.done() and raft.is_finished()
    # The thread that has found the closed loop holds the tasks of that loop until it ends.
    join_all(30)


async def test_what_is_proposed_while_a_node_starts_is_what_it_was_at_the_call(tmp_path: Path) -> None:
    store = Slow()
    raft = build(tmp_path, store)
    start = asyncio.create_task(raft.run())
    buffer = bytearray(b"a=1")
    calls = [asyncio.create_task(raft.propose(buffer)), asyncio.create_task(raft.propose_many([buffer]))]
    await store.asked.wait()
    buffer[:] = b"b=2"
    store.let.set()
    await asyncio.gather(start, *calls)
    assert store.data == {"a": "1"}
    await raft.close()


async def test_a_call_that_waits_for_a_start_that_fails_is_told_why(tmp_path: Path) -> None:
    class Broken(KeyValue):
        def applied_index(self) -> int:
            raise LookupError("no such table")

    raft = build(tmp_path, Broken())
    start = asyncio.create_task(raft.run())
    with pytest.raises(Exception, match="no such table"):
        await raft.propose(b"a=1")
    with pytest.raises(LookupError):
        await start


async def test_a_call_of_a_node_that_nobody_starts_names_the_call_that_is_missing(tmp_path: Path) -> None:
    raft = build(tmp_path, KeyValue())
    for call in (raft.propose(b"a=1"), raft.read(), raft.wait_for(leader=True), raft.snapshot(), raft.leave()):
        with pytest.raises(InvalidArgument, match=r"node 1 is not running; call run\(\) first, or use `async with`"):
            await call
