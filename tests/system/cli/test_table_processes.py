"""`raftify_cli table` in a terminal, in a pipe, and under signals."""

import asyncio
import os
import signal
import subprocess
import sys

import pytest

from support.harness import one_node
from support.polling import until
from support.replicated.help_desk import Desk, User, users
from support.running.terminals import in_terminal

TABLE = [sys.executable, "-m", "raftify_ffi.cli", "table"]


@pytest.fixture
async def desk(tmp_path):
    async with one_node(tmp_path / "logs", Desk()) as raft:
        await raft.call(Desk.sign_up, [User("A\x1b[2J", "a" * 200, tags=["tag"] * 50), *users(5000)])
        yield raft


async def test_a_terminal_gets_rows_that_fit_and_a_progress_bar(desk, tmp_path):
    code, text = await asyncio.to_thread(
        in_terminal, [*TABLE, "scan", desk.addr, "users", "--limit", "3"], tmp_path, []
    )
    heading, *rows = text.splitlines()[:4]
    assert code == 0 and "email" in heading
    assert all(len(row) <= 80 and row.isprintable() for row in rows) and rows[0].endswith("…")

    code, text = await asyncio.to_thread(in_terminal, [*TABLE, "export", desk.addr, "--file", "rows"], tmp_path, [])
    assert code == 0 and "\rexporting [" in text and "of 5,001 rows" in text

    code, text = await asyncio.to_thread(
        in_terminal, [*TABLE, "import", desk.addr, "rows", "--overwrite"], tmp_path, []
    )
    assert code == 0 and "\rchecking [" in text and "\rimporting [" in text


@pytest.mark.parametrize("number", [None, signal.SIGINT, signal.SIGTERM], ids=["closed pipe", "Ctrl-C", "SIGTERM"])
async def test_an_export_that_ends_early_leaves_no_temporary_files(desk, tmp_path, number):
    (scratch := tmp_path / "scratch").mkdir()
    environment = {**os.environ, "TMPDIR": str(scratch)}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}

    with await asyncio.to_thread(subprocess.Popen, [*TABLE, "export", desk.addr], env=environment, **pipes) as process:
        await asyncio.to_thread(process.stdout.readline)  # the rest does not fit in the pipe
        if number is None:
            process.stdout.close()
        else:
            process.send_signal(number)
        await until(process.poll, lambda code: code is not None)
        errors = process.stderr.read().strip()

    expected = {None: (0, b""), signal.SIGINT: (130, b"raftify_cli: interrupted"), signal.SIGTERM: (-15, b"")}
    assert (process.returncode, errors) == expected[number]
    assert list(scratch.iterdir()) == []


SIGNAL_IN_FINALIZER = """
import signal, sys, time
from raftify_ffi.cli._temporary import temporary_directory

class Garbage:
    def __del__(self):
        signal.raise_signal(int(sys.argv[1]))

with temporary_directory():
    Garbage()
    time.sleep(60)
    print("not interrupted")
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_that_arrives_during_a_finalizer_is_not_lost(tmp_path, number):
    command = [sys.executable, "-c", SIGNAL_IN_FINALIZER, str(int(number))]
    done = subprocess.run(command, env={**os.environ, "TMPDIR": str(tmp_path)}, capture_output=True, text=True)

    assert (done.returncode, done.stdout) == (-number, "")
    assert list(tmp_path.iterdir()) == []


async def without_reader(*words, stdin=b""):
    """Returns the exit code of a command whose stdout and stderr are a closed pipe, as in `2>&1 | true`."""
    reader, writer = os.pipe()
    os.close(reader)
    try:
        done = await asyncio.to_thread(subprocess.run, [*TABLE, *words], input=stdin, stdout=writer, stderr=writer)
    finally:
        os.close(writer)
    return done.returncode


async def test_an_export_writes_its_file_although_nobody_reads_its_note(desk, tmp_path):
    assert await without_reader("export", str(tmp_path / "logs/node-1"), "users", "--file", str(tmp_path / "rows")) == 0
    assert len((tmp_path / "rows").read_bytes().splitlines()) == 5001


@pytest.mark.deep
async def test_a_closed_pipe_changes_neither_a_write_nor_its_exit_code(desk):
    row = b'{"table": "scores", "key": 1, "value": 1.5}'

    assert await without_reader("import", desk.addr, "-", "--progress", stdin=row) == 0
    assert await without_reader("set", desk.addr, "scores", "2", "2.5") == 0
    assert await without_reader("delete", desk.addr, "users", "u00000") == 0
    assert await without_reader("import", desk.addr, "-", stdin=row) == 4

    assert await desk.read(lambda state: (dict(state.scores), "u00000" in state.users)) == ({1: 1.5, 2: 2.5}, False)
