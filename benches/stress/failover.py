"""Kills the leader with SIGKILL while a Python client writes, and measures the longest pause between two writes.

raftify_ffi and etcd both run with their default settings. The etcd clusters mostly wait, so they run concurrently.
Ours run afterwards, one at a time.
"""

from __future__ import annotations

import http.client
import itertools
import json
import os
import random
import shutil
import ssl
import statistics
import subprocess
import sys
import threading
import time
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

from cluster import DATA, OUT, START_TIMEOUT, make, wait_until

from raftify_ffi import RaftError, TlsConfig, connect_blocking, kit
from raftify_ffi.testing import free_ports

from .report import Report

#: The number of nodes, and whether they use TLS.
VARIANTS = [(3, False), (3, True), (5, False), (5, True)]
CERT, KEY, CA = (str(OUT / "tls" / name) for name in ("node.pem", "node-key.pem", "ca.pem"))
#: The wait before each round, in which a client connects directly to the new leader.
SETTLE_S = 0.25
#: The kill comes at a random moment within this time, which is one of etcd's heartbeat intervals.
KILL_WITHIN_S = 0.1
#: etcd loses a write that it forwarded to the dead leader, and reports that only after 7 s. So its client retries early.
ETCD_ATTEMPT_S = 0.05


class Service(ABC):
    """A cluster of server processes, and a client."""

    def __init__(self, name: str, size: int, tls: bool) -> None:
        self.tls = tls
        self.is_cancelled = False
        self.ports = dict(enumerate(free_ports(size), start=1))
        self.directory = DATA / f"failover-{name}-{size}{'-tls' * tls}"
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def command(self, node_id: int) -> list[str]: ...

    @abstractmethod
    def leader_of(self, node_id: int) -> int | None:
        """Returns the leader that this node follows, once the node is ready."""

    @abstractmethod
    def write(self, leader: int) -> None:
        """Returns once a write is acknowledged. `leader` is the node that is killed in this round."""

    def start(self, node_id: int) -> None:
        with (OUT / f"{self.directory.name}-{node_id}.err").open("w") as log:
            command = self.command(node_id)
            self._processes[node_id] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def close(self) -> None:
        for process in self._processes.values():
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

    def pause_after_a_kill(self) -> float:
        leader = self.agreed_leader()
        time.sleep(SETTLE_S)
        self.write(leader)
        victim = self._processes[leader]
        threading.Timer(random.uniform(0, KILL_WITHIN_S), victim.kill).start()
        acknowledged, is_dead = [time.perf_counter()], False
        while not is_dead:  # the last write begins after the death
            is_dead = victim.poll() is not None
            self.write(leader)
            acknowledged.append(time.perf_counter())
        self.start(leader)
        return max(later - earlier for earlier, later in itertools.pairwise(acknowledged))

    def pauses(self, kills: int) -> list[float]:
        with closing(self):
            for node_id in self.ports:
                self.start(node_id)
            return [self.pause_after_a_kill() for _ in range(kills)]


class Raftify(Service):
    """`raftify_cli serve`, and a blocking client that knows all addresses."""

    def __init__(self, size: int, tls: bool) -> None:
        super().__init__("raftify", size, tls)
        self._addrs = {node_id: f"127.0.0.1:{port}" for node_id, port in self.ports.items()}
        (self.directory / "node.toml").write_text(f"[tls]\ncert = {CERT!r}\nkey = {KEY!r}\nca = {CA!r}\n" * tls)
        self._certificates = TlsConfig(CERT, KEY, CA) if tls else None
        self._stack = ExitStack()
        shared = self._stack.enter_context(kit.connect_blocking(*self._addrs.values(), tls=self._certificates))
        self._values = shared.dict("values")

    def command(self, node_id: int) -> list[str]:
        peers = ",".join(f"{one}={addr}" for one, addr in self._addrs.items())
        python = os.environ.get("BENCH_PYTHON", sys.executable)
        return [python, "-m", "raftify_ffi.cli", "serve", f"--id={node_id}", f"--peers={peers}", "--config=node.toml"]

    def leader_of(self, node_id: int) -> int | None:
        try:
            with connect_blocking(self._addrs[node_id], tls=self._certificates) as client:
                status = client.status(timeout=0.5)
        except RaftError:
            return None
        is_ready = status.applied_index == status.commit_index and all(one.connected for one in status.peers.values())
        return status.leader_id if is_ready else None

    def write(self, leader: int) -> None:
        self._values.set("key", "value")

    def close(self) -> None:
        self._stack.close()
        super().close()


