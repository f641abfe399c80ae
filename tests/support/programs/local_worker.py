"""A web worker that reads the local node's file. Usage: local_worker.py SCENARIO URL"""

import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()

import contextlib
import os
import signal
import sqlite3
import threading
from pathlib import Path

from raftify_ffi import dbapi
from raftify_ffi._sql.local import queries

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT count(*) FROM t UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"

queries.BARRIER_TIMEOUT_S = 60.0
URL = sys.argv[2]
db = dbapi.connect(URL, timeout=60)


def read_locally() -> int:
    before = db._local.queries
    ((count,),) = db.execute("SELECT count(*) FROM t")
    assert db._local.queries > before
    return count


def when_slow(action) -> None:
    """Calls `action` on the thread of each slow query, before that starts."""
    all_rows = queries._SlowQuery.all_rows
    queries._SlowQuery.all_rows = lambda *given: (action(), all_rows(*given))[1]


def fork() -> None:
    """Forks with an idle reader and a busy one."""
    running = threading.Event()
    when_slow(running.set)
    other = dbapi.connect(URL, timeout=60)

    def run_endless() -> None:
        with contextlib.suppress(sqlite3.OperationalError):  # it ends when its connection is closed
            other.execute(ENDLESS)

    thread = threading.Thread(target=run_endless)
    thread.start()
    running.wait()
    count = read_locally()
    if (child := os.fork()) == 0:
        status = 1
        try:
            status = int(read_locally() != count)
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0 and read_locally() == count
    other.close()
    thread.join()


def interrupt() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    all_rows = queries._SlowQuery.all_rows
    when_slow(lambda: os.kill(os.getpid(), signal.SIGINT))
    try:
        db.execute(ENDLESS)
    except KeyboardInterrupt:
        queries._SlowQuery.all_rows = all_rows  # on a busy machine, the next query is slow too
        read_locally()


def gevent() -> None:
    import gevent

    read_locally()
    running = []
    when_slow(lambda: running.append(True))
    endless = gevent.spawn(dbapi.connect(URL, timeout=60).execute, ENDLESS)
    while not running:
        gevent.sleep(0.01)
    gevent.joinall([gevent.spawn(read_locally) for _ in range(10)], raise_error=True)
    assert not endless.dead
    endless.kill()
    read_locally()


def endless() -> None:
    """Stops itself while it holds a snapshot."""
    read_locally()
    fetch = queries.LocalReader.fetch

    def stop_and_fetch(*given):
        queries.LocalReader.fetch = fetch
        print("stopping", flush=True)
        signal.raise_signal(signal.SIGSTOP)
        return fetch(*given)

    queries.LocalReader.fetch = stop_and_fetch
    db.execute("SELECT * FROM t")


def other_user() -> None:
    """Needs root. Its third argument is the node's file."""
    path = Path(sys.argv[3])
    db.check_local()  # the other user may be unable to import modules
    os.seteuid(65534)
    try:
        db.check_local()
    except sqlite3.ProgrammingError as error:
        print(error)
    os.seteuid(0)
    path.parent.chmod(0o711)
    for file in path.parent.glob(f"{path.name}*"):
        file.chmod(0o644)
    os.setuid(65534)
    for _ in range(3):
        before = read_locally()
        with db:
            db.execute("INSERT INTO t (v) VALUES (0)")
        assert read_locally() == before + 1


globals()[sys.argv[1]]()
db.close()
print("done")
