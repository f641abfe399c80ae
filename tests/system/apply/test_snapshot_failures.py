"""Snapshots that fail, or that a close overtakes: no code of the store goes on running, and the
process lives."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftify_ffi import Closed, Raft
from support.harness import one_node, quick_config
from support.state_machines.stores import KeyValue

TOO_LARGE = """
import asyncio, gc, resource, sys
from raftify_ffi import Config, Raft, SnapshotFailed

class Large:
    def apply(self, command): return b""
    def snapshot(self): return bytes(8 << 20)
    def restore(self, snapshot): pass

async def main():
    async with Raft.build(1, "127.0.0.1:0", Large(), Config(log_dir=sys.argv[1], tick_interval=0.03)) as raft:
        await raft.propose(b"")
        resource.setrlimit(resource.RLIMIT_FSIZE, (6 << 20, -1))
        try:
            await raft.snapshot()
        except SnapshotFailed:
            gc.collect()
            print(await raft.propose(b""))

asyncio.run(main())
"""

FORGETS = """
import asyncio, sys
from raftify_ffi import Config, Raft

class Nothing:
    def apply(self, command): return b""
    def snapshot(self): return b""
    def restore(self, snapshot): pass

async def main():
    raft = Raft.build(1, "127.0.0.1:0", Nothing(), Config(log_dir=sys.argv[1], tick_interval=0.03))
    await raft.run()
    await raft.propose(b"")

for _ in range(12):
    asyncio.run(main())
"""


def output_of(program: str, directory: Path, *flags: str) -> str:
    command = [sys.executable, *flags, "-c", program, str(directory)]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


@pytest.mark.skipif(sys.platform == "win32", reason="sets a limit of POSIX")
def test_a_snapshot_that_cannot_be_written_does_not_end_the_process_when_garbage_is_collected(tmp_path: Path) -> None:
    assert "b''" in output_of(TOO_LARGE, tmp_path)


@pytest.mark.parametrize("warnings_are", ["ignore", "error"])
def test_a_loop_that_ends_under_its_node_is_not_closed_over_one_of_its_tasks(tmp_path: Path, warnings_are: str) -> None:
    output = output_of(FORGETS, tmp_path, "-W", f"{warnings_are}::ResourceWarning")
    assert "was destroyed" not in output
    assert ("its event loop ended" in output) == (warnings_are == "error"), output


class Reads(KeyValue):
    """Reads its snapshot until the node has ended."""

    def __init__(self) -> None:
        super().__init__()
        self.begun = asyncio.Event()

    async def restore_chunks(self, chunks: AsyncIterator[bytes]) -> None:
        self.begun.set()
        while True:
            async for _ in chunks:
                pass
            await asyncio.sleep(0.01)


async def test_a_node_that_ends_while_its_store_restores_does_not_blame_the_store(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A node that is stopping closes its files first, and still accepts replies for a moment.
    monkeypatch.setattr("raftify_ffi._apply.replies.Replies.machine_failed", lambda *_: True)
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.propose(b"a=1")
        await raft.snapshot()
    store = Reads()
    again = Raft.build(1, raft.addr, store, quick_config(tmp_path))
    starting = asyncio.create_task(again.run())
    await store.begun.wait()
    await again.close()
    with pytest.raises(Closed, match="closed while it was starting"):
        await starting
    assert "store" not in caplog.text
