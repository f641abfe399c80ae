"""The service in examples/fastapi renames a field, splits one and changes a type under load, with no failed request."""

import json
import random
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from decimal import Decimal

import pytest

from support.polling import eventually
from support.running.cli_runner import answer
from support.running.doc_examples import patched
from support.running.fastapi_service import Service

NODES = (1, 2, 3)

RENAME = """\
-from typing import Literal
+from typing import Annotated, Literal
@@
-from raftify_ffi import Datastore, Outbox, Refused, Table, command, query
+from raftify_ffi import Datastore, Outbox, Refused, StoredAs, Table, command, query
@@
     lines: list[Line] = Field(min_length=1, max_length=100)
-    note: str | None = Field(default=None, max_length=1000)
+    comment: Annotated[str | None, StoredAs("note")] = Field(default=None, max_length=1000)
@@
     status: Status = "open"
-    note: str | None = Field(default=None, max_length=1000)
+    comment: Annotated[str | None, StoredAs("note")] = Field(default=None, max_length=1000)
"""
#: `customer` becomes `first` and `last`, and the integer `count` becomes the decimal `amount`.
ADD = """\
     price: Decimal = Field(ge=0, max_digits=12)
+    amount: Decimal | None = None
@@
     placed: AwareDatetime
     status: Status = "open"
+    customer: str = ""
+    first: str | None = None
+    last: str | None = None
+
+    def fill(self) -> None:
+        self.first, _, self.last = self.customer.rpartition(" ")
+        for line in self.lines:
+            line.amount = Decimal(line.count)
@@
     confirmations: Outbox[Order]
+    is_filling: bool = False
@@
+        if self.is_filling:
+            order.fill()
         self.orders[order.id] = order
@@
+    @command
+    def backfill(self, after: UUID | None) -> UUID | None:
+        self.is_filling = True
+        key = None
+        for key, order in islice(self.orders.scan(after=after), 100):
+            order.fill()
+        return key
+
     @command
     def delete(self, order_id: UUID) -> None:
"""
SWITCH = """\
-        self.first, _, self.last = self.customer.rpartition(" ")
+        self.customer = f"{self.first} {self.last}"
         for line in self.lines:
-            line.amount = Decimal(line.count)
+            line.count = int(line.amount)
@@
-        order = Order(**dict(new, id=new.id or uuid4(), placed=datetime.now(UTC)))
+        first, _, last = new.customer.rpartition(" ")
+        order = Order(**dict(new, id=new.id or uuid4(), placed=datetime.now(UTC), first=first, last=last))
@@
-        if self.is_filling:
-            order.fill()
+        order.fill()
         self.orders[order.id] = order
"""
RETIRE = """\
-    count: int = Field(default=1, ge=1, le=1_000_000)
     price: Decimal = Field(ge=0, max_digits=12)
-    amount: Decimal | None = None
+    amount: Decimal
@@
-class Order(NewOrder):
+class Order(BaseModel):
@@
-    customer: str = ""
-    first: str | None = None
-    last: str | None = None
-
-    def fill(self) -> None:
-        self.customer = f"{self.first} {self.last}"
-        for line in self.lines:
-            line.count = int(line.amount)
+    first: str
+    last: str
+    lines: list[Line]
+    comment: Annotated[str | None, StoredAs("note")] = None
@@
-class Shop(Datastore):
+class Shop(Datastore, retired=["Order.customer", "Line.count", "is_filling"]):
@@
     confirmations: Outbox[Order]
-    is_filling: bool = False
@@
-        order.fill()
         self.orders[order.id] = order
@@
-    @command
-    def backfill(self, after: UUID | None) -> UUID | None:
-        self.is_filling = True
-        key = None
-        for key, order in islice(self.orders.scan(after=after), 100):
-            order.fill()
-        return key
-
"""


class Balancer:
    """Sends no request to a process that is being restarted."""

    def __init__(self):
        self._lock = threading.Lock()
        self._nodes = set(NODES)
        self._running = Counter()

    @contextmanager
    def node(self, rng):
        with self._lock:
            node = rng.choice(sorted(self._nodes))
            self._running[node] += 1
        try:
            yield node
        finally:
            with self._lock:
                self._running[node] -= 1

    @contextmanager
    def without(self, node):
        with self._lock:
            self._nodes.remove(node)
        eventually(f"node {node} has answered its requests", lambda: not self._running[node])
        yield
        with self._lock:
            self._nodes.add(node)


