"""The service in examples/fastapi goes through a week of edits under load. Each is deployed by restarts alone."""

import random
import signal
import threading
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import Any

import pytest

from support.polling import eventually
from support.running.cli_runner import answer
from support.running.fastapi_service import ORDER, Service

NODES = (1, 2, 3)


@dataclass(frozen=True)
class Edit:
    #: Replacements within each file.
    shop: Mapping[str, str] = field(default_factory=dict)
    app: Mapping[str, str] = field(default_factory=dict)
    #: What requests may add to a new order, and to a change, from this edit on.
    order: Mapping[str, Any] = field(default_factory=dict)
    change: Mapping[str, Any] = field(default_factory=dict)


def before(anchor: str, text: str) -> dict[str, str]:
    return {anchor: text + anchor}


EDITS = {
    "a body": Edit(
        before("        self.orders[order.id] = order", "        order.customer = order.customer.title()\n"),
    ),
    "a constraint": Edit({"max_length=1000": "max_length=2000"}, order={"note": "x" * 1500}),
    "a field of a record": Edit(
        before("    customer: str", "    is_gift: bool = False\n"),
        order={"is_gift": True},
    ),
    "a table and a field of the class": Edit(
        before("    orders: Table", "    reasons: Table[str, str]\n    placed: int = 0\n")
        | before("        self.orders[order.id] = order", "        self.placed += 1\n"),
    ),
    "an argument": Edit(
        {"changes: OrderChanges)": "changes: OrderChanges, reason: str = '')"}
        | before("        for name in", "        if reason:\n            self.reasons[str(order_id)] = reason\n"),
        {"changes: OrderChanges, raft: Node)": "changes: OrderChanges, raft: Node, reason: str = '')"}
        | {"order_id, changes)": "order_id, changes, reason)"},
    ),
    "a command and a query": Edit(
        before(
            "    @command\n    def delete",
            "    @command\n    def reset(self) -> None:\n        self.placed = 0\n\n"
            "    @query\n    def report(self) -> tuple[int, dict[str, str]]:\n"
            "        return self.placed, dict(self.reasons)\n\n",
        ),
    ),
    "a Literal value": Edit({'"shipped"]': '"shipped", "cancelled"]'}, change={"status": "cancelled"}),
    "a retired field": Edit(
        {
            "    count: int = Field(default=1, ge=1, le=1_000_000)\n": "",
            "(Datastore)": '(Datastore, retired=["Line.count"])',
        },
    ),
    "a field after a retired one": Edit(
        before("    price: Decimal", "    grams: int | None = None\n"),
        order={"lines": [{"item": "tea", "price": "1", "grams": 50}]},
    ),
}


class Load:
    """Places and changes orders through every node, and records what the service has acknowledged."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self.stopped = threading.Event()
        self.clients: list[Future[None]] = []
        self.edits = [Edit()]
        #: The fields of each order whose values are certain.
        self.orders: dict[str, dict[str, Any]] = {}
        self.changes = 0

    def run(self, node: int) -> None:
        rng = random.Random(node)
        while not self.stopped.wait(0.03):
            _, order = self._send(node, "POST", "/orders", ORDER | self._pick(rng).order)
            if order is None:
                continue
            self.orders[order["id"]] = order

            change = {"status": "paid"} | self._pick(rng).change
            # Another node may have another release.
            is_certain, changed = self._send(rng.choice(NODES), "PATCH", f"/orders/{order['id']}", change)
            if changed is not None:
                order |= change
                self.changes += 1
            elif not is_certain:
                del order["status"]

    def _pick(self, rng: random.Random) -> Edit:
        return rng.choice([self.edits[-1], rng.choice(self.edits)])

    def _send(self, node: int, method: str, path: str, body: object) -> tuple[bool, Any]:
        """Returns whether the outcome is certain, and the reply if the request has succeeded."""
        try:
            status, reply = self._service.request(node, method, path, body)
        except OSError, HTTPException:
            return False, None  # the process is down
        assert status in (200, 201, 202, 422, 503, 504), reply
        return status not in (202, 504), reply if status in (200, 201) else None

    def wait_for_progress(self) -> None:
        goal = self.changes + 15
        eventually("more changes", lambda: self.changes >= goal or any(client.done() for client in self.clients))
        for client in filter(Future.done, self.clients):
            client.result()


def apply(service: Service, edit: Edit) -> None:
    for name, replacements in (("shop.py", edit.shop), ("app.py", edit.app)):
        path = service.workspace.directory / name
        text = path.read_text()
        for old, new in replacements.items():
            assert old in text, f"{name} no longer has {old!r}"
            text = text.replace(old, new)
        path.write_text(text)


def restart_in_turn(service: Service, load: Load, rng: random.Random) -> None:
    for node in rng.sample(NODES, len(NODES)):
        service.processes[node].interrupt(rng.choice([signal.SIGTERM, signal.SIGKILL]))
        service.processes[node].wait()
        service.start(node)
        service.wait_until_ready()
        load.wait_for_progress()


def is_within(expected: Any, found: Any) -> bool:
    """Whether the found value has the expected one, apart from the retired field and any added ones."""
    if isinstance(expected, dict):
        return all(is_within(value, found[name]) for name, value in expected.items() if name != "count")
    if isinstance(expected, list):
        return len(expected) == len(found) and all(map(is_within, expected, found))
    return bool(expected == found)


@pytest.mark.deep
@pytest.mark.hangs_after(1200)
@pytest.mark.parametrize("seed", [0])
def test_each_edit_is_deployed_under_load_by_restarting_the_processes(tmp_path, seed):
    for package in ("fastapi", "uvicorn"):
        pytest.importorskip(package)
    rng = random.Random(seed)

    with ExitStack() as stack:
        service = Service(tmp_path, stack)
        service.start(*NODES)
        service.wait_until_ready()
        load = Load(service)

        with ThreadPoolExecutor(len(NODES)) as pool:
            load.clients = [pool.submit(load.run, node) for node in NODES]
            try:
                for name, edit in EDITS.items():
                    previous = (tmp_path / "shop.py").read_text()
                    apply(service, edit)
                    load.edits.append(edit)
                    restart_in_turn(service, load, rng)

                    if name == "a field of a record":  # it is rolled back, and deployed again
                        (tmp_path / "shop.py").write_text(previous)
                        restart_in_turn(service, load, rng)
                        apply(service, edit)
                        restart_in_turn(service, load, rng)
            finally:
                load.stopped.set()
        for client in load.clients:
            client.result()

        orders = service.orders(1)
        assert service.orders(2) == service.orders(3) == orders
        by_id = {order["id"]: order for order in orders}
        assert [order for key, order in load.orders.items() if not is_within(order, by_id[key])] == []

        for edit in EDITS.values():  # each new value has been stored
            assert any(is_within({**edit.order, **edit.change}, order) for order in orders)
        assert {order["customer"] for order in orders} == {"ann", "Ann"}

        key = orders[0]["id"]
        assert service.request(1, "PATCH", f"/orders/{key}?reason=late", {})[0] == 200
        placed, reasons = answer(service.workspace.run("raftify_cli call 127.0.0.1:7002 report"))
        assert 0 < placed < len(orders)
        assert reasons == {key: "late"}
        assert answer(service.workspace.run("raftify_cli call 127.0.0.1:7002 reset")) is None
        verified = service.workspace.run("raftify_cli verify 127.0.0.1:7001")
        assert verified.returncode == 0, verified.stdout + verified.stderr
