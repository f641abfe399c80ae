"""Commands that the previous release rejected replay as rejections. `make test-older` builds that release."""

import sys

import pytest

from support.compat.older_releases import older_environment
from support.harness import free_addrs
from support.running.child_environment import environment
from support.running.processes import run_command

pytestmark = pytest.mark.deep

PROGRAM = """
import os, sqlite3, sys, warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from raftify_ffi import ApplyError, Config, Raft, Refused

class Store:
    begun = finished = 0

    def apply(self, command):
        self.begun += 1
        getattr(self, command.decode())()
        self.finished += 1

    def connection(self):
        db = sqlite3.connect(":memory:")
        db.close()
        db.commit()

    def refusal(self):
        try:
            self.connection()
        except sqlite3.Error:
            raise Refused("closed") from None

    def executor(self):
        executor = ThreadPoolExecutor()
        executor.shutdown()
        executor.submit(int)

    def warning(self):
        warnings.simplefilter("error", UserWarning)
        warnings.warn("doubtful")

    def digits(self):
        sys.set_int_max_str_digits(640)
        int("1" * 1000)

    def valid(self):
        pass

    def snapshot(self):
        return b"%d %d" % (self.begun, self.finished)

    def restore(self, snapshot):
        sys.exit("the node must replay its log")

raft = Raft.build_blocking(1, sys.argv[1], Store(), Config(log_dir="logs", request_timeout=120))
for command in sys.argv[2:]:
    with suppress(ApplyError):
        raft.propose(command.encode())
print(raft.read(Store.snapshot).decode(), flush=True)
os._exit(0)
"""


@pytest.mark.prints_traceback("a command raised")
def test_a_log_with_errors_that_commands_caused_themselves_replays(tmp_path):
    program = [sys.executable, "-c", PROGRAM, *free_addrs(1)]
    commands = ["connection", "refusal", "executor", "warning", "digits", "valid"]

    written = run_command([*program, *commands], tmp_path, older_environment())
    assert written.stdout == "6 1\n", written.stderr

    replayed = run_command([*program, "valid"], tmp_path, environment())
    assert replayed.stdout == "7 2\n", replayed.stderr
