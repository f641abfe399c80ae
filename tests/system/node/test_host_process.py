"""A blocking node whose process changes, forks and exits."""

import pytest

from raftify_ffi import Raft
from support.harness import quick_config
from support.running.scripts import run_program
from support.state_machines.accounts import Accounts

START = """
import gc, importlib, logging.config, signal
from support.state_machines import accounts
from support.state_machines.accounts import Accounts
os.chdir(tmp)
raft = Raft.build_blocking(1, "127.0.0.1:0", Accounts(), quick_config("logs", shutdown_snapshot_timeout=60))
raft.call(Accounts.deposit, "ann")
"""


def balance_after_restart(directory):
    assert list(directory.glob("logs/node-1/snapshots/*.snapshot")), "only a graceful stop takes a snapshot"
    with Raft.build_blocking(1, "127.0.0.1:0", Accounts(), quick_config(directory / "logs")) as raft:
        return raft.call(Accounts.deposit, "ann") - 1


@pytest.mark.parametrize(
    ("end", "error"),
    [
        ("", ""),
        ("1 / 0", "ZeroDivisionError"),
        (
            "with raft: threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start(); raft.wait()",
            "KeyboardInterrupt",
        ),
    ],
    ids=["exit", "exception", "Ctrl-C"],
)
def test_every_way_out_stops_the_node_gracefully(tmp_path, end, error):
    done = run_program(tmp_path, START + end)
    assert (error in done.stderr and done.stderr.count("Traceback") == 1) if error else not done.stderr, done.stderr
    assert balance_after_restart(tmp_path) == 1


def test_the_node_is_unaffected_by_changes_to_its_process(tmp_path):
    changes = """
os.mkdir("gone"); os.chdir("gone"); os.rmdir("../gone")
os.umask(0)
os.environ.clear()
os.environ["TZ"] = "XXX-14"; time.tzset()
logging.config.dictConfig({"version": 1}); logging.shutdown()
Accounts = importlib.reload(accounts).Accounts
assert raft.call(Accounts.deposit, "ann") == 2
if os.fork() == 0:
    try:
        raft.call(Accounts.deposit, "ann")
    except Forked:
        connect_blocking(raft.addr).within(60).call(Accounts.deposit, "ann")
    raft.close()
    sys.exit()
assert os.wait()[1] == 0
client, raft = connect_blocking(raft.addr), None
gc.collect()
client.within(60).call(Accounts.deposit, "ann")
"""
    done = run_program(tmp_path, START + changes)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
    assert not [path for path in tmp_path.glob("logs/node-1/**/*") if path.stat().st_mode & 0o077]
    assert balance_after_restart(tmp_path) == 4


@pytest.mark.parametrize("work", ["await asyncio.to_thread(int)", "journal.write('x')", "db.commit()"])
def test_a_command_that_fails_because_the_program_exits_is_not_rejected(tmp_path, work):
    program = f"""
import atexit, sqlite3
class Store(KeyValue):
    async def apply(self, command):
        {work}
def propose():
    try:
        raft.propose(b"a=1")
    except RaftError as error:
        print(type(error).__name__, error)
db = sqlite3.connect(":memory:", check_same_thread=False)
journal = open(tmp / "journal", "w")
raft = Raft.build_blocking(1, "127.0.0.1:0", Store(), quick_config(tmp))
raft.propose(b"a=0")
atexit.register(propose)
atexit.register(journal.close)
atexit.register(db.close)
"""
    done = run_program(tmp_path, program)
    assert done.stdout.startswith("MachineFailed") and "close the node before" in done.stdout, done.stderr


def test_daemon_threads_that_lead_and_read_events_end_silently_with_the_program(tmp_path):
    threads = """
leading = threading.Event()
def lead():
    with raft.leadership() as leadership:
        leading.set()
        leadership.wait_lost()
def call_after_stop():
    raft._threads.here().join()
    raft.call(Accounts.total)
for work in (lead, call_after_stop, lambda: list(raft.events())):
    threading.Thread(target=work, daemon=True).start()
leading.wait()
import atexit
atexit._run_exitfuncs()
time.sleep(0.3)  # like a slow exit handler that runs after the package's
"""
    done = run_program(tmp_path, START + threads)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_closed_connection_rejects_a_command_in_a_program_that_outlives_its_main_thread(tmp_path):
    program = """
import sqlite3, threading
class Store(KeyValue):
    def apply(self, command):
        db = sqlite3.connect(":memory:")
        db.close()
        db.commit()
def serve():
    threading.main_thread().join()
    try:
        raft.propose(b"a=1")
    except RaftError as error:
        print(type(error).__name__, error)
raft = Raft.build_blocking(1, "127.0.0.1:0", Store(), quick_config(tmp))
threading.Thread(target=serve).start()
"""
    done = run_program(tmp_path, program)
    assert done.stdout.startswith("ApplyError") and "closed database" in done.stdout, done.stderr
