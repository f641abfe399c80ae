"""Event loops, threads, forks and exits: a node's home loop ends, other loops make calls, and
nothing hangs or aborts."""

import asyncio
import gc
import warnings
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft
from raftify_ffi._bridge import registry
from support.harness import free_addrs, one_node, quick_config
from support.running.scripts import run_program
from support.state_machines.stores import KeyValue


def test_nothing_is_left_after_the_last_close(tmp_path: Path) -> None:
    done = run_program(
        tmp_path,
        """
from raftify_ffi._bridge import registry

async def main():
    async with build() as raft:
        await raft.propose(b"a=1")

def left():
    assert not registry._bridges
    links = Path("/proc/self/fd")
    while True:
        open_files = [os.readlink(link) for link in links.iterdir() if link.exists()] if links.exists() else []
        # The library's threads end by themselves, and close their epoll instance then.
        if "anon_inode:[eventpoll]" not in open_files:
            return open_files
        time.sleep(0.01)

asyncio.run(main())
before = left()
for _ in range(3):
    asyncio.run(main())
    after = left()
    assert len(after) == len(before), (before, after)
print("nothing")
""",
    )
    assert (done.returncode, done.stdout) == (0, "nothing\n"), done.stderr


def test_a_loop_that_ends_under_its_node_closes_it(tmp_path: Path) -> None:
    rafts: list[Raft[Any]] = []

    async def body() -> None:
        raft = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path))
        await raft.run()
        await raft.wait_for(leader=True)
        await raft.propose(b"a=1")
        rafts.append(raft)

    with pytest.warns(ResourceWarning, match="loop ended"):
        asyncio.run(body())
    assert rafts[0].is_finished()
    assert rafts[0]._running.bridge not in registry._bridges.values()

    async def again() -> None:
        async with one_node(tmp_path, KeyValue()) as raft:
            assert await raft.read(lambda s: s.data) == {"a": "1"}

    asyncio.run(again())


@pytest.mark.loop_complains("Task was destroyed")
def test_a_loop_that_was_closed_under_its_node_is_found(tmp_path: Path) -> None:
    loop = asyncio.new_event_loop()
    raft = Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path))
    loop.run_until_complete(raft.run())
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        loop.close()
        gc.collect()

    async def later() -> None:
        async with one_node(tmp_path / "other", KeyValue()):
            pass

    with pytest.warns(ResourceWarning, match="the event loop was closed while"):
        asyncio.run(later())
    assert raft.is_finished()


@pytest.mark.parametrize(
    "body",
    [
        # The interpreter ends while the node runs, on an event loop that is never closed.
        "loop = asyncio.new_event_loop()\nraft = build()\nloop.run_until_complete(raft.run())\nprint('end')",
        # The program ends in the middle of traffic.
        "async def main():\n    raft = build()\n    await raft.run()\n"
        "    tasks = [asyncio.ensure_future(raft.propose(b'a=%d' % i)) for i in range(5000)]\n    await tasks[0]\n    print('end')\n"
        "asyncio.run(main())",
        # The node runs on the event loop of a daemon thread.
        "ready = threading.Event()\nasync def main():\n    raft = build()\n    await raft.run()\n    ready.set()\n"
        "    while True: await raft.propose(b'a=1')\n"
        "threading.Thread(target=lambda: asyncio.run(main()), daemon=True).start()\nready.wait()\nprint('end')",
    ],
)
def test_a_program_may_end_without_closing(tmp_path: Path, body: str) -> None:
    done = run_program(tmp_path, body)
    assert done.stdout == "end\n", done.stderr
    assert done.returncode == 0, done.stderr


def test_a_forked_child_gets_an_error_and_the_parent_goes_on(tmp_path: Path) -> None:
    done = run_program(
        tmp_path,
        """
async def main():
    raft = build()
    await raft.run()
    await raft.wait_for(leader=True)
    await raft.propose(b'a=1')
    TOKENS._lock.acquire()  # as another thread may have at that moment
    pid = os.fork()
    if pid != 0:
        TOKENS._lock.release()
    else:
        code = 1
        try:
            TOKENS.one()  # for a node or client of its own
            raft.propose(b'a=2').send(None)
        except Forked:
            code = 7
        finally:
            os._exit(code)
    print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    print(await raft.propose(b'a=3'))
    await raft.close()
asyncio.run(main())
""",
    )
    assert done.stdout == "7\nb'1'\n", done.stderr
    assert done.returncode == 0, done.stderr
