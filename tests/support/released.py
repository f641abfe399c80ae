"""Opens the clusters that releases wrote, in `data/released`.

Each cluster was killed with a snapshot and further entries in its logs. The JSON files beside it hold that release's
answers, in the form of `typed`.
"""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import json
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import directories
from cli_runner import raftify_cli
from cluster import free_addrs
from locations import DATA
from processes import Process
from recorded_library import stored_fields

from raftify_ffi import Config, Raft, Replicated

CLI = [sys.executable, "-m", "raftify_ffi.cli"]
TIMEOUT_S = 60.0


def typed(value: Any) -> Any:
    """Returns a value as JSON that keeps its types and order: 1 differs from 1.0, and a tuple from a list."""
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}"
    if isinstance(value, Replicated):
        return {name: typed(getattr(value, name)) for name in stored_fields(type(value))}
    if dataclasses.is_dataclass(value):
        return {field.name: typed(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, dict):
        return ["dict", *([typed(key), typed(item)] for key, item in value.items())]
    if isinstance(value, (set, frozenset)):
        return [type(value).__name__, *sorted(map(typed, value), key=str)]
    if isinstance(value, (list, tuple)):
        return ["tuple" if isinstance(value, tuple) else "list", *map(typed, value)]
    return repr(value)


def load(path: Path) -> Any:
    return json.loads(path.read_text(encoding="utf-8"))


def unpacked(commit: str, name: str, directory: Path) -> Path:
    return directories.unpack(DATA / "released" / f"{commit}.tar.xz", name, directory)


@contextmanager
def recorded(commit: str, name: str, ports: range, directory: Path) -> Iterator[tuple[Path, dict[int, str]]]:
    """Unpacks a cluster and reserves the ports that are stored in its data. Yields its directory and its members."""
    with directories.addresses(ports=ports):
        yield unpacked(commit, name, directory), members(ports)


def members(ports: range) -> dict[int, str]:
    return {node_id: f"127.0.0.1:{port}" for node_id, port in enumerate(ports, start=1)}


def peer_list(peers: dict[int, str]) -> str:
    return ",".join(f"{node_id}={addr}" for node_id, addr in peers.items())


def restore(backup: Path, log_dir: Path, node_ids: Sequence[int] = (7,)) -> dict[int, str]:
    """Restores a backup as a new cluster, and returns its members."""
    peers = dict(zip(node_ids, free_addrs(len(node_ids))))
    options = ["--peers", peer_list(peers), "--into", str(log_dir)]
    done = raftify_cli(backup.parent, "snapshot", "restore", str(backup), *options)
    assert done.returncode == 0, done.stderr
    return peers


@contextmanager
def serving(log_dir: Path, peers: dict[int, str], options: Sequence[str] = ()) -> Iterator[None]:
    """Runs `raftify_cli serve` for each member, and kills the nodes at the end."""
    with ExitStack() as stack:
        command = [*CLI, "serve", "--peers", peer_list(peers), "--log-dir", str(log_dir), *options]
        nodes = [stack.enter_context(Process([*command, "--id", str(node_id)], log_dir)) for node_id in peers]
        for node in nodes:
            node.wait_for_line("serves at", TIMEOUT_S)
        yield


@asynccontextmanager
async def running(log_dir: Path, peers: dict[int, str], store: Callable[[int], Any]) -> AsyncIterator[list[Raft[Any]]]:
    """Runs the members in this process. `store` returns the store for a node id."""
    config = Config(log_dir=str(log_dir))
    async with AsyncExitStack() as stack:
        nodes = [Raft.build(node_id, addr, store(node_id), config, peers) for node_id, addr in peers.items()]
        for node in nodes:
            await stack.enter_async_context(node)
        for node in nodes:
            await node.read(lambda _: None, timeout=TIMEOUT_S)
        yield nodes


@contextmanager
def running_in_thread(log_dir: Path, peers: dict[int, str], store: Callable[[int], Any]) -> Iterator[None]:
    """Like `running`, for tests with blocking clients."""
    started, stop = Future[None](), Future[None]()

    async def run() -> None:
        async with running(log_dir, peers, store):
            started.set_result(None)
            await asyncio.wrap_future(stop)

    with ThreadPoolExecutor(1) as thread:
        ended = thread.submit(asyncio.run, run())
        try:
            wait([started, ended], return_when=FIRST_COMPLETED)
            if not ended.done():
                yield
        finally:
            stop.set_result(None)
            ended.result()