def meaning_of(order):
    """Returns what a reply says, whichever release has written it."""
    (line,) = order["lines"]
    name = order["customer"] if order.get("first") is None else f"{order['first']} {order['last']}"
    return name, Decimal(line.get("amount") or line["count"]), order.get("note") or order.get("comment")


class Load:
    """Places, changes and reads orders through every process. Each request must succeed, with the right reply."""

    def __init__(self, service):
        self._service = service
        self.balancer = Balancer()
        self.stopped = threading.Event()
        self.clients = []
        #: Whether requests have the new field of a line, which needs the first release on every node.
        self.sends_amounts = False
        self.orders = {}
        self.rounds = 0

    def run(self, seed):
        rng, own = random.Random(seed), []
        while not self.stopped.wait(0.03):
            name, count, note = f"Ann Lee{rng.randrange(1000)}", rng.randrange(2, 100), str(rng.random())
            line = {"item": "tea", "price": "4.50", "count": count} | ({"amount": count} if self.sends_amounts else {})
            order = self._send(rng, "POST", "/orders", {"customer": name, "lines": [line]}, note)
            self.orders[order["id"]] = name, count, note
            assert meaning_of(order) == (name, count, note)
            own.append(order["id"])

            key, note = rng.choice(own), str(rng.random())
            self.orders[key] = *self.orders[key][:2], note
            assert meaning_of(self._send(rng, "PATCH", f"/orders/{key}", {}, note)) == self.orders[key]

            key = rng.choice(own)
            assert meaning_of(self._send(rng, "GET", f"/orders/{key}")) == self.orders[key]
            self.rounds += 1

    def _send(self, rng, method, path, body=None, note=None):
        if body is not None:
            body |= {"note": note, "comment": note}  # a process ignores the name that it does not have
        with self.balancer.node(rng) as node:
            status, reply = self._service.request(node, method, path, body)
        assert status in (200, 201), (method, node, status, reply)
        return reply

    def wait_for_progress(self):
        goal = self.rounds + 10
        eventually("more orders", lambda: self.rounds >= goal or any(client.done() for client in self.clients))
        for client in self.clients:
            if client.done():
                client.result()


@pytest.mark.deep
@pytest.mark.hangs_after(900)
@pytest.mark.parametrize("seed", [0])
def test_a_rename_a_split_and_a_new_type_fail_no_request(tmp_path, seed):
    for package in ("fastapi", "uvicorn"):
        pytest.importorskip(package)
    rng, shop = random.Random(seed), tmp_path / "shop.py"

    def cli(line):
        done = service.workspace.run(f"raftify_cli {line}")
        assert done.returncode == 0, done.stdout + done.stderr
        return done

    def deploy(diff):
        shop.write_text(patched(shop.read_text(), diff))
        first, *others = rng.sample(NODES, len(NODES))
        for node in (first, *others):
            with load.balancer.without(node):
                service.processes[node].interrupt(signal.SIGTERM)
                service.processes[node].wait()
                service.start(node)
                service.wait_until_ready()
            load.wait_for_progress()

            # Each release leads beside the other, and the old one finds the new one's rows.
            for leader in (first, others[0]) if node == first else ():
                cli(f"leader transfer 127.0.0.1:700{leader} {leader}")
                load.wait_for_progress()

    with ExitStack() as stack:
        service = Service(tmp_path, stack)
        service.start(*NODES)
        service.wait_until_ready()
        load = Load(service)

        with ThreadPoolExecutor(3) as pool:
            load.clients = [pool.submit(load.run, 3 * seed + number) for number in range(3)]
            try:
                load.wait_for_progress()
                deploy(RENAME)
                deploy(ADD)
                after = None
                while (after := answer(cli(f"call 127.0.0.1:7001 backfill '{json.dumps(after)}'"))) is not None:
                    pass
                load.sends_amounts = True
                load.wait_for_progress()
                deploy(SWITCH)
                deploy(RETIRE)
            finally:
                load.stopped.set()
        for client in load.clients:
            client.result()

        half = {"customer": "Bo Lee", "lines": [{"item": "tea", "price": "1", "amount": "0.5"}]}
        status, order = service.request(1, "POST", "/orders", half)
        assert status == 201
        load.orders[order["id"]] = "Bo Lee", Decimal("0.5"), None

        for node in NODES:
            orders = service.orders(node)
            assert {order["id"]: meaning_of(order) for order in orders} == load.orders
            assert {*orders[0]} == {"id", "placed", "status", "first", "last", "lines", "comment"}
        cli("verify 127.0.0.1:7001")
