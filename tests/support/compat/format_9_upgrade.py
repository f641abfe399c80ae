"""Records a datastore's migration, as release 0.9.0 ran it. `cluster/compat/test_format_9_upgrade.py` replays it.

Run `python -m support.compat.format_9_upgrade BIN` in `tests/`, where BIN has the `python` and `raftify_cli` of that release. It
records a killed node without the snapshot of the migration, an archive whose base backup precedes it, and the state as JSON.
"""

import asyncio
import json
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftify_ffi import RaftServiceClient
from support.compat import directories
from support.locations import DATA, PROGRAMS
from support.polling import TIMEOUT
from support.programs.format_9_node import OldVault, Vault

ARCHIVE = DATA / "format_9_upgrade.tar.xz"
PORTS = range(28434, 28435)
PEERS = {1: f"127.0.0.1:{PORTS[0]}"}


@contextmanager
def killed_afterwards(programs: Path, cls: type, log_dir: Path) -> Iterator[None]:
    with subprocess.Popen(
        [programs / "python", PROGRAMS / "format_9_node.py", cls.__name__, log_dir, PEERS[1]]
    ) as node:
        try:
            yield
        finally:
            node.kill()


async def archive(programs: Path, directory: Path) -> None:
    arguments = [programs / "raftify_cli", "archive", "run", "--once", PEERS[1], directory]
    await asyncio.to_thread(subprocess.run, arguments, check=True)


async def record(programs: Path, directory: Path) -> None:
    logs = directory / "logs"
    with killed_afterwards(programs, OldVault, logs):
        async with RaftServiceClient.connect(PEERS[1]) as client:
            await client.within(TIMEOUT).call(OldVault.fill)
        await archive(programs, directory / "archive")

    with killed_afterwards(programs, Vault, logs):
        async with RaftServiceClient.connect(PEERS[1]) as client:
            await client.set_version(2, timeout=TIMEOUT)
            state, status = await client.call(Vault.everything), await client.status()
            expected = {"format": status.format.active, "index": status.applied_index, "state": state}
            await client.call(Vault.fill)  # the next base backup follows this
        await archive(programs, directory / "archive")

    (directory / "expected.json").write_text(json.dumps(expected, indent=1))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as made, directories.addresses(ports=PORTS):
        asyncio.run(record(Path(sys.argv[1]), Path(made, "vault")))
        with tarfile.open(ARCHIVE, "w:xz", format=tarfile.GNU_FORMAT) as packed:
            packed.add(made, "released")
