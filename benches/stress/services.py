"""Clusters of raftify_ffi and of etcd behind one interface, for the scenarios that compare them."""

import asyncio
import base64
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

from cluster import DATA, OUT, START_TIMEOUT, wait_until

from raftify_ffi import RaftError, Status, TlsConfig, connect_blocking, kit
from raftify_ffi.testing import free_ports

CERT, KEY, CA = (str(OUT / "tls" / name) for name in ("node.pem", "node-key.pem", "ca.pem"))
#: etcd loses a write that it forwarded to the dead leader, and reports that only after 7 s. So its client retries early.
ETCD_ATTEMPT_S = 0.05
#: How many clients write a backlog, each to its own key, and the value that they write.
FILL_CLIENTS = 50
FILL_VALUE = "x" * 128
#: A node that takes longer to report its progress counts as behind. etcd answers no client until it has caught up.
PROGRESS_TIMEOUT_S = 0.05


class Service(ABC):
    """A cluster of server processes, and a client."""

    def __init__(self, name: str, size: int, tls: bool) -> None:
        self.tls = tls
        self.is_cancelled = False
        self.ports = dict(enumerate(free_ports(size), start=1))
        self.directory = DATA / f"{name}-{size}{'-tls' * tls}"
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        OUT.mkdir(exist_ok=True)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def command(self, node_id: int) -> list[str]: ...

    @abstractmethod
    def leader_of(self, node_id: int) -> int | None:
        """Returns the leader that this node follows, once the node is ready."""

    @abstractmethod
    def write(self, through: int) -> None:
        """Returns once a write is acknowledged. etcd's client sends it to the node `through`."""

    @abstractmethod
    def fill(self, through: int, count: int) -> None:
        """Makes `count` writes as fast as possible."""

    @abstractmethod
    def applied_index(self, node_id: int) -> int:
        """Returns 0 if the node does not answer."""

    @abstractmethod
    def is_fully_connected(self, node_id: int) -> bool:
        """Returns whether this node is connected to all others."""

    def other_than(self, *node_ids: int) -> int:
        return next(node_id for node_id in self.ports if node_id not in node_ids)

    def terminate(self, node_id: int) -> None:
        self.processes[node_id].terminate()

    def wait_for_exit(self, node_id: int) -> None:
        self.processes[node_id].wait(START_TIMEOUT)

    def start(self, node_id: int) -> None:
        with (OUT / f"{self.directory.name}-{node_id}.err").open("w") as log:
            command = self.command(node_id)
            self.processes[node_id] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def close(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    def agreed_leader(self) -> int:
        leaders: set[int | None] = set()

        def agree() -> bool:
            if self.is_cancelled:
                raise SystemExit
            leaders.clear()
            leaders.update(map(self.leader_of, self.ports))
            return len(leaders) == 1 and None not in leaders

        wait_until(agree, START_TIMEOUT, every=0.1)
        return leaders.pop() or 0


class Raftify(Service):
    """`raftify_cli serve`, and a blocking client that knows all addresses."""

    def __init__(self, size: int, tls: bool, name: str = "raftify") -> None:
        super().__init__(name, size, tls)
        self._addrs = {node_id: f"127.0.0.1:{port}" for node_id, port in self.ports.items()}
        (self.directory / "node.toml").write_text(f"[tls]\ncert = {CERT!r}\nkey = {KEY!r}\nca = {CA!r}\n" * tls)
        self._certificates = TlsConfig(CERT, KEY, CA) if tls else None
        self._stack = ExitStack()
        shared = self._stack.enter_context(kit.connect_blocking(*self._addrs.values(), tls=self._certificates))
        self._values = shared.dict("values")
        self._clients = {
            node_id: self._stack.enter_context(connect_blocking(addr, tls=self._certificates))
            for node_id, addr in self._addrs.items()
        }

    def command(self, node_id: int) -> list[str]:
        peers = ",".join(f"{one}={addr}" for one, addr in self._addrs.items())
        python = os.environ.get("BENCH_PYTHON", sys.executable)
        return [python, "-m", "raftify_ffi.cli", "serve", f"--id={node_id}", f"--peers={peers}", "--config=node.toml"]

    def _status(self, node_id: int, timeout: float = 0.5) -> Status | None:
        try:
            return self._clients[node_id].status(timeout=timeout)
        except RaftError:
            return None

    def applied_index(self, node_id: int) -> int:
        status = self._status(node_id, PROGRESS_TIMEOUT_S)
        return 0 if status is None else status.applied_index

    def is_fully_connected(self, node_id: int) -> bool:
        status = self._status(node_id)
        return status is not None and all(peer.connected for peer in status.peers.values())

    def leader_of(self, node_id: int) -> int | None:
        if (status := self._status(node_id)) is None:
            return None
        is_ready = status.applied_index == status.commit_index and all(one.connected for one in status.peers.values())
        return status.leader_id if is_ready else None

    def write(self, through: int) -> None:
        self._values.set("key", "value")

    def fill(self, through: int, count: int) -> None:
        async def write(values: Any, key: str) -> None:
            for _ in range(count // FILL_CLIENTS):
                await values.set(key, FILL_VALUE)

        async def write_all() -> None:
            async with kit.connect(self._addrs[through], tls=self._certificates) as shared:
                await asyncio.gather(*(write(shared.dict("values"), str(key)) for key in range(FILL_CLIENTS)))

        asyncio.run(write_all())

    def close(self) -> None:
        self._stack.close()
        super().close()


class Etcd(Service):
    """etcd through its JSON gateway. The client has the advantage of talking to a node that survives."""

    def __init__(self, size: int, tls: bool, name: str = "etcd") -> None:
        super().__init__(name, size, tls)
        self.peer_ports = dict(zip(self.ports, free_ports(size)))
        if tls:
            self._context = ssl.create_default_context(cafile=CA)
            self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            self._context.load_cert_chain(CERT, KEY)
        #: The idle connections, by thread and node.
        self._connections: dict[tuple[int, int], http.client.HTTPConnection] = {}

    def _url(self, port: int) -> str:
        return f"http{'s' * self.tls}://127.0.0.1:{port}"

    def command(self, node_id: int) -> list[str]:
        clients, peers = self._url(self.ports[node_id]), self._url(self.peer_ports[node_id])
        cluster = ",".join(f"{one}={self._url(port)}" for one, port in self.peer_ports.items())
        options = [f"name={node_id}", f"initial-cluster={cluster}", "logger=zap", "log-level=error"]
        options += [f"listen-client-urls={clients}", f"advertise-client-urls={clients}"]
        options += [f"listen-peer-urls={peers}", f"initial-advertise-peer-urls={peers}"]
        for side in ("", "peer-") if self.tls else ():
            options += [f"{side}cert-file={CERT}", f"{side}key-file={KEY}", f"{side}trusted-ca-file={CA}"]
        return ["etcd", *(f"--{option}" for option in options)]

    def _connect(self, node_id: int) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection("127.0.0.1", self.ports[node_id], timeout=1, context=self._context)
        return http.client.HTTPConnection("127.0.0.1", self.ports[node_id], timeout=1)

    def _post(self, node_id: int, path: str, body: dict[str, str], timeout: float) -> Any:
        """Returns the reply, or None after a failure."""
        key = threading.get_ident(), node_id
        connection = self._connections.pop(key, None) or self._connect(node_id)
        try:
            connection.request("POST", path, json.dumps(body))
            connection.sock.settimeout(timeout)
            response = connection.getresponse()
            reply = response.read()
        except OSError, http.client.HTTPException:
            connection.close()
            return None
        self._connections[key] = connection
        return json.loads(reply) if response.status == 200 else None

    def leader_of(self, node_id: int) -> int | None:
        status = self._post(node_id, "/v3/maintenance/status", {}, 1)
        members = status and self._post(node_id, "/v3/cluster/member/list", {}, 1)
        names = {member["ID"]: int(member.get("name", 0)) for member in members["members"]} if members else {}
        return (status and names.get(status.get("leader"))) or None

    def write(self, through: int) -> None:
        put = {"key": "a2V5", "value": "dmFsdWU="}
        wait_until(lambda: self._post(through, "/v3/kv/put", put, ETCD_ATTEMPT_S), START_TIMEOUT, every=0.001)

    def fill(self, through: int, count: int) -> None:
        def write(key: int) -> None:
            put = {"key": _base64(str(key)), "value": _base64(FILL_VALUE)}
            for _ in range(count // FILL_CLIENTS):
                wait_until(lambda: self._post(through, "/v3/kv/put", put, START_TIMEOUT), START_TIMEOUT)

        with ThreadPoolExecutor(FILL_CLIENTS) as pool:
            list(pool.map(write, range(FILL_CLIENTS)))

    def applied_index(self, node_id: int) -> int:
        status = self._post(node_id, "/v3/maintenance/status", {}, PROGRESS_TIMEOUT_S)
        return int(status["raftAppliedIndex"]) if status else 0

    def is_fully_connected(self, node_id: int) -> bool:
        with closing(self._connect(node_id)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        return len(re.findall(r"^etcd_network_active_peers\S* 1$", metrics, re.MULTILINE)) == len(self.ports) - 1

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()
        super().close()


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
