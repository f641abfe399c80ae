"""Runs the commands in examples/django/README.md, and keeps buying while nodes are killed."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import signal
import sys
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest
from celery_cluster import PATIENCE_S, kill_group
from leader_failures import Failure
from locations import ROOT
from polling import eventually
from processes import Process, free_ports, run_command

EXAMPLE = ROOT / "examples" / "django"
PORTS = ["7001", "7002", "7003", "7011", "7012", "7013", "8001"]


class Browser:
    def __init__(self, port: str) -> None:
        self._site, self._cookies = f"http://127.0.0.1:{port}", CookieJar()
        self._opener = build_opener(ProxyHandler({}), HTTPCookieProcessor(self._cookies))

    def get(self, path: str, data: bytes | None = None) -> str:
        with self._opener.open(self._site + path, data, timeout=PATIENCE_S) as reply:
            return reply.read().decode()

    def post(self, path: str, **fields: str) -> str:
        (token,) = (cookie.value for cookie in self._cookies if cookie.name == "csrftoken")
        return self.get(path, urlencode({**fields, "csrfmiddlewaretoken": token}).encode())


def kill_nodes(directory: Path) -> None:
    for file in directory.glob("logs/*.pid"):
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(file.read_text()), signal.SIGKILL)


@pytest.mark.deep
@pytest.mark.hangs_after(900)
def test_the_site_keeps_serving_while_each_node_is_killed(tmp_path: Path, failure: Failure) -> None:
    ports = dict(zip(PORTS, map(str, free_ports(len(PORTS)))))
    for file in EXAMPLE.rglob("*.*"):
        if not {"logs", "__pycache__"} & set((path := file.relative_to(EXAMPLE)).parts):
            (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / path).write_text(re.sub("|".join(ports), lambda port: ports[port[0]], file.read_text()))
    set_up, servers, kill, restart = re.findall(r"```sh\n(.*?)```", (tmp_path / "README.md").read_text(), re.DOTALL)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = {**os.environ, "PATH": path, "PYTHONPATH": os.pathsep.join(sys.path)}
    environment |= {"C_FORCE_ROOT": "1", "PYTHONUNBUFFERED": "1"}

    def run(script: str) -> None:
        done = run_command(["sh", "-ec", script], tmp_path, environment, timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr

    with contextlib.ExitStack() as stack:
        stack.callback(kill_nodes, tmp_path)
        run(set_up)
        for line in servers.splitlines():
            process = stack.enter_context(Process(shlex.split(line), tmp_path, environment))
            stack.callback(kill_group, process)
        process.wait_for_line("Quit the server", PATIENCE_S)
        browser = Browser(ports["8001"])
        browser.get("/admin/")
        browser.post("/admin/login/?next=/admin/", username="admin", password="admin")
        for number in "123":  # one of them is the leader
            kill_node = kill.replace("-1.", f"-{number}.")
            run(kill_node.replace("kill -9", "kill -STOP") if failure.is_silent else kill_node)
            assert f"<td>{number}</td>" in browser.post(f"/buy/{number}").partition("Your latest orders")[2]
            assert f"{number} order" in browser.get("/admin/shop/order/")
            if failure.is_silent:
                run(kill_node)
            run(restart.replace(" 1\n", f" {number}\n"))
        eventually("all orders are packed", lambda: browser.get("/").count("<td>packed</td>") == 3, PATIENCE_S)
        run("python manage.py makemigrations --check; python manage.py test")
