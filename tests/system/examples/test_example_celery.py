"""Runs the commands in examples/celery/README.md."""

import json
import os
import re
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from support.harness import wait_settled_at
from support.locations import ROOT
from support.polling import TIMEOUT, eventually
from support.running.processes import Process, free_ports

EXAMPLE = ROOT / "examples" / "celery"


@pytest.mark.deep
def test_an_order_is_packed_and_beat_restocks(tmp_path: Path) -> None:
    ports = dict(zip(["7001", "7002", "7003", "8001"], map(str, free_ports(4))))

    def read(name: str) -> str:
        return re.sub("|".join(ports), lambda port: ports[port[0]], (EXAMPLE / name).read_text())

    def request(method: str, path: str) -> Any:
        url = f"http://127.0.0.1:{ports['8001']}{path}"
        with build_opener(ProxyHandler({})).open(Request(url, method=method), timeout=TIMEOUT) as reply:
            return json.load(reply)

    (tmp_path / "shop.py").write_text(read("shop.py"))
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "C_FORCE_ROOT": "1"}
    environment.pop("SHOP_URL", None)
    with ExitStack() as stack:
        processes = []
        for line in read("README.md").split("```sh\n")[1].split("```")[0].splitlines():
            module, *arguments = shlex.split(line.replace("raftify_cli", "raftify_ffi.cli"))
            process = Process([sys.executable, "-m", module, *arguments], tmp_path, environment)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill_group)
        *_, worker, _, web = processes
        web.wait_for_line("Running on")
        wait_settled_at(f"127.0.0.1:{ports[port]}" for port in ("7001", "7002", "7003"))
        task_id = request("POST", "/orders/tea")["id"]
        eventually(
            "the task succeeds",
            lambda: request("GET", f"/status/{task_id}") == {"state": "SUCCESS", "result": "packed tea"},
        )
        worker.wait_for_line("restocked")
