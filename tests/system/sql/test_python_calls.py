"""Python calls are most of the cost of a small transaction, and unlike its time, their number does not vary."""

import sys

from processes import free_ports, run_command

PROGRAM = """
import sys, threading

calls = []
count = lambda frame, event, _: event == "call" and calls.append(None)
threading.setprofile(count)
from raftify_ffi import Config, Raft, dbapi, kit
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.node.pages import leader

leader._LOOP_WAIT_S = attempts.HEARTBEAT_INTERVAL_S = 60  # a busy machine must take the same path
with Raft.build_blocking(1, sys.argv[1], kit.SqliteStore("data.db"), Config(log_dir=".")):
    db, totals = dbapi.connect(f"raftify://{sys.argv[1]}?timeout=60", isolation_level=None), []
    db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0)")
    sys.setprofile(count)
    for _ in range(60):
        calls.clear()
        db.execute("BEGIN IMMEDIATE")
        for _ in range(4):
            db.execute("UPDATE t SET n = n + 1 WHERE id = ?", [1])
        db.execute("COMMIT")
        totals.append(len(calls))
    sys.setprofile(None)
    db.close()
print(sorted(totals)[10])  # the node's timers add calls to some rounds
"""


def test_a_transaction_of_four_statements_makes_at_most_1500_calls(tmp_path):
    done = run_command([sys.executable, "-I", "-c", PROGRAM, f"127.0.0.1:{free_ports(1)[0]}"], tmp_path)
    assert done.returncode == 0, done.stderr
    assert 500 < int(done.stdout) <= 1500
