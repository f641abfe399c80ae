"""Uses the blocking clients and adapters under gevent: `gevent_client.py CASE KIT_URL SQL_URL [WHEN]`.

WHEN says what has happened before the program patches: `nothing`, an `import` of the clients, or a `call`.
"""

import logging
import os
import signal
import sqlite3
import sys
import threading
import time
import uuid
from contextlib import ExitStack, closing

CASE, KIT_URL, SQL_URL, WHEN = [*sys.argv[1:], "nothing"][:4]
if WHEN == "nothing":
    from gevent import monkey

    monkey.patch_all()

from raftify_ffi import NoLeader, Refused, connect_blocking, dbapi, kit  # noqa: E402

shared = kit.connect_blocking(KIT_URL)
if WHEN == "call":
    shared.counter("early").add(1)
if WHEN != "nothing":
    assert "gevent" not in sys.modules
    from gevent import monkey

    monkey.patch_all()

import gevent  # noqa: E402

from raftify_ffi._client.loop_thread import _living  # noqa: E402
from support.polling import eventually  # noqa: E402

PATIENCE_S = 60
TABLE = f"gevent_{uuid.uuid4().hex}"
real_sleep, real_lock = monkey.get_original("time", "sleep"), monkey.get_original("_thread", "allocate_lock")


def connect(**options):
    return dbapi.connect(SQL_URL, PATIENCE_S, **options)


def rows():
    with closing(connect()) as db:
        return sorted(value for (value,) in db.execute(f"SELECT * FROM {TABLE}"))


def create_table():
    with closing(connect()) as db:
        db.execute(f"CREATE TABLE {TABLE} (value)")


def insert(db, value):
    db.execute(f"INSERT INTO {TABLE} VALUES (?)", [value])


def together(work, count):
    greenlets = [gevent.spawn(work, number) for number in range(count)]
    return [one.get(timeout=PATIENCE_S) for one in greenlets]


def raises(kind, step):
    try:
        step()
    except kind as error:
        return error
    raise AssertionError(f"{step} has not raised {kind}")


def times_out(step):
    def limited():
        with gevent.Timeout(0.05):
            step()

    raises(gevent.Timeout, limited)


def kill_before_start(step):
    """Kills a greenlet at each of its waits, before the client's thread has started the call."""
    gate = real_lock()
    with gate:
        for thread in _living:
            thread.started_loop().call_soon_threadsafe(lambda: gate.acquire() and gate.release())
        victim = gevent.spawn(step)
        gevent.sleep(0)
        while not victim.dead:
            victim.kill(block=False)
            gevent.sleep(0)
    assert isinstance(victim.get(), gevent.GreenletExit)


def kill_after_completion(step):
    """Kills a greenlet whose first call has completed, before it has seen the result. Then kills it again."""
    victim = gevent.spawn(step)
    gevent.sleep(0)
    while not all(call._is_over for thread in _living for call in thread._calls):
        real_sleep(0.005)
    victim.kill(block=False)
    victim.kill()
    assert isinstance(victim.get(), gevent.GreenletExit)


def basics():
    create_table()
    lock, inside = shared.lock("lock"), []

    def work(number):
        shared.barrier("all", 5).wait()  # every greenlet waits here at the same time
        with lock, closing(connect()) as db, db:
            inside.append(number)
            insert(db, number)
            assert inside.pop() == number and not inside

    together(work, 5)
    assert rows() == list(range(5))

    with shared.dict("keys").watch("key") as values:
        assert next(values) is None
        times_out(lambda: next(values))
        gevent.spawn(shared.dict("keys").set, "key", 1)
        assert next(values) == 1

    with lock:
        times_out(lock.acquire)
    lock.release(lock.acquire(timeout=PATIENCE_S))

    with closing(connect()) as db:
        insert(db, "interrupted")
        kill_before_start(db.commit)
        raises(sqlite3.OperationalError, db.commit)
    assert rows() == list(range(5))


def interrupted_leases():
    lock, group, reading = shared.lock("lock", ttl=3600), shared.group("group", "me", ttl=3600), shared.rwlock("rw")
    for kill in (kill_before_start, kill_after_completion):
        for acquire in (lock.acquire, lambda: lock.__enter__(), group.__enter__):
            kill(acquire)
        for handle in (lock, group):
            handle.__enter__()
            kill(lambda handle=handle: handle.__exit__(None, None, None))
        with (read := reading.read()):
            read.__enter__()
            kill(lambda read=read: read.__exit__(None, None, None))
        eventually("all is released", lambda: not (lock.holders() or group.members() or reading.read().holders()))


def interrupted_jobs():
    queue = shared.queue("queue")

    def is_returned():
        return eventually("the job is returned", lambda: queue.counts().waiting == 1)

    for kill in (kill_before_start, kill_after_completion):
        queue.put("job")
        kill(lambda: queue.take(lease=3600))
        is_returned()
        kill((job := queue.take(lease=3600)).__enter__)
        is_returned()

        started = threading.Event()
        worker = gevent.spawn(queue.work, lambda _, started=started: (started.set(), time.sleep(3600)), lease=3600)
        started.wait()
        worker.kill()
        job = queue.take(lease=3600, timeout=PATIENCE_S).__enter__()
        assert job.attempt == 1
        kill(lambda job=job: job.__exit__(None, None, None))
        eventually("the job is done", lambda: queue.counts()[:4] == (0, 0, 0, 0))


