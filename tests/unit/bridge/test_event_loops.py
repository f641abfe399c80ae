"""A node's event loop ends, other loops and threads make calls, and nothing hangs."""

import asyncio
import gc
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, Role
from raftify_ffi._bridge import bridge as _bridge
from raftify_ffi._bridge import registry
from raftify_ffi._util import threads as _threads
from support.harness import free_addrs, one_node, quick_config
from support.polling import until
from support.state_machines.stores import KeyValue


async def test_another_loop_may_call(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        found: list[Any] = []

        async def elsewhere() -> None:
            found.append(await asyncio.gather(*(raft.propose(f"{i}=x".encode()) for i in range(100))))
            found.append(
                await raft.read(lambda s: (len(s.data), threading.current_thread() is threading.main_thread()))
            )
            with pytest.raises(RuntimeError):
                await raft.read()
            with pytest.raises(RuntimeError):
                raft.stale_read(lambda s: s)
            found.append((await raft.wait_for(leader=True)).leader_id)
            async for event in raft.events():
                found.append(event)
                break

        await asyncio.to_thread(lambda: asyncio.run(elsewhere()))
        assert found[0] == [b""] * 100
        assert found[1] == (100, True)
        assert found[2] == 1
        assert len(found) == 4


async def test_another_loop_may_close_and_wait(tmp_path: Path) -> None:
    raft = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path))
    await raft.run()
    await asyncio.to_thread(lambda: asyncio.run(raft.close()))
    assert raft.is_finished()
    await raft.wait()


async def test_a_thread_without_a_loop_gets_a_runtime_error(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:

        def drive() -> None:
            with pytest.raises(RuntimeError):
                raft.propose(b"a=1").send(None)
            assert raft.status.role is Role.LEADER

        await asyncio.to_thread(drive)


def test_another_thread_may_open_a_client_while_closed_loops_are_reaped(monkeypatch: pytest.MonkeyPatch) -> None:
    """A garbage collection can switch threads in the middle of a builtin call. Its callback stands for that thread."""

    class Loop:
        def is_closed(self) -> bool:
            checked.append(self)
            return False

    def open_client(*_: object) -> None:
        bridges[Loop()] = None

    checked: list[Loop] = []
    monkeypatch.setattr(registry, "_bridges", bridges := {Loop(): None for _ in range(10_000)})
    gc.callbacks.append(open_client)
    try:
        registry.reap_closed_loops()
    finally:
        gc.callbacks.remove(open_client)
    assert len(checked) >= 10_000


@pytest.mark.loop_complains("Task was destroyed")
def test_a_loop_that_ends_while_the_last_thing_is_freed_leaves_nobody_waiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = threading.Event()
    free = _bridge.Bridge._free

    def freed_when_the_loop_has_ended(bridge: _bridge.Bridge, timeout: float | None) -> None:
        assert ended.wait(20)
        free(bridge, timeout)

    monkeypatch.setattr(_bridge.Bridge, "_free", freed_when_the_loop_has_ended)
    loop = asyncio.new_event_loop()
    raft = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path))
    loop.run_until_complete(raft.run())
    closing = loop.create_task(raft.close())

    async def taken_down() -> None:
        await until(lambda: loop not in registry._bridges)

    loop.run_until_complete(taken_down())
    assert not closing.done()
    loop.close()
    ended.set()

    async def elsewhere() -> None:
        await raft.wait(timeout=20)

    asyncio.run(elsewhere())
    assert raft.is_finished()


def test_a_loop_may_end_with_the_close_of_its_last_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No task of the package is left that the event loop would report as destroyed."""
    tell = _threads.tell

    def late(loop: asyncio.AbstractEventLoop, callback: Any, *arguments: object) -> bool:
        if callback is _threads.resolve:
            time.sleep(0.05)
        return tell(loop, callback, *arguments)

    async def body() -> None:
        async with one_node(tmp_path, KeyValue()):
            monkeypatch.setattr(_threads, "tell", late)

    loop = asyncio.new_event_loop()
    loop.run_until_complete(body())
    assert not asyncio.all_tasks(loop)
    loop.close()
