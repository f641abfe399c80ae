"""Signals belong to the program: none of them reaches a thread of the engine, and none ends the
program because of something that the library does."""

import asyncio
import contextlib
import os
import queue
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftify_ffi import Raft, Replicated, command, query
from raftify_ffi._util.threads import start_callback
from support.harness import one_node, quick_config
from support.locations import PROGRAMS
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.scripts import run_program
from support.state_machines.stores import KeyValue

PROGRAM = PROGRAMS / "default_sigpipe.py"
TASKS = Path("/proc/self/task")

pytestmark = pytest.mark.skipif(not TASKS.is_dir(), reason="no /proc here")


def blocked(task: Path) -> set[int]:
    (line,) = (line for line in (task / "status").read_text().splitlines() if line.startswith("SigBlk:"))
    mask = int(line.split()[1], 16)
    return {number for number in range(1, 65) if mask >> (number - 1) & 1}


async def settled(task: Path) -> set[int]:
    """Returns the blocked signals of a thread. For a moment, a new thread has its parent's name and
    all signals blocked."""
    while signal.SIGSEGV in (mask := blocked(task)):
        await asyncio.sleep(0.001)
    return mask


async def test_no_thread_of_the_library_takes_a_signal_of_the_program(tmp_path: Path) -> None:
    before = {task.name for task in TASKS.iterdir()}
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.propose(b"a=1")
        threads: dict[str, set[int]] = {}
        for task in TASKS.iterdir():
            # A thread may end meanwhile, when another has taken its place.
            with contextlib.suppress(OSError):
                threads.update(
                    {} if task.name in before else {(task / "comm").read_text().strip(): await settled(task)}
                )
        ours = {name: mask for name, mask in threads.items() if name.startswith("raft")}
        assert "raftify-net" in ours, threads
        for name, mask in ours.items():
            assert {signal.SIGPIPE, signal.SIGINT, signal.SIGTERM, signal.SIGCHLD, signal.SIGALRM} <= mask, name
            # Signals that a fault of the thread itself raises still end the program.
            assert not {signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGABRT} & mask, name
        assert not {signal.SIGINT, signal.SIGTERM} & blocked(TASKS / str(os.getpid())), (
            "the program's own thread is as it was"
        )


async def test_a_handler_that_comes_in_the_middle_of_a_call_may_ask_for_the_status(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        running = raft._running
        assert running is not None
        # This is the state of the thread when a signal comes while it proposes.
        with running.native._lock:
            assert raft.status.node_id == 1


@pytest.mark.deep
def test_a_peer_that_goes_away_does_not_end_a_program_that_leaves_sigpipe_alone(tmp_path: Path) -> None:
    for attempt in range(3):
        directory = tmp_path / str(attempt)
        directory.mkdir()
        command = [sys.executable, str(PROGRAM), str(directory)]
        ran = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=120)
        assert (ran.returncode, ran.stdout) == (0, "alive\n"), ran.stderr


def test_a_loop_that_is_closed_while_a_thread_of_the_package_wakes_it_does_not_end_the_program(tmp_path: Path) -> None:
    """The loop is closed between the two ends of its pipe: asyncio closes the reading end first."""
    program = """
import asyncio, signal, socket
from raftify_ffi._util.threads import in_thread
signal.signal(signal.SIGPIPE, signal.SIG_DFL)

async def main():
    loop = asyncio.get_running_loop()

    def work():
        loop._ssock.shutdown(socket.SHUT_RD)
        return signal.pthread_sigmask(signal.SIG_BLOCK, [])

    working = asyncio.ensure_future(in_thread(work))
    while not working.done():
        await asyncio.sleep(0.01)
    assert not working.result(), "a child process would inherit these blocked signals"
    assert not signal.pthread_sigmask(signal.SIG_BLOCK, []), "the program's own thread is as it was"
    print("alive", flush=True)

asyncio.run(main())
"""
    command = [sys.executable, "-c", program]
    ran = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=120, cwd=tmp_path)
    assert (ran.returncode, ran.stdout) == (0, "alive\n"), ran.stderr


