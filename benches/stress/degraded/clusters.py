"""Three nodes of a class, the kit, SQL or etcd, with the options that the faults need."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..services import Etcd, Raftify, Service
from .narrow_links import NarrowLinks

HERE = Path(__file__).resolve().parent
SYSTEMS = ["class", "kit", "sql", "etcd"]
SIZE = 3


@dataclass(frozen=True)
class Setup:
    system: str
    #: The name of the directory and the logs.
    name: str
    #: Whether `delay_syncs` works.
    has_slow_syncs: bool = False
    etcd_options: tuple[str, ...] = ()
    #: The proxies between the nodes, if any.
    links: NarrowLinks | None = None
    #: In seconds. Both systems have a default of 1.
    election_timeout: float | None = None

    def launcher(self, node_id: int) -> list[str]:
        return ["./slow_sync", f"sync-{node_id}"] if self.has_slow_syncs else []


class RaftifyCluster(Raftify):
    def __init__(self, setup: Setup) -> None:
        super().__init__(SIZE, tls=False, name=setup.name)
        self._setup = setup
        self.peer_ports = self.ports

    def command(self, node_id: int) -> list[str]:
        python = os.environ.get("BENCH_PYTHON", sys.executable)
        command = [python, str(HERE / "node.py"), self._setup.system, *self._addrs.values(), f"--id={node_id}"]
        if links := self._setup.links:
            command.append(f"--listen=127.0.0.1:{links.listen_ports[node_id]}")
        if timeout := self._setup.election_timeout:
            command.append(f"--election-timeout={timeout}")
        return self._setup.launcher(node_id) + command


class EtcdCluster(Etcd):
    def __init__(self, setup: Setup) -> None:
        super().__init__(SIZE, tls=False, name=setup.name)
        self._setup = setup

    def command(self, node_id: int) -> list[str]:
        command = [*super().command(node_id), "--pre-vote", *self._setup.etcd_options]
        if links := self._setup.links:
            command.append(f"--listen-peer-urls={self._url(links.listen_ports[node_id])}")  # the last one counts
        if timeout := self._setup.election_timeout:
            millis = round(1000 * timeout)
            command += [f"--election-timeout={millis}", f"--heartbeat-interval={millis // 10}"]
        return self._setup.launcher(node_id) + command


@contextmanager
def running(setup: Setup) -> Iterator[Service]:
    service = EtcdCluster(setup) if setup.system == "etcd" else RaftifyCluster(setup)
    with ExitStack() as stack:
        if setup.links:
            stack.enter_context(setup.links.in_front_of(service, service.peer_ports))
        stack.callback(service.close)
        if setup.has_slow_syncs:
            compiler = ["cc", "-pthread", "-o", "slow_sync", str(HERE / "slow_sync.c")]
            subprocess.run(compiler, cwd=service.directory, check=True)
        for node_id in service.ports:
            service.start(node_id)
        service.agreed_leader()
        yield service


def delay_syncs(service: Service, node_id: int, seconds: float) -> None:
    (service.directory / f"sync-{node_id}").write_text(str(round(seconds * 1e6)))
