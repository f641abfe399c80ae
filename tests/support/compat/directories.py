"""Data directories of a whole cluster as one version wrote them, for later versions to open.
`cd tests; python -m support.compat.directories` records the current ones.

An archive holds the cluster twice: closed in order (`closed`) and killed (`kill`). It has three
voters and a learner, one of them with LMDB, each with its directory. `expected.json` has the state
that was acknowledged.
"""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from raftify_ffi import ApplyError, InitialRole, Peer, Peers, Raft, RaftServiceClient
from support.harness import quick_config
from support.locations import DATA
from support.running.processes import RECORDED_PORTS

RECORDED: Final = DATA / "directories"
ENDS: Final = ("closed", "kill")
#: Members know each other by address, so the nodes of an archive run at the addresses where they
#: were recorded. The first port is a lock: the program that listens there may run them.
_TURN, *_MEMBERS = RECORDED_PORTS
ADDRESSES: Final = {node_id: f"127.0.0.1:{port}" for node_id, port in enumerate(_MEMBERS, start=1)}
LEARNER: Final = 4
ENGINES: Final = {1: "segment", 2: "segment", 3: "lmdb", 4: "segment"}


class Numbered:
    """A table that counts its commands. Recorded directories were written for it, so it must not
    change."""

    def __init__(self) -> None:
        self.data: dict[str, Any] = {}
        self.count = 0

    def apply(self, command: bytes) -> bytes:
        key, value = json.loads(command)
        if value is None:
            raise ValueError("no value")
        self.data[key] = value
        self.count += 1
        return f"{key}#{self.count}".encode()

    def snapshot(self) -> bytes:
        return json.dumps(self.state(), sort_keys=True).encode()

    def restore(self, snapshot: bytes) -> None:
        self.data, self.count = json.loads(snapshot)

    def state(self) -> list[Any]:
        return [self.data, self.count]


def members(directory: Path) -> dict[int, Raft[Numbered]]:
    """Returns the nodes of these directories, or those that are going to fill them."""
    peers = Peers(
        {n: Peer(addr, InitialRole.LEARNER if n == LEARNER else InitialRole.VOTER) for n, addr in ADDRESSES.items()}
    )
    return {
        n: Raft.build(
            n,
            addr,
            Numbered(),
            quick_config(directory, log_engine=ENGINES[n], snapshot_entries=0, snapshot_bytes=0, trailing_entries=50),
            peers,
        )
        for n, addr in ADDRESSES.items()
    }


@contextmanager
def addresses(patience: float = 100.0, ports: Iterable[int] = _MEMBERS) -> Iterator[None]:
    """Reserves the members' addresses for one program of this machine at a time. Other programs
    wait here for their turn."""
    until = time.monotonic() + patience
    with _listen(_TURN, until):
        for port in ports:
            _listen(port, until).close()
        yield


def _listen(port: int, until: float) -> socket.socket:
    while True:
        try:
            return socket.create_server(("127.0.0.1", port))
        except OSError as error:
            if time.monotonic() > until:
                raise AssertionError(
                    f"127.0.0.1:{port}: {error.strerror}, for longer than a test takes; recorded members can only be reached there: "
                    f"end the program that listens (ss -ltnp 'sport = :{port}'), then run this again"
                ) from error
            time.sleep(0.1)


def unpack(archive: Path, name: str, directory: Path) -> Path:
    """Unpacks one cluster of an archive, and returns its folder."""
    with tarfile.open(archive) as packed:
        packed.extractall(directory, [one for one in packed if one.name.startswith(f"released/{name}")])
    return directory / "released" / name


# ---- recording -------------------------------------------------------------------------------------------------------------------------


def command(key: str, value: object) -> bytes:
    return json.dumps([key, value]).encode()


async def fill(directory: Path, end: str) -> None:
    """Writes something of everything that a log and a snapshot can hold."""
    nodes = members(directory)
    await asyncio.gather(*(node.run() for node in nodes.values()))
    await nodes[1].wait_for(leader=True, timeout=60)
    for i in range(300):
        await nodes[1 + i % 3].propose(command(f"k{i % 170}", "v" * (i % 97) + str(i)))
    await nodes[1].members.add(5, "127.0.0.1:1", learner=True)
    await nodes[1].members.remove(5)
    async with RaftServiceClient.connect(ADDRESSES[2], session=True) as client:
        for i in range(40):
            await client.propose(command(f"s{i}", i))
            if i == 20:
                # The snapshot is taken while a session is open, and the log continues behind it.
                await asyncio.gather(*(node.snapshot() for node in nodes.values()))
    try:
        await nodes[1].propose(command("refused", None))
    except ApplyError:
        pass
    await nodes[2].propose(command("large", "x" * 300_000))
    state = await nodes[1].read(Numbered.state)
    for node in nodes.values():
        await node.wait_for(applied=nodes[1].status.applied_index, timeout=60)
    (directory / "expected.json").write_text(json.dumps(state), encoding="utf-8")
    if end == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    await asyncio.gather(*(node.close() for node in nodes.values()))


def record() -> None:
    version = subprocess.check_output(["git", "rev-parse", "--short=7", "HEAD"], cwd=RECORDED.parent, text=True).strip()
    archive = RECORDED / f"{version}.tar.xz"
    with tempfile.TemporaryDirectory() as made, addresses():
        for end in ENDS:
            (directory := Path(made, end)).mkdir()
            # The cluster has a process of its own, so that it can be killed.
            ended = subprocess.run([sys.executable, "-m", __spec__.name, str(directory), end]).returncode
            assert ended == (-signal.SIGKILL if end == "kill" else 0), f"{end}: ended with {ended}"
        with tarfile.open(archive, "w:xz", format=tarfile.GNU_FORMAT) as packed:
            packed.add(made, "released")
    print(f"{archive}: {archive.stat().st_size} bytes")


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            record()
        case [directory, end]:
            asyncio.run(fill(Path(directory), end))