def test_the_programs_own_thread_may_tell_a_loop_that_is_being_closed(tmp_path: Path) -> None:
    """The write of that thread to the event loop's pipe raises no SIGPIPE either. Afterwards the
    thread takes signals as before."""
    program = """
import asyncio, signal, socket
from raftify_ffi import Role
from raftify_ffi._bridge.bridge import Bridge
from raftify_ffi._model.events import EventHub, EventStream, LeaderChanged
from raftify_ffi._util.latch import Latch
from raftify_ffi._model.status import Status
from raftify_ffi._bridge.completions import in_loop
signal.signal(signal.SIGPIPE, signal.SIG_DFL)

home, other = asyncio.new_event_loop(), asyncio.new_event_loop()
latch, hub, bridge = Latch(), EventHub(home), Bridge(home)
calls = []

async def answer():
    return "answered"

async def elsewhere():
    stream = EventStream(lambda: Status(1, "127.0.0.1:1", Role.LEADER))
    hub.add(stream)
    waiting = latch.wait()
    waiting.send(None)
    calls.append(asyncio.ensure_future(bridge.at_home(answer())))
    await asyncio.sleep(0)
    # From here on it is as in the middle of its close.
    other._ssock.shutdown(socket.SHUT_RD)
    return stream, waiting

kept = other.run_until_complete(elsewhere())
in_loop(other, [])
print("a result", flush=True)
hub.publish(LeaderChanged(1, 1))
print("an event", flush=True)
hub.end(None)
hub.end_from_anywhere()
print("the end", flush=True)
latch.set(1)
print("the latch", flush=True)
home.run_until_complete(asyncio.sleep(0.01))
print("an answer", flush=True)
home._ssock.shutdown(socket.SHUT_RD)
try:
    bridge.at_home(answer()).send(None)
except RuntimeError:
    pass
async def ask():
    call = asyncio.ensure_future(bridge.at_home(answer()))
    await asyncio.sleep(0)
    call.cancel()
    await asyncio.sleep(0)
other.run_until_complete(ask())
print("a call", flush=True)
assert not signal.pthread_sigmask(signal.SIG_BLOCK, [])
assert not signal.sigpending()
"""
    command = [sys.executable, "-c", program]
    ran = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=120, cwd=tmp_path)
    told = ["a result", "an event", "the end", "the latch", "an answer", "a call"]
    assert (ran.returncode, ran.stdout.splitlines()) == (0, told), ran.stderr


def blocked_in_child() -> str:
    program = "import signal; print(signal.pthread_sigmask(signal.SIG_BLOCK, ()))"
    return subprocess.check_output([sys.executable, "-S", "-c", program], text=True)


class Parent(Replicated):
    @command
    def in_command(self) -> str:
        return blocked_in_child()

    @query
    def in_query(self) -> str:
        return blocked_in_child()


def test_a_process_that_is_started_on_a_thread_of_the_package_has_no_blocked_signals(tmp_path: Path) -> None:
    from_callback = queue.SimpleQueue()
    with Raft.build_blocking(1, "127.0.0.1:0", Parent(), quick_config(tmp_path)) as raft:
        # The kit starts `on_lost` in this way.
        raft.read(lambda _: start_callback(lambda: from_callback.put(blocked_in_child()), "callback"))
        masks = [raft.call(Parent.in_command), raft.call(Parent.in_query), from_callback.get(timeout=TIMEOUT)]
    assert masks == ["set()\n"] * 3


def test_a_signal_that_reaches_another_thread_interrupts_a_blocking_call(tmp_path: Path) -> None:
    program = """
import signal
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
with Raft.build_blocking(1, "127.0.0.1:0", KeyValue(), quick_config(tmp)) as raft:
    threading.Timer(0.2, signal.raise_signal, [signal.SIGTERM]).start()
    raft.wait()
"""
    assert run_program(tmp_path, program).returncode == 7