def interrupted_transactions():
    create_table()
    with closing(connect()) as db, connect_blocking(SQL_URL) as client:
        for kill in (kill_before_start, kill_after_completion):
            insert(db, "first")
            kill(lambda: insert(db, "second"))
            raises(sqlite3.OperationalError, db.commit)
            db.rollback()

            insert(tx := kit.SqliteStore.on(client).begin(), "first")
            kill(lambda tx=tx: insert(tx, "second"))
            raises(Refused, tx.commit)

            insert(db, "first")
            kill(db.rollback)
            with closing(connect(isolation_level=None)) as other:
                insert(other, "other")
            db.rollback()
    assert rows() == ["other", "other"]


def django_locks():
    from raftify_ffi.contrib.django import RaftifyCache

    cache = RaftifyCache(KIT_URL, {})
    cache.get("connects")
    for kill in (kill_before_start, kill_after_completion):
        lock = cache.lock("lock", thread_local=False)
        kill(lock.acquire)
        assert lock.acquire(blocking_timeout=PATIENCE_S)
        kill(lock.release)
        eventually("the lock is released", lambda lock=lock: not lock.locked())
        eventually("the cleanup has ended", lambda: all(one.name != "raftify-unlock" for one in threading.enumerate()))
    with (lock := cache.lock("lock")):
        assert lock.owned() and not gevent.spawn(lock.owned).get()


def busy_greenlet():
    """A lease outlives a greenlet that never yields, and `on_lost` may use gevent."""
    lock, lost = shared.lock("lock", ttl=5), gevent.event.AsyncResult()
    held = lock.acquire(on_lost=lambda: lost.set(gevent.get_hub()))
    real_sleep(8)
    assert not held.lost
    shared.break_lock("lock")
    assert lost.get(timeout=PATIENCE_S) is gevent.get_hub()


def outage():
    """The circuit breaker resolves names and connects on the client's thread, and logs in a greenlet."""
    from support.running.processes import free_ports

    hubs, handler = [], logging.Handler(logging.WARNING)
    handler.emit = lambda _: hubs.append(gevent.get_hub())
    logging.getLogger("raftify").addHandler(handler)
    with kit.connect_blocking(f"raftify://localhost:{free_ports(1)[0]}?timeout=3600", fail_fast=True) as down:
        raises(Exception, down.dict("keys").size)
        assert "every node refuses connections" in str(raises(NoLeader, down.dict("keys").size))
    assert set(eventually("the outage is logged", lambda: hubs)) == {gevent.get_hub()}


def large_result():
    query = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100) SELECT zeroblob(100000) FROM n"
    with closing(connect()) as db:
        assert together(lambda _: sum(len(blob) for (blob,) in db.execute(query)), 2) == [10_000_000] * 2


def fork():
    counter = shared.counter("counter")
    counter.add(1)
    if not (pid := os.fork()):
        together(lambda _: counter.add(1), 3)
        sys.exit()
    assert (os.waitpid(pid, 0)[1], counter.add(1)) == (0, 5)


def signals():
    """While all greenlets wait, a handler runs in the hub, and Ctrl-C reaches the main greenlet."""
    queue = shared.queue("queue")
    signal.signal(signal.SIGALRM, lambda *_: queue.put("from the handler"))
    queue.put("connects")
    queue.take().done()
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    assert queue.take().value == "from the handler"
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    gevent.get_hub().exception_stream = None  # gevent prints the interruption
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    raises(KeyboardInterrupt, queue.take)


def exit_while_waiting():
    """The test checks that nothing is printed, and that the waiter leaves the lock's queue."""
    create_table()
    stack.enter_context(shared.lock("lock", ttl=3600))
    insert(stack.enter_context(connect()), 1)
    gevent.spawn(shared.lock("lock", ttl=3600).acquire)
    gevent.spawn(shared.queue("queue").take)
    gevent.spawn(lambda: insert(connect(), 2))
    eventually("a greenlet waits for the lock", lambda: len(shared.locks("lock")) == 2)


def run_job():
    ran.set()


def adapters():
    import limits
    import sqlalchemy
    from apscheduler.schedulers.gevent import GeventScheduler

    import raftify_ffi.contrib.limits  # noqa: F401
    from raftify_ffi.contrib.apscheduler import RaftifyJobStore

    limiter = limits.strategies.MovingWindowRateLimiter(limits.storage.storage_from_string(KIT_URL))
    assert sum(together(lambda _: limiter.hit(limits.parse("7/hour"), "key"), 20)) == 7

    create_table()
    engine = sqlalchemy.create_engine(f"sqlite+{SQL_URL}?timeout={PATIENCE_S}", pool_size=2, max_overflow=1)

    def write(number):
        with engine.begin() as connection:
            connection.execute(sqlalchemy.text(f"INSERT INTO {TABLE} VALUES (:number)"), {"number": number})

    together(write, 10)
    assert rows() == list(range(10))

    scheduler = GeventScheduler(jobstores={"default": RaftifyJobStore(KIT_URL)})
    scheduler.start()
    for _ in range(2):
        ran.clear()
        scheduler.add_job("__main__:run_job", misfire_grace_time=None)
        assert ran.wait(PATIENCE_S)
    scheduler.shutdown()


def node():
    """A node's threads are greenlets, which must leave the signals of the process alone."""
    import asyncio

    from raftify_ffi import run
    from support.running.processes import free_ports

    async def use_and_stop(raft):
        assert await kit.SqliteStore.on(raft).query("SELECT 1") == [(1,)]
        assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.Event().wait()

    logging.basicConfig(level=logging.WARNING, stream=sys.stdout)
    run(kit.SqliteStore("data.db"), nodes={1: f"127.0.0.1:{free_ports(1)[0]}"}, node_id=1, main=use_and_stop)


stack, ran = ExitStack(), threading.Event()
globals()[CASE]()
print("done")
