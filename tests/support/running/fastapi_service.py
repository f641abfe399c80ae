"""Runs the service in examples/fastapi, as its README starts it."""

import json
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from support.harness import wait_settled_at
from support.polling import TIMEOUT, eventually
from support.restarts.recipe import Page, workspace_with
from support.running.processes import Process

README = Page("examples/fastapi/README.md")
ORDER = {"customer": "ann", "lines": [{"item": "tea", "price": "4.50"}], "note": "ring twice"}


class Service:
    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.workspace = workspace_with(README.beside("app.py", "shop.py"), directory)
        self.processes: dict[int, Process] = {}
        self._stack = stack

    def start(self, *nodes: int) -> None:
        for node in nodes:
            command = README.command(f"env NODE_ID={node}") + " --no-access-log"
            self.processes[node] = self._stack.enter_context(self.workspace.start(command))
        for node in nodes:
            self.processes[node].wait_for_line("Uvicorn running")

    def wait_until_ready(self) -> None:
        for node in (1, 2, 3):
            eventually(f"node {node} is ready", lambda node=node: self.request(node, "GET", "/readyz")[0] == 200)

    def leader(self) -> int:
        return wait_settled_at([self.workspace.adapt(f"127.0.0.1:700{node}") for node in (1, 2, 3)])

    def request(self, node: int, method: str, path: str, body: object = None) -> tuple[int, Any]:
        with closing(HTTPConnection(self.workspace.adapt(f"127.0.0.1:800{node}"), timeout=TIMEOUT)) as connection:
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, {"Content-Type": "application/json"})
            reply = connection.getresponse()
            text = reply.read().decode()
        return reply.status, json.loads(text) if text.startswith(("{", "[")) else text

    def orders(self, node: int) -> list[dict[str, Any]]:
        orders: list[dict[str, Any]] = []
        while True:
            status, page = self.request(node, "GET", f"/orders?after={orders[-1]['id']}" if orders else "/orders")
            assert status == 200, page
            if not page:
                return orders
            orders += page
