"""Well-behaved clients of the kit and of SQL. Each keeps a model of its acknowledged writes."""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import closing
from itertools import count

from raftify_ffi import BlockingClient, dbapi, kit
from support.polling import TIMEOUT

#: Makes a write, and returns whether it was accepted. It raises if the cluster had no reason to reject it.
Attempt = Callable[[Callable[[], object]], bool]
ROW_BYTES = 1000
_KEPT_ORDERS = 100
_NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"


class SteadyClient(ABC):
    """Takes small orders. For an operator, it also adds, rewrites and deletes bulk data, which the model leaves out."""

    def __init__(self) -> None:
        self.orders: dict[int, bytes] = {}
        self.total = 0
        self._numbers = count(1)

    @abstractmethod
    def connect(self, client: BlockingClient) -> None: ...

    @abstractmethod
    def prepare(self, quota: int) -> None:
        """Stores the data that the cluster starts with."""

    @abstractmethod
    def take_order(self, attempt: Attempt) -> None:
        """Makes a few small writes, and reads them back."""

    @abstractmethod
    def check(self, url: str) -> None:
        """Compares the data at this URL with the model."""

    @abstractmethod
    def add(self, size: int) -> None: ...

    @abstractmethod
    def rewrite(self) -> int:
        """Fills the log without growing the state, and returns the bytes that it has written."""

    @abstractmethod
    def delete_added(self) -> None: ...


class SteadyKitClient(SteadyClient):
    def connect(self, client: BlockingClient) -> None:
        self.shared = kit.on(client).within(TIMEOUT)

    def prepare(self, quota: int) -> None:
        self.rewrite()

    def take_order(self, attempt: Attempt) -> None:
        number, body = next(self._numbers), os.urandom(ROW_BYTES)
        queue, orders, slot = self.shared.queue("orders"), self.shared.dict("orders"), number % _KEPT_ORDERS

        def store() -> None:
            with self.shared.lock("orders", ttl=TIMEOUT):
                orders.set(str(slot), body)
                self.orders[slot] = body

        if attempt(lambda: queue.put((number, body))):
            job = queue.take(lease=TIMEOUT, timeout=TIMEOUT)
            assert job.value[0] == number
            assert job.done()
        attempt(store)
        if attempt(lambda: self.shared.counter("total").add(number)):
            self.total += number
        assert orders.get(str(slot)) == self.orders.get(slot)

    def check(self, url: str) -> None:
        with kit.connect_blocking(url) as connection:
            shared = connection.within(TIMEOUT)
            assert {int(slot): body for slot, body in shared.dict("orders").contents().items()} == self.orders
            assert shared.counter("total").value() == self.total
            assert shared.queue("orders").jobs() == []

    def add(self, size: int) -> None:
        self.shared.dict("bulk").set(str(next(self._numbers)), os.urandom(size))

    def rewrite(self) -> int:
        self.shared.dict("churn").set("key", os.urandom(size := 512 << 10))
        return size

    def delete_added(self) -> None:
        self.shared.dict("bulk").clear()


class SteadySqlClient(SteadyClient):
    """Its table `pages` takes two fifths of the quota, and keeps its number of rows."""

    def connect(self, client: BlockingClient) -> None:
        self.db = kit.SqliteStore.on(client)

    def execute(self, sql: str, *parameters: object) -> None:
        self.db.execute(sql, parameters, timeout=TIMEOUT)

    def prepare(self, quota: int) -> None:
        for table in ("orders", "pages", "bulk"):
            self.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, body BLOB)")
        self.execute("CREATE TABLE total AS SELECT 0 AS amount")
        self._batches = quota * 2 // 5 >> 20
        self._rewrites = count()
        for _ in range(self._batches):
            self.execute(f"{_NUMBERS} INSERT INTO pages SELECT NULL, randomblob({ROW_BYTES}) FROM n", 1024)

    def take_order(self, attempt: Attempt) -> None:
        number, body = next(self._numbers), os.urandom(ROW_BYTES)
        slot = number % _KEPT_ORDERS
        statements = [
            ("REPLACE INTO orders VALUES (?, ?)", [slot, body]),
            ("UPDATE total SET amount = amount + ?", [number]),
        ]

        def store_interactively() -> None:
            with self.db.begin(timeout=TIMEOUT) as transaction:
                assert transaction.query("SELECT amount FROM total", timeout=TIMEOUT) == [(self.total,)]
                for statement in statements:
                    transaction.execute(*statement, timeout=TIMEOUT)

        if attempt(store_interactively if number % 2 else lambda: self.db.transaction(statements, timeout=TIMEOUT)):
            self.orders[slot] = body
            self.total += number
        assert self.db.query("SELECT amount FROM total", timeout=TIMEOUT) == [(self.total,)]

    def check(self, url: str) -> None:
        with closing(dbapi.connect(f"{url}&statement_timeout={TIMEOUT}", timeout=TIMEOUT)) as db:
            db.execute("BEGIN")
            assert dict(db.execute("SELECT id, body FROM orders").fetchall()) == self.orders
            assert db.execute("SELECT amount FROM total").fetchall() == [(self.total,)]
            sizes = [len(body) for (body,) in db.execute("SELECT body FROM pages")]
            assert sizes == [ROW_BYTES] * self._batches * 1024

    def add(self, size: int) -> None:
        self.execute(f"{_NUMBERS} INSERT INTO bulk SELECT NULL, randomblob({ROW_BYTES}) FROM n", size // ROW_BYTES)

    def rewrite(self) -> int:
        first = next(self._rewrites) % self._batches * 1024
        self.execute(f"UPDATE pages SET body = randomblob({ROW_BYTES}) WHERE id > ? AND id <= ?", first, first + 1024)
        return 1 << 20

    def delete_added(self) -> None:
        self.execute("DELETE FROM bulk")
