"""Sends the SQL that a careless user would, to a database whose table `pages` takes two fifths of its quota.

Usage: careless_sql_client.py SEED URL QUOTA ACTION... It prints a JSON line for each kind of error, and a last one when
it has finished. It never keeps more than a fifth of the quota, so that other clients have room.
"""

import json
import random
import re
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from raftify_ffi import dbapi

ACTIONS = (
    *("large_selects", "large_writes", "forgotten_joins", "open_transactions", "sorts"),
    *("index_builds", "endless_queries", "long_readers", "huge_values", "large_statements"),
)
TIMEOUT_S = 120
#: The deadline of the queries that would run for hours.
IMPATIENT_S = 3
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)"


class Careless:
    def __init__(self, seed: int, url: str, quota: int) -> None:
        self.random, self.url, self.quota = random.Random(seed), url, quota
        self.table = f"careless{seed}"
        self._errors: set[str] = set()
        self._lock = threading.Lock()
        with self.connect() as db:
            ((self.pages,),) = db.execute("SELECT count(*) FROM pages")

    @contextmanager
    def connect(self, timeout: float = TIMEOUT_S) -> Iterator[Any]:
        with closing(dbapi.connect(f"{self.url}&statement_timeout={timeout}", timeout=timeout, autocommit=True)) as db:
            yield db

    def execute(self, db: Any, sql: str, *parameters: object) -> int | None:
        """Returns the number of rows, or None after an error."""
        try:
            return sum(1 for _ in db.execute(sql, parameters))
        except sqlite3.Error as error:
            with self._lock:
                if (kind := re.sub(r"\d+", "", str(error))) not in self._errors:
                    self._errors.add(kind)
                    cause = type(error.__cause__ or error).__name__
                    print(json.dumps({"call": sql[:150], "error": cause, "message": str(error)}), flush=True)
            return None

    def in_threads(self, work: Callable[[Any, Any], object], items: list[Any], timeout: float = TIMEOUT_S) -> None:
        """Gives each item its own thread and connection."""

        def one(item: Any) -> None:
            with self.connect(timeout) as db:
                work(db, item)

        with ThreadPoolExecutor(len(items)) as threads:
            list(threads.map(one, items))

    def flood(self, *queries: str) -> None:
        """Runs one of the queries on eight connections, and then all of them together."""
        self.in_threads(self.execute, [self.random.choice(queries)] * 8, IMPATIENT_S)
        self.in_threads(self.execute, [*queries] * 2, IMPATIENT_S)

    def large_selects(self) -> None:
        def select(db: Any, begin: str) -> None:
            if not begin or self.execute(db, begin) is not None:
                assert self.execute(db, "SELECT * FROM pages") in (self.pages, None)

        self.in_threads(select, [*[""] * 8, "BEGIN", "BEGIN", "BEGIN IMMEDIATE"])

    def forgotten_joins(self) -> None:
        self.flood(
            "SELECT * FROM pages a, pages b",
            "SELECT a.id, b.id FROM pages a, pages b",
            "SELECT hex(a.body) || '😀' FROM pages a, pages b",
            "SELECT count(*) FROM pages a JOIN pages b ON a.body = b.body",
        )

    def sorts(self) -> None:
        self.flood(
            "SELECT * FROM pages ORDER BY body",
            "SELECT a.body, b.body FROM pages a, pages b ORDER BY random()",
            "SELECT DISTINCT a.body, b.id FROM pages a, pages b",
            "SELECT a.body || b.id, count(*) FROM pages a, pages b GROUP BY 1",
            "SELECT length(group_concat(body) OVER (ORDER BY body)) FROM pages",
        )

    def endless_queries(self) -> None:
        self.flood(
            f"{ENDLESS} SELECT i, zeroblob(10000) FROM n",
            f"{ENDLESS} SELECT count(*) FROM n",
            f"{ENDLESS} SELECT json_group_array(printf('%1000d', i)) FROM n",
            "WITH RECURSIVE n(s) AS (SELECT 'x' UNION ALL SELECT s || s FROM n) SELECT length(s) FROM n",
            "WITH RECURSIVE n(b) AS (SELECT 1 UNION SELECT randomblob(2000) FROM n, (VALUES (1), (2))) SELECT max(b) FROM n",
        )

    def huge_values(self) -> None:
        for size in (self.random.randrange(4 << 20, 16 << 20), self.random.randrange(16 << 20, 64 << 20), 900 << 20):
            queries = [
                f"SELECT zeroblob({size})",
                f"SELECT printf('%.{size}c', 'x') || '😀'",
                f"SELECT {', '.join([f'zeroblob({size})'] * 20)}",
                f"SELECT json_array_length('[' || replace(hex(zeroblob({size // 2})), '00', '0,') || '0]')",
            ]
            self.in_threads(self.execute, queries * 2, IMPATIENT_S)
        with self._scratch_table() as db:
            self.execute(db, f"INSERT INTO {self.table} VALUES (zeroblob(?))", 2 * self.quota)
            self.execute(db, f"INSERT INTO {self.table} VALUES (randomblob(?))", self.quota // 6)
            self.in_threads(self.execute, [f"SELECT body, hex(body) FROM {self.table}"] * 8, IMPATIENT_S)

    def large_statements(self) -> None:
        def send(db: Any, statement: tuple[Any, ...]) -> None:
            self.execute(db, *statement)

        statements = [
            ("SELECT length(?)", bytes(15 << 20)),
            ("SELECT length(?)", "x" * (15 << 20) + "😀"),
            ("SELECT length(?)", bytes(17 << 20)),
            (f"SELECT count(*) FROM pages WHERE id IN ({','.join(map(str, range(500_000)))})",),
            (f"SELECT count(*) FROM (VALUES {','.join(['(1, 2, 3)'] * 300_000)})",),
            ("UPDATE pages SET body = ? WHERE id < 0", bytes(15 << 20)),
        ]
        self.in_threads(send, statements * 2, 3 * IMPATIENT_S)
        with self._scratch_table() as db:
            db.executemany(f"INSERT INTO {self.table} VALUES (?)", [(None,)] * 100_000)

    def open_transactions(self) -> None:
        """Each reader fills a page cache. The writers wait for one that has forgotten to commit."""
        with ExitStack() as stack:
            for _ in range(150):
                db = stack.enter_context(self.connect())
                self.execute(db, "BEGIN")
                self.execute(db, "SELECT sum(length(body)) FROM pages WHERE id < 3000")
            db = stack.enter_context(self.connect())
            self.execute(db, "BEGIN IMMEDIATE")
            self.execute(db, "UPDATE pages SET body = randomblob(length(body))")
            self.in_threads(self.execute, ["BEGIN IMMEDIATE"] * 50, IMPATIENT_S)

    @contextmanager
    def _scratch_table(self) -> Iterator[Any]:
        with self.connect() as db:
            db.execute(f"CREATE TABLE {self.table} (body)")
            yield db
            db.execute(f"DROP TABLE {self.table}")

    def large_writes(self) -> None:
        with self._scratch_table() as db:
            self.execute(db, f"{ENDLESS} INSERT INTO {self.table} SELECT randomblob(4000) FROM n")
            self.execute(db, f"INSERT INTO {self.table} SELECT a.body FROM pages a, pages b")
            self.execute(db, f"INSERT INTO {self.table} SELECT body FROM pages WHERE id % 3 = 0")
            self.execute(db, f"DELETE FROM {self.table} RETURNING body, hex(body)")
            self.in_threads(self.execute, ["UPDATE pages SET body = randomblob(length(body))"] * 3)

    def index_builds(self) -> None:
        """The first index is larger than the quota."""
        with self.connect() as db:
            for columns in ("body, hex(body)", "substr(body, 1, 300)"):
                self.execute(db, f"CREATE INDEX {self.table} ON pages ({columns})")
                self.execute(db, f"REINDEX {self.table}" if "substr" in columns else "ANALYZE")
                db.execute(f"DROP INDEX IF EXISTS {self.table}")

    def long_readers(self) -> None:
        """A report keeps its snapshot in use while five times the quota is written, which is about the whole disk."""
        with self.connect() as report, self.connect() as db:
            is_reading = self.execute(report, "BEGIN") is not None
            for _ in range(5 * self.quota >> 22):
                is_reading = is_reading and self.execute(report, "SELECT max(id) FROM pages") is not None
                self.execute(db, "UPDATE pages SET body = randomblob(length(body)) WHERE id <= 4096")


def main(seed: str, url: str, quota: str, *actions: str) -> None:
    client = Careless(int(seed), url, int(quota))
    for action in actions:
        print(json.dumps({"action": action}), flush=True)
        getattr(client, action)()
    print(json.dumps({"called": actions}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
