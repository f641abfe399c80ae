"""Runs the commands of the page "Django on three machines", with the example site.

Each machine has its own namespaces, and its own overlays of /etc, /opt and /var/lib, so the commands change nothing here.
"""

import contextlib
import os
import re
import shlex
import signal
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from support.infrastructure.namespaces import Container, Network
from support.locations import PROGRAMS, ROOT
from support.plugins.skips import need
from support.polling import eventually
from support.restarts import counters
from support.restarts.nodes import Node
from support.restarts.scenario import check_restarts
from support.running.doc_examples import blocks_of

PAGE = {block.directive: block.text for block in blocks_of("integrations", "django-three-machines.md")}
HOSTS = ("ann", "bob", "eve")
UNITS = "/etc/systemd/system"
OLD_SETTINGS = """
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
INSTALLED_APPS.remove("django_tasks_db")
del CACHES, TASKS
"""


class Machine:
    def __init__(self, network: Network, name: str) -> None:
        self._container = Container(network, name, {}, {})
        self._disk = disk = network.directory / f"{name}-{self._container.address}"
        network.publish(name, self._container.address)
        network.callback(self.lose)
        for path in ("/etc", "/opt", "/var/lib"):
            upper, work = disk / f"upper{path}", disk / f"work{path}"
            upper.mkdir(parents=True)
            work.mkdir(parents=True)
            options = f"lowerdir={path},upperdir={upper},workdir={work}"
            if self._container.run("mount", "-t", "overlay", "-o", options, "overlay", path).returncode:
                pytest.skip("mounting an overlay file system is not permitted")
        (network.directory / f"ssh-{name}").write_text(self._container.shell_command())
        programs = Path(sys.executable).parent
        self._container.output(
            "sh",
            "-ec",
            f"""
            mount --bind hosts /etc/hosts; mount --bind nsswitch.conf /etc/nsswitch.conf; mount --bind mnt /mnt
            mkdir -p /opt/site/.venv/bin; cp -r {ROOT}/examples/django/. /opt/site; chmod -R a+rX /opt/site
            """,
        )
        commands = {name: f'{programs / name} "$@"' for name in ("python", "gunicorn", "raftify_cli")}
        commands["systemctl"] = f'{sys.executable} {PROGRAMS}/systemctl.py "$@"'
        commands["ssh"] = f'bash "{network.directory}/ssh-${{1#root@}}" sh -c "$(shift; echo "$*")"'
        for command, text in commands.items():
            self.append(f"/opt/site/.venv/bin/{command}", f"#!/bin/sh\nexec {text}\n")
        self._container.output("chmod", "-R", "a+x", "/opt/site/.venv/bin")
        self.append("/opt/site/shop/settings.py", OLD_SETTINGS)

    def append(self, path: str, text: str) -> None:
        self._container.output("sh", "-c", f"printf %s {shlex.quote(text)} >> {path}")

    def run(self, script: str) -> str:
        done = self.try_run(script)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def try_run(self, script: str) -> CompletedProcess[str]:
        """Runs a script as root, in a shell that is set up as the page says."""
        login = "export PATH=/opt/site/.venv/bin:$PATH no_proxy='*'; [ ! -e /etc/raftify/env ] || { set -a; . /etc/raftify/env; set +a; }"
        return self._container.run("bash", "-euo", "pipefail", "-c", f"{login}\n{script}")

    def save(self, *paths: str) -> None:
        for path in paths:
            self.append(path, PAGE[f"save {path}"])

    def buy(self) -> int:
        """Logs in to this machine's site, and returns the id of a new order once a worker has packed it."""
        probe = "curl -fso /dev/null http://127.0.0.1:8000/ && echo up || true"
        eventually("the site answers", lambda: self.run(probe))
        return int(self.run(f"python {PROGRAMS}/shop_browser.py 127.0.0.1:8000"))

    def orders(self) -> list[int]:
        return [
            int(word)
            for word in re.findall(r"\d+", self.run("raftify_cli sql 'SELECT id FROM shop_order ORDER BY id'"))
        ]

    def log(self, service: str) -> str:
        return (self._disk / f"upper/var/lib/services/{service}.log").read_text()

    def lose(self) -> None:
        for file in self._disk.glob("upper/var/lib/services/*.pid"):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(int(file.read_text()), signal.SIGKILL)
            file.unlink()
            print(f"---- {file.stem} on {self._disk.name}\n{self.log(file.stem)}")
        self._container.remove()


