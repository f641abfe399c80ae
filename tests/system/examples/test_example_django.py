"""Runs the site in examples/django, with its sessions, cache and tasks in one SQL cluster, while nodes are killed."""

import contextlib
import json
import os
import re
import shlex
import signal
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import dbapi
from support.harness import url_of, wait_settled_at
from support.locations import ROOT
from support.plugins.leader_failures import Failure
from support.polling import eventually
from support.programs.shop_browser import Browser
from support.running.processes import Process, free_ports, run_command

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(900)]

EXAMPLE = ROOT / "examples" / "django"
PORTS = ["7001", "7002", "7003", "8001"]
STOCK = 100_000
DIE_BEFORE_THE_COMMIT = """
import os
from django.db import transaction
from shop.views import place_order
with transaction.atomic():
    place_order(1)
    os._exit(0)
"""
READ_LOCALLY = """
from django.db import connection
while Order.objects.exists() and not connection.connection._local.queries:
    pass
"""


class Site(contextlib.ExitStack):
    """A copy of the example with free ports, and the commands of its README."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        ports = dict(zip(PORTS, map(str, free_ports(len(PORTS)))))
        *self.nodes, self.web = (f"127.0.0.1:{port}" for port in ports.values())
        self.url = url_of(self.nodes)
        for file in EXAMPLE.rglob("*.*"):
            if not {"logs", "__pycache__"} & set((path := file.relative_to(EXAMPLE)).parts):
                (directory / path).parent.mkdir(parents=True, exist_ok=True)
                (directory / path).write_text(re.sub("|".join(ports), lambda port: ports[port[0]], file.read_text()))
        scripts = re.findall(r"```sh\n(.*?)```", (directory / "README.md").read_text(), re.DOTALL)
        self.set_up, self.servers, self._kill, self._restart = scripts
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        self.environment = {**os.environ, "PATH": path, "PYTHONPATH": os.pathsep.join(sys.path)}
        self.environment["PYTHONUNBUFFERED"] = "1"
        self.environment.pop("DATABASE_URL", None)
        self.callback(self._kill_nodes)

    def _kill_nodes(self) -> None:
        for file in self.directory.glob("logs/*.pid"):
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(file.read_text()), signal.SIGKILL)

    def run(self, script: str) -> None:
        done = run_command(["sh", "-ec", script], self.directory, self.environment, timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr

    def start(self, command: str, ready: str = "") -> Process:
        process = self.enter_context(Process(shlex.split(command), self.directory, self.environment))
        self.callback(process.kill_group)
        process.wait_for_line(ready)
        return process

    @contextlib.contextmanager
    def without_node(self, node_id: int, failure: Failure) -> Iterator[None]:
        kill = self._kill.replace("1.pid", f"{node_id}.pid")
        self.run(kill.replace("kill -9", "kill -STOP") if failure.is_silent else kill)
        yield
        if failure.is_silent:
            self.run(kill)
        self.run(self._restart.replace(" 1\n", f" {node_id}\n"))
        wait_settled_at(self.nodes)

    def leader(self) -> int:
        return wait_settled_at(self.nodes)

    def sql(self, statement: str) -> list[Any]:
        with contextlib.closing(dbapi.connect(self.url, isolation_level=None)) as connection:
            return connection.execute(statement).fetchall()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    pytest.importorskip("django_tasks_db")
    with Site(tmp_path) as created:
        created.run(created.set_up)
        yield created


def test_the_commands_of_the_readme_keep_the_site_serving(site: Site) -> None:
    worker, server = site.servers.splitlines()
    site.start(worker, "Starting worker")
    site.start(server, "Quit the server")
    browser = Browser(site.web)
    browser.log_in()
    for number in (1, 2, 3):  # one of them is the leader
        with site.without_node(number, Failure(is_silent=False)):
            assert browser.buy(number) == number
            assert f"{number} order" in browser.get("/admin/shop/order/")
    eventually("all orders are packed", lambda: browser.get("/").count("<td>packed</td>") == 3)
    eventually("the cached count has expired", lambda: "3 sold" in browser.get("/"))
    site.run("python manage.py makemigrations --check; python manage.py test")


@pytest.mark.parametrize("reads", ["remote", "local"])
def test_each_order_commits_with_its_tasks_while_nodes_fail(site: Site, failure: Failure, reads: str) -> None:
    site.sql(f"UPDATE shop_product SET stock = {STOCK}")
    site.environment["DATABASE_URL"] = site.url + (f"&local={site.nodes[0]}" if reads == "local" else "")
    for _ in range(2):
        site.start("python manage.py db_worker --no-reload --interval 0.1", "Starting worker")
    gunicorn = f"gunicorn shop.wsgi --bind {site.web} --workers 2 --threads 2 --timeout 120"
    web = site.start(gunicorn, "Booting worker")
    acknowledged: list[int] = []
    done = threading.Event()

    def keep_buying(product: int) -> None:
        browser = Browser(site.web)
        browser.log_in()
        while not done.is_set():
            acknowledged.append(browser.buy(product))
        assert "Log out" in browser.get("/admin/")

    with ThreadPoolExecutor() as pool:
        customers = [pool.submit(keep_buying, product) for product in (1, 2, 3)]

        def count_orders() -> int:
            for customer in customers:
                assert not customer.done(), customer.result()
            return len(acknowledged)

        def wait_for_more_orders() -> None:
            goal = count_orders() + 10
            eventually("more orders are placed", lambda: count_orders() >= goal)

        try:
            wait_for_more_orders()
            for choose in (site.leader, lambda: 1, site.leader):  # node 1 is the one for local reads
                with site.without_node(choose(), failure):
                    wait_for_more_orders()
                wait_for_more_orders()
            site.run(f"python manage.py shell -c '{DIE_BEFORE_THE_COMMIT}'")
            wait_for_more_orders()
        finally:
            done.set()
        for customer in customers:
            customer.result()

    if reads == "local":
        web.wait_for_line("queries go over the network, because the local node")
        site.run(f"python manage.py shell -c '{READ_LOCALLY}'")
    table = "django_tasks_database_dbtaskresult"
    unfinished = f"SELECT 1 FROM {table} WHERE status IN ('READY', 'RUNNING')"
    while left := len(site.sql(unfinished)):  # the backlog has no fixed size
        eventually("another task has finished", lambda: len(site.sql(unfinished)) < left)
    orders = site.sql("SELECT id, product_id, packed FROM shop_order ORDER BY id")
    assert [(order, packed) for order, _, packed in orders] == [(order, 1) for order in sorted(acknowledged)]
    tasks = site.sql(f"SELECT task_path, args_kwargs, status, json_array_length(worker_ids) FROM {table}")
    assert {(status, claims) for _, _, status, claims in tasks} == {("SUCCESSFUL", 1)}
    assert Counter((path, *json.loads(arguments)["args"]) for path, arguments, _, _ in tasks) == Counter(
        task for order, product, _ in orders for task in (("shop.tasks.pack", order), ("shop.tasks.restock", product))
    )
    assert site.sql("SELECT DISTINCT stock FROM shop_product") == [(STOCK,)]  # each restock ran exactly once
    browser = Browser(site.web)
    eventually("the cached count has expired", lambda: f"{len(orders)} sold" in browser.get("/"))
    assert site.sql("SELECT cache_key FROM cache") == [(":1:sold",)]
