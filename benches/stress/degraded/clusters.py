"""Three nodes of a class, the kit, SQL or etcd, with the options that the faults need."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..services import Etcd, Raftify, Service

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

    def launcher(self, node_id: int) -> list[str]:
        return ["./slow_sync", f"sync-{node_id}"] if self.has_slow_syncs else []


class RaftifyCluster(Raftify):
    def __init__(self, setup: Setup) -> None:
        super().__init__(SIZE, tls=False, name=setup.name)
        self._setup = setup

    def command(self, node_id: int) -> list[str]:
        python = os.environ.get("BENCH_PYTHON", sys.executable)
        command = [python, str(HERE / "node.py"), self._setup.system, *self._addrs.values(), f"--id={node_id}"]
        return self._setup.launcher(node_id) + command


class EtcdCluster(Etcd):
    def __init__(self, setup: Setup) -> None:
        super().__init__(SIZE, tls=False, name=setup.name)
        self._setup = setup

    def command(self, node_id: int) -> list[str]:
        command = [*super().command(node_id), "--pre-vote", *self._setup.etcd_options]
        return self._setup.launcher(node_id) + command


@contextmanager
def running(setup: Setup) -> Iterator[Service]:
    service = EtcdCluster(setup) if setup.system == "etcd" else RaftifyCluster(setup)
    with closing(service):
        if setup.has_slow_syncs:
            compiler = ["cc", "-pthread", "-o", "slow_sync", str(HERE / "slow_sync.c")]
            subprocess.run(compiler, cwd=service.directory, check=True)
        for node_id in service.ports:
            service.start(node_id)
        service.agreed_leader()
        yield service


def delay_syncs(service: Service, node_id: int, seconds: float) -> None:
    (service.directory / f"sync-{node_id}").write_text(str(round(seconds * 1e6)))
