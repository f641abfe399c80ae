"""Opens the clusters that releases wrote, in `data/released`.

Each cluster was killed with a snapshot and further entries in its logs. The JSON files beside it hold that release's
answers, in the form of `typed`.
"""

import asyncio
import dataclasses
import enum
import json
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any

from raftify_ffi import RaftServiceClient, Replicated
from support.compat import directories
from support.compat.recorded_library import stored_fields
from support.harness import QUICK_ELECTIONS, ProcessCluster, free_addrs, nodes_at, peer_list, serve
from support.locations import DATA
from support.running.cli_runner import raftify_cli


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


def restore(backup: Path, log_dir: Path, node_ids: Sequence[int] = (7,)) -> dict[int, str]:
    """Restores a backup as a new cluster, and returns its members."""
    peers = dict(zip(node_ids, free_addrs(len(node_ids))))
    options = ["--peers", peer_list(peers), "--into", str(log_dir)]
    done = raftify_cli(backup.parent, "snapshot", "restore", str(backup), *options)
    assert done.returncode == 0, done.stderr
    return peers


@asynccontextmanager
async def deployed(
    release: ModuleType, log_dir: Path, peers: dict[int, str], **settings: Any
) -> AsyncIterator[RaftServiceClient]:
    """Runs a single node of a release's `App`, and yields its client."""
    node = nodes_at(log_dir, peers, lambda _: release.App(), raft_config=QUICK_ELECTIONS, **settings)
    async with node as (raft,), RaftServiceClient.connect(raft.addr) as client:
        yield client
        assert raft.status.error is None


def serving(log_dir: Path, peers: dict[int, str], options: Sequence[str] = ()) -> ProcessCluster:
    """Returns a cluster of `raftify_cli serve` on these members' directories."""
    return ProcessCluster(log_dir, serve("--log-dir", str(log_dir), *options), peers)


@contextmanager
def running_in_thread(log_dir: Path, peers: dict[int, str], store: Callable[[int], Any]) -> Iterator[None]:
    """Like `nodes_at`, for tests with blocking clients."""
    started, stop = Future[None](), Future[None]()

    async def run() -> None:
        async with nodes_at(log_dir, peers, store):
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
