"""A site on three hosts, each with a node, gunicorn and a task worker, keeps writing while whole hosts are cut off."""

import json
import random
import shutil
import signal
import sys
import time
from collections import Counter

import pytest

from support.infrastructure.namespaces import Container, Network
from support.locations import PROGRAMS, ROOT
from support.polling import TIMEOUT, eventually
from support.running.processes import CLI, run_command

HOSTS = ("ann", "bob", "eve")
CUTS = 20
MANAGE = [sys.executable, "manage.py"]
#: Unlike the example's own view, this one never retries.
URLS = """
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt

from .models import Order, Product
from .tasks import pack

@csrf_exempt
def order(request, name):
    with transaction.atomic():
        pack.enqueue(Order.objects.create(product=Product.objects.get_or_create(name=name)[0]).pk)
    return HttpResponse()

urlpatterns = [path("<name>", order)]
"""


@pytest.mark.hangs_after(1200)
@pytest.mark.deep
@pytest.mark.prints_traceback("OperationalError")
def test_the_other_hosts_do_not_notice(tmp_path):
    pytest.importorskip("django_tasks_db")
    shutil.copytree(ROOT / "examples/django", tmp_path, dirs_exist_ok=True)
    (tmp_path / "shop/urls.py").write_text(URLS)
    with (tmp_path / "shop/settings.py").open("a") as settings:
        settings.write("DEBUG, ALLOWED_HOSTS = False, ['*']\nimport logging\nlogging.basicConfig()\n")
    (tmp_path / "outcomes").touch()
    url = "raftify://ann:7001?node=bob:7001&node=eve:7001"

    def outcomes():
        lines = (line.split() for line in (tmp_path / "outcomes").read_text().split("\n")[:-1])
        return [(name, status == "200", float(began), float(ended)) for name, status, began, ended in lines]

    def wait_for_orders(names):
        now = time.monotonic()

        def all_have_written():
            done = Counter(name[:4] for name, is_saved, began, _ in outcomes() if is_saved and began > now)
            return all(done[name + writer] >= 3 for name in names for writer in "12")

        eventually("every writer has placed new orders", all_have_written)

    with Network(tmp_path) as network:
        secret = run_command([*CLI, "secret", "new"], tmp_path).stdout.strip()
        hosts = {
            name: Container(network, name, {"DATABASE_URL": f"{url}&local={name}:7001", "RAFTIFY_SECRET": secret}, {})
            for name in HOSTS
        }
        for name, host in hosts.items():
            network.publish(name, host.address)
        serve = [*CLI, "serve", "--sql", "--on-connect", "raftify_ffi.contrib.django.db:add_functions"]
        serve += ["--peers", "1=ann:7001,2=bob:7001,3=eve:7001"]
        nodes = [host.start([*serve, "--id", str(id)]) for id, host in enumerate(hosts.values(), 1)]
        for node in nodes:
            node.wait_for_line("serves at")
        ann = hosts["ann"]
        ann.output(*CLI, "sql", "--timeout", "100", "ann:7001", "SELECT 1")
        ann.output(*MANAGE, "migrate")
        gunicorn = [sys.executable, "-m", "gunicorn", "shop.wsgi", "--workers", "2", "--preload"]
        sites, workers, writers = [host.start(gunicorn) for host in hosts.values()], {}, []
        for (name, host), site in zip(hosts.items(), sites):
            workers[name] = host.start([*MANAGE, "db_worker", "--no-reload"])
            site.wait_for_line("Booting worker")
            writers += [host.start([sys.executable, f"{PROGRAMS}/order_writer.py", name + n]) for n in "12"]
        wait_for_orders(HOSTS)

        def leader_id():
            return json.loads(ann.output(*CLI, "debug", "node", "--output=json", "ann:7001"))["leader_id"]

        outages, choices = [], random.Random(CUTS)
        for cut in range(CUTS):
            leader = HOSTS[eventually("ann knows the leader", leader_id) - 1]
            lost = leader if cut % 2 else choices.choice([name for name in HOSTS if name != leader])
            others, began = set(HOSTS) - {lost}, time.monotonic()
            network.set_link(hosts[lost].address, False)
            wait_for_orders(others)
            network.set_link(hosts[lost].address, True)
            eventually("its node is back", lambda: "3/3 voters up" in ann.run(*CLI, "health", "ann:7001").stdout)
            wait_for_orders(HOSTS)
            outages.append((lost, began, time.monotonic()))
            assert all(workers[name].is_running() for name in others)
            # Its own worker may exit, as it would on any database, and a supervisor then starts it again.
            workers[lost].close()
            workers[lost].wait()
            workers[lost] = hosts[lost].start([*MANAGE, "db_worker", "--no-reload"])
            # The killed worker may hold the write lock for 3 s. With an election on top, writers would exceed their 5 s.
            wait_for_orders(HOSTS)
        (tmp_path / "stop").touch()
        assert [writer.wait(TIMEOUT) for writer in writers] == [0] * 6
        for site in sites:
            site.interrupt(signal.SIGTERM)
            site.wait_for_line("Shutting down")
        assert [site.text().count("Booting worker") for site in sites] == [2] * 3
        sql = "SELECT name FROM shop_order JOIN shop_product ON product_id = shop_product.id"
        stored = Counter(row["name"] for row in json.loads(ann.output(*CLI, "sql", "--output=json", "ann:7001", sql)))

    assert set(stored.values()) == {1}
    assert {name for name, is_saved, *_ in outcomes() if is_saved} <= set(stored)
    elsewhere = [
        (ended - began, is_saved)
        for name, is_saved, began, ended in outcomes()
        if not any(name.startswith(lost) and began < end and ended > start for lost, start, end in outages)
    ]
    failures = sum(not is_saved for _, is_saved in elsewhere)
    print(f"{failures} of {len(elsewhere)} requests failed, and the slowest took {max(elsewhere)[0]:.1f} s")
    assert failures <= 1
