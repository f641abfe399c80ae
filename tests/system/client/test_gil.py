"""A blocking call releases the GIL only to wait."""

import sys
import sysconfig

import pytest

from support.running.processes import run_command

NODE = """
from raftify_ffi import Config, Raft, Replicated, command, connect_blocking, query

class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1

    @query
    def get(self) -> int:
        return self.value

node = Raft.build_blocking(1, "127.0.0.1:0", Counter(), config=Config(log_dir="data", request_timeout=120))
node.wait_for(ready=True)
"""

COUNT_SWITCHES = """
import gc, threading, time
from raftify_ffi._client import event_loop

turns = 0

def compete():
    global turns
    while True:
        turns += 1
        time.sleep(0.0001)

def switches_during_calls(_):
    running = node._raft._running
    loop = running.home
    before = turns
    for token in range(1 << 60, (1 << 60) + 500):
        loop.call_soon_threadsafe(int)
        event_loop.discard_bytes(loop._pipe.read_end)
        running.native.read(token, 1000)
        running.bridge.queue.take(running.bridge.records, {})
    loop.call_soon(running.bridge._dispatch)
    return turns - before

gc.disable()
threading.Thread(target=compete, daemon=True).start()
print(node.stale_read(switches_during_calls))
"""

CALLS = """
with node, connect_blocking(f"raftify://{node.addr}?timeout=120") as client:
    node.call(Counter.add)
    client.call(Counter.add)
    print(node.call(Counter.get), client.call(Counter.get))
"""


@pytest.mark.skipif(bool(sysconfig.get_config_var("Py_GIL_DISABLED")), reason="this Python has no GIL")
def test_no_other_thread_runs_during_a_wake_up_a_request_or_a_drain(tmp_path):
    program = f"import sys; sys.setswitchinterval(1000){NODE}{COUNT_SWITCHES}"
    done = run_command([sys.executable, "-c", program], tmp_path)
    assert (done.returncode, done.stdout) == (0, "0\n"), done.stderr


def test_calls_work_on_a_python_without_poll(tmp_path):
    program = f"import select, selectors, sys; del select.poll, selectors.PollSelector{NODE}{CALLS}"
    done = run_command([sys.executable, "-c", program], tmp_path)
    assert (done.returncode, done.stdout) == (0, "2 2\n"), done.stderr
