"""A client for `system/faults/test_local_reads_history.py`. It appends what it has seen to a file, as JSON lines.

    local_reads_client.py FILE SEED SQL_URL KIT_URL [LOCAL_ADDR [MISTAKE]]

Without a local node it only writes. Each write raises one counter, so its value orders all writes and reads.
"""

import json
import os
import random
import sqlite3
import sys
import time
from contextlib import closing, suppress

from raftify_ffi import ClusterMismatch, RaftError, dbapi, kit
from support.sql.local_read_checks import MAX_BARRIER_AGE_S, MISTAKES, SELECT, WRITER, Read, Write

INCREMENT = "UPDATE counter SET value = value + 1 RETURNING value"


class Client:
    """One connection, until its cluster is replaced."""

    def __init__(self, db, other, shared):
        self.db, self.other, self.shared = db, other, shared
        #: In a scope: the latest event that its queries must not be older than, and the time of that event.
        self.bound = None
        self.previous = 0

    def renew(self, event):
        if self.bound is not None:
            self.bound = event, time.monotonic()

    def local_queries(self):
        return self.db._local.queries if self.db._local else 0

    def read(self, sql=SELECT):
        began, before = time.monotonic(), self.local_queries()
        ((value, is_whole),) = self.db.execute(sql).fetchall()
        is_local = self.local_queries() > before
        aged = "the age limit", began - MAX_BARRIER_AGE_S
        event, since = max(self.bound, aged, key=lambda bound: bound[1]) if self.bound else ("the query", began)
        record(Read(time.monotonic(), value, event, since, self.previous, bool(is_whole), is_local))
        self.previous = value

    def read_remotely(self):
        self.read(f"{SELECT} WHERE only_on_nodes()")
        self.renew("a remote query")

    def read_in_transaction(self):
        self.db.execute("BEGIN")
        try:
            self.read()
        finally:
            self.db.rollback()
        self.renew("a transaction")

    def write(self, db=None, *statements):
        """Commits an increment, and with it any `statements`, in which {} stands for the new value."""
        db = db or self.db
        try:
            if statements:
                db.execute("BEGIN IMMEDIATE")
            ((value,),) = db.execute(INCREMENT).fetchall()
            for sql in statements:
                db.execute(sql.format(value))
            db.commit()
            record(Write(time.monotonic(), value))
        except sqlite3.OperationalError as error:
            db.rollback()
            if isinstance(error.__cause__, ClusterMismatch):
                raise
        else:
            self.renew("a write")

    def write_on_another_connection(self):
        self.write(self.other)

    def change_schema(self):
        index = choices.choice(
            ["DROP INDEX IF EXISTS amounts", "CREATE INDEX IF NOT EXISTS amounts ON shares (amount)"]
        )
        view = "DROP VIEW shape", "CREATE VIEW shape AS SELECT {} AS version", "UPDATE counter SET shape = {}"
        self.write(self.db, index, *view)

    def fail_to_write(self):
        try:
            self.db.execute("UPDATE counter SET value = NULL")
        except sqlite3.IntegrityError:
            self.renew("a failed write")
        except sqlite3.OperationalError:
            pass

    def roll_back(self):
        with suppress(sqlite3.OperationalError):
            self.db.execute("BEGIN IMMEDIATE")
            self.db.execute("UPDATE counter SET shape = -1")  # no query may see this
        self.db.rollback()

    def use_lock(self):
        """Its predecessor has recorded its write before it released the lock."""
        with suppress(RaftError), self.shared.lock("counter", ttl=3):  # a paused holder loses it
            self.renew("a kit call")
            self.read()
            self.write()
        self.renew("a kit call")

    def call_kit(self):
        self.shared.dict("values").get("key")
        self.renew("a kit call")

    def refresh(self):
        self.renew("refresh()")
        self.db.refresh()

    def poll(self):
        """Keeps reading beyond the age limit."""
        until = time.monotonic() + 2.5 * MAX_BARRIER_AGE_S
        while time.monotonic() < until:
            self.read()
            think()

    def run_scope(self):
        others = [self.read_remotely, self.read_in_transaction, self.write, self.write_on_another_connection]
        others += [self.fail_to_write, self.roll_back, self.use_lock, self.call_kit, self.refresh]
        watch_writer()
        self.bound = "the scope's start", time.monotonic()
        with self.db.read_scope():
            for _ in range(choices.randint(0, 3)):
                for _ in range(choices.randint(1, 8)):
                    self.read()
                    think()
                watch_writer()
                (self.poll if choices.random() < 0.05 else choices.choice(others))()
            self.read()
        self.bound = None

    def run_reader(self):
        choices.choice([self.run_scope, self.run_scope, self.read])()

    def run_writer(self):
        choices.choice([self.change_schema, self.roll_back, self.use_lock, *[self.write] * 12])()


def think():
    """Leaves the other processes time to write."""
    time.sleep(choices.uniform(0, 0.01))


def watch_writer():
    """Often returns just after the writer has recorded a write, which the local node is then most likely to lack."""
    size, until = os.stat(WRITER).st_size, time.monotonic() + choices.choice([0, 0.5, 0.5])
    while os.stat(WRITER).st_size == size and time.monotonic() < until:
        time.sleep(0.001)


def record(event):
    os.write(history, json.dumps([type(event).__name__, *event]).encode() + b"\n")


def connect(url):
    return closing(dbapi.connect(url, isolation_level=None))


path, seed, sql_url, kit_url, local, mistake = [*sys.argv[1:], "", ""][:6]
history, choices = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT), random.Random(seed)
if mistake:
    MISTAKES[mistake].start()
with kit.connect_blocking(kit_url) as shared:
    while True:
        try:
            with connect(f"{sql_url}&local={local}" if local else sql_url) as db, connect(sql_url) as other:
                client = Client(db, other, shared)
                while True:
                    (client.run_reader if local else client.run_writer)()
                    think()
        except sqlite3.OperationalError as error:
            if not isinstance(error.__cause__, ClusterMismatch):  # no other fault may fail a query
                raise