class Service(Node):
    """The node of a machine."""

    def __init__(self, machine: Machine, host: str) -> None:
        self.addr = f"{host}:7001"
        self._machine = machine
        self._starts = 0

    def start(self) -> None:
        self._machine.run(PAGE["start the node"])
        self._starts += 1

    def send_signal(self, number: signal.Signals) -> None:
        os.killpg(int(self._machine.run("cat /var/lib/services/raftify.pid")), number)

    def wait_stopped(self) -> None:
        # A service locks its log until it exits.
        self._machine.run("cd /var/lib/services; flock raftify.log rm raftify.pid")

    def is_ready(self) -> bool:
        return self._machine.log("raftify").count("serves at") == self._starts

    def run_cli(self, *arguments: str) -> CompletedProcess[str]:
        command = shlex.join(["raftify_cli", *arguments])
        return self._machine.try_run(f"RAFTIFY_ENDPOINTS={self.addr} {command}")


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    need("raftify_cli", "curl", "setpriv", "useradd", "systemd-analyze")
    pytest.importorskip("django_tasks_db")
    with Network(tmp_path) as created:
        (tmp_path / "mnt/backup").mkdir(parents=True)
        (tmp_path / "mnt/backup").chmod(0o777)
        yield created


@pytest.mark.deep
@pytest.mark.hangs_after(900)
def test_a_site_is_moved_loses_a_machine_and_is_restored(network: Network) -> None:
    laptop = Machine(network, "laptop")
    ann, bob, eve = machines = [Machine(network, name) for name in HOSTS]
    ann.run("""cd /opt/site; python manage.py migrate --skip-checks
        DJANGO_SUPERUSER_PASSWORD=admin python manage.py createsuperuser --skip-checks --noinput --username admin --email ''
        python manage.py shell --command 'Order.objects.create(product_id=2)'""")

    for machine in machines:
        machine.run(PAGE["create the user"])
    laptop.run(PAGE["create the secret"] + PAGE["copy the secret"])
    for machine in machines:
        machine.save("/etc/raftify/env", f"{UNITS}/raftify.service")
        machine.run(PAGE["start the node"])
        machine.append("/opt/site/shop/settings.py", PAGE["settings"])
    ann.run(PAGE["import"])
    for machine in machines:
        machine.save(f"{UNITS}/site.service")
        machine.run(PAGE["start the site"])
    ann.save(f"{UNITS}/raftify-archiver.service")
    ann.run(PAGE["start the archiver"])
    assert ann.run(f"systemd-analyze verify --man=no {UNITS}/raftify*.service {UNITS}/site*.service 2>&1") == ""
    assert [machine.buy() for machine in machines] == [2, 3, 4]
    assert "no issues" in bob.run("cd /opt/site; python manage.py check --fail-level WARNING")

    # A machine is lost and replaced. No task may be running on it, because that would stay unfinished.
    eve.run("systemctl stop site-worker")
    units = eve.run(f"tar -cf - {UNITS}/raftify.service {UNITS}/site*.service /etc/raftify/env | base64")
    eve.lose()
    assert bob.buy() == 5
    machines[2] = eve = Machine(network, "eve")
    eve.run(PAGE["create the user"])
    laptop.run(PAGE["copy the secret"])
    eve.run(f"echo '{units}' | base64 -d | tar -C / -xf -")
    eve.append("/opt/site/shop/settings.py", PAGE["settings"])
    for machine in machines:
        machine.run(PAGE["change the id"])
    eve.run(PAGE["replace"])
    assert eve.buy() == 6
    assert "3/3 voters up" in ann.run("raftify_cli health --timeout 60")

    # The orders are deleted by mistake.
    before = datetime.now(UTC)
    ann.run("raftify_cli sql 'DELETE FROM shop_order'")
    assert bob.orders() == []
    ann.run(f"time='{before.isoformat()}'\n" + PAGE["restore"])
    assert bob.orders() == []  # the site still runs
    eve.run("systemctl stop site-worker")
    eve.lose()
    ann.run(PAGE["start the restored cluster"].replace("ann bob eve", "ann bob"))
    assert [machine.buy() for machine in (ann, bob, ann)] == [7, 8, 9]
    assert bob.orders() == list(range(1, 10))
    eventually("the archiver continues", lambda: ann.run("curl -fs http://127.0.0.1:8002/readyz || true"))


@pytest.mark.deep
@pytest.mark.hangs_after(600)
def test_the_nodes_restart_with_their_data_and_members(network: Network) -> None:
    machines = {host: Machine(network, host) for host in HOSTS}
    for machine in machines.values():
        machine.run(PAGE["create the user"])
    Machine(network, "laptop").run(PAGE["create the secret"] + PAGE["copy the secret"])
    for machine in machines.values():
        machine.save("/etc/raftify/env", f"{UNITS}/raftify.service")

    nodes = [Service(machine, host) for host, machine in machines.items()]
    for node in nodes:
        node.start()
    check_restarts(nodes, counters.sql)
