"""The service in examples/fastapi, as its README starts it."""

import json
import re
import resource
import signal
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime, time
from http.client import HTTPException
from pathlib import Path

import pytest

from raftify_ffi import kit
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.running.fastapi_service import ORDER, README, Service


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    for package in ("fastapi", "uvicorn"):
        pytest.importorskip(package)
    with ExitStack() as stack:
        yield Service(tmp_path, stack)


class Load:
    """Places and pays orders through every node, and records what the service has acknowledged."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self.stopped = threading.Event()
        self.placed: list[str] = []
        self.paid: list[str] = []

    def run(self, node: int) -> None:
        while not self.stopped.is_set():
            key = str(uuid.uuid4())
            if self._succeeds(node, "POST", "/orders", ORDER | {"id": key}):
                self.placed.append(key)
                if self._succeeds(node, "PATCH", f"/orders/{key}", {"status": "paid"}):
                    self.paid.append(key)

    def _succeeds(self, node: int, method: str, path: str, body: object) -> bool:
        try:
            status, reply = self._service.request(node, method, path, body)
        except OSError, HTTPException:
            self.stopped.wait(0.05)  # the process is down
            return False
        assert status in (200, 201, 202, 503, 504), reply
        return status < 300

    def wait_for_progress(self) -> None:
        goal = len(self.paid) + 30
        eventually("more orders are paid", lambda: len(self.paid) >= goal)


def test_no_acknowledged_write_is_lost_when_the_leader_is_killed_under_load(service: Service) -> None:
    need("curl")
    service.start(1)
    assert [service.request(1, "GET", path)[0] for path in ("/healthz", "/readyz")] == [200, 503]
    service.start(2, 3)
    service.wait_until_ready()
    for line in README.code("while app.py runs").splitlines():
        done = service.workspace.run(line)
        assert done.returncode == 0, done.stderr
    (first,) = json.loads(done.stdout)

    path = f"/orders/{first['id']}"
    assert service.request(1, "PATCH", path, {"note": "gift"}) == (200, first | {"note": "gift"})
    assert service.request(2, "PATCH", path, {"status": "paid"})[1]["note"] == "gift"
    assert service.request(3, "PATCH", path, {"note": None}) == (200, first | {"status": "paid"})
    assert service.request(1, "POST", "/orders", first)[0] == 409
    assert service.request(1, "POST", "/orders", ORDER | {"lines": []})[0] == 422
    assert [service.request(2, method, path)[0] for method in ("DELETE", "GET")] == [204, 404]

    load, processes = Load(service), list(service.processes.values())
    with ThreadPoolExecutor(6) as pool:
        clients = [pool.submit(load.run, node) for node in (1, 2, 3) * 2]
        try:
            load.wait_for_progress()
            leader = service.leader()
            service.processes[leader].kill()
            load.wait_for_progress()
            service.start(leader)
            processes.append(service.processes[leader])
            service.wait_until_ready()
            load.wait_for_progress()
        finally:
            load.stopped.set()
    for client in clients:
        client.result()

    orders = service.orders(leader)
    assert {order["id"] for order in orders} >= set(load.placed)
    assert {order["id"] for order in orders if order["status"] == "paid"} >= set(load.paid)
    assert {order["note"] for order in orders} == {ORDER["note"]}
    assert all(service.orders(node) == orders for node in (1, 2, 3))

    def printed(pattern: str) -> set[str]:
        return {found for process in processes for found in re.findall(pattern, process.text())}

    stored = {order["id"] for order in orders} | {first["id"]}
    with kit.connect_blocking(service.workspace.adapt("127.0.0.1:7001")) as shared:
        shared = shared.within(TIMEOUT)
        eventually("no job is waiting", lambda: not shared.queue("confirmations").counts().waiting)
        # The killed worker's job waits for its lease to expire.
        unfinished = {str(job.value["id"]) for job in shared.queue("confirmations").jobs("taken")}
        eventually("each order is confirmed", lambda: printed(r"confirming order (\S+)") | unfinished == stored)

        nightly = shared.timers.get("nightly")
        assert nightly.next.astimezone(UTC).time() == time(3)
        shared.timers.at("now", datetime.now(UTC), queue=nightly.queue, value=nightly.value)
    count = sum(order["status"] == "open" for order in orders)
    eventually("the report has run", lambda: str(count) in printed(r"open orders: (\d+)"))

    service.processes[1].interrupt(signal.SIGTERM)
    service.processes[1].wait()
    assert list(service.workspace.directory.glob("shop-data/node-1/snapshots/*.snapshot"))


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="it limits another process's files")
@pytest.mark.deep
def test_a_process_exits_if_its_node_fails_and_recovers_when_it_is_restarted(service: Service) -> None:
    service.start(1, 2, 3)
    service.wait_until_ready()
    leader = service.leader()
    follower = leader % 3 + 1
    process = service.processes[follower]

    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (1, 1))  # each write to its log now fails
    status, order = service.request(leader, "POST", "/orders", ORDER)
    assert status == 201
    assert process.wait() == 1
    process.wait_for_output(f"node {follower} has failed")

    service.start(follower)
    service.wait_until_ready()
    assert service.orders(follower) == [order]

    done = service.workspace.run(f"raftify_cli rehearse shop-data/node-{leader} --store shop:Shop --against shop:Shop")
    assert (done.returncode, done.stderr) == (0, ""), done.stdout


#: Renames a field of the orders.
MIGRATION = """
    def upgrade(self, old: shop_v1.Shop) -> None:
        self.orders = {key: Order(**row.model_dump(), buyer=row.customer) for key, row in old.orders.items()}
"""


@pytest.mark.deep
def test_requests_get_503_until_a_migration_is_activated(service: Service) -> None:
    service.start(1, 2, 3)
    service.wait_until_ready()
    _, order = service.request(1, "POST", "/orders", ORDER)
    for process in service.processes.values():
        process.interrupt(signal.SIGTERM)
        process.wait()

    shop = service.workspace.directory / "shop.py"
    shop.with_name("shop_v1.py").write_text(source := shop.read_text())
    source = source.replace("customer:", "buyer:").replace("(Datastore", "(Datastore, version=2, before=shop_v1.Shop")
    shop.write_text(f"import shop_v1\n{source}{MIGRATION}")
    service.start(1, 2, 3)
    service.wait_until_ready()

    def statuses() -> list[int]:
        path = f"/orders/{order['id']}"
        requests = [("POST", "/orders", ORDER | {"buyer": "bob"}), ("GET", path, None), ("PATCH", path, {})]
        return [service.request(1, *request)[0] for request in requests]

    assert statuses() == [503, 503, 503]
    assert service.workspace.run("raftify_cli version set 127.0.0.1:7001 2").returncode == 0
    assert statuses() == [201, 200, 200]