class Etcd(Service):
    """etcd through its JSON gateway. The client has the advantage of talking to a node that survives."""

    def __init__(self, size: int, tls: bool) -> None:
        super().__init__("etcd", size, tls)
        self._peer_ports = dict(zip(self.ports, free_ports(size)))
        self._context = ssl.create_default_context(cafile=CA)
        self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self._context.load_cert_chain(CERT, KEY)
        self._connections: dict[int, http.client.HTTPConnection] = {}

    def _url(self, port: int) -> str:
        return f"http{'s' * self.tls}://127.0.0.1:{port}"

    def command(self, node_id: int) -> list[str]:
        clients, peers = self._url(self.ports[node_id]), self._url(self._peer_ports[node_id])
        cluster = ",".join(f"{one}={self._url(port)}" for one, port in self._peer_ports.items())
        options = [f"name={node_id}", f"initial-cluster={cluster}", "logger=zap", "log-level=error"]
        options += [f"listen-client-urls={clients}", f"advertise-client-urls={clients}"]
        options += [f"listen-peer-urls={peers}", f"initial-advertise-peer-urls={peers}"]
        for side in ("", "peer-") if self.tls else ():
            options += [f"{side}cert-file={CERT}", f"{side}key-file={KEY}", f"{side}trusted-ca-file={CA}"]
        return ["etcd", *(f"--{option}" for option in options)]

    def _post(self, node_id: int, path: str, body: dict[str, str], timeout: float) -> Any:
        """Returns the reply, or None after a failure."""
        connection = self._connections.pop(node_id, None) or (
            http.client.HTTPSConnection("127.0.0.1", self.ports[node_id], timeout=1, context=self._context)
            if self.tls
            else http.client.HTTPConnection("127.0.0.1", self.ports[node_id], timeout=1)
        )
        try:
            connection.request("POST", path, json.dumps(body))
            connection.sock.settimeout(timeout)
            response = connection.getresponse()
            reply = response.read()
        except (OSError, http.client.HTTPException):
            connection.close()
            return None
        self._connections[node_id] = connection
        return json.loads(reply) if response.status == 200 else None

    def leader_of(self, node_id: int) -> int | None:
        status = self._post(node_id, "/v3/maintenance/status", {}, 1)
        members = status and self._post(node_id, "/v3/cluster/member/list", {}, 1)
        names = {member["ID"]: int(member.get("name", 0)) for member in members["members"]} if members else {}
        return (status and names.get(status.get("leader"))) or None

    def write(self, leader: int) -> None:
        survivor = next(node_id for node_id in self.ports if node_id != leader)
        put = {"key": "a2V5", "value": "dmFsdWU="}
        wait_until(lambda: self._post(survivor, "/v3/kv/put", put, ETCD_ATTEMPT_S), START_TIMEOUT, every=0.001)

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()
        super().close()


def run(report: Report, quick: bool, kills: int | None = None) -> None:
    count = kills or (5 if quick else 100)
    subprocess.run(make("raftify_c", "certificates"), check=True)
    etcd: dict[tuple[int, bool], list[float]] = {}
    if shutil.which("etcd"):
        clusters = [Etcd(size, tls) for size, tls in VARIANTS]
        with ThreadPoolExecutor(len(clusters)) as pool:
            try:
                etcd = dict(zip(VARIANTS, pool.map(lambda cluster: cluster.pauses(count), clusters)))
            finally:  # after Ctrl-C, the pool must not wait for the remaining kills
                for cluster in clusters:
                    cluster.is_cancelled = True
    else:
        print("bench: etcd is not installed, so failover is measured without it", file=sys.stderr)
    for size, tls in VARIANTS:
        ours, theirs = Raftify(size, tls).pauses(count), etcd.get((size, tls))
        variant = f"{size} nodes{', TLS' * tls}"
        name = f"kill -9 of the leader, {count} times, {variant}"
        for label, summary, goal in (("median", statistics.median, 0.05), ("worst", max, 0.2)):
            report.figure(name, f"{label} pause", 1000 * summary(ours), "ms")
            if theirs:
                report.figure(name, f"{label} pause of etcd", 1000 * summary(theirs), "ms")
                report.figure(name, f"{label} pause, relative to etcd", summary(ours) / summary(theirs), below=goal)
        report.series("failover", f"raftify_ffi, {variant}", ours)
        report.series("failover", f"etcd, {variant}", theirs)
