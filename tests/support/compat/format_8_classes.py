"""Records the classes that library format 9 changes, as release 0.8.0 ran them. `cluster/compat/test_format_8_classes.py` opens them.

Run `python -m support.compat.format_8_classes` in `tests/`, with that release installed. Each class gets a single node that
is killed without a snapshot, a backup if it can take one, and a JSON file with the outcomes of its calls and its state.
"""

import asyncio
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from raftify_ffi import RaftServiceClient, __version__
from support.compat import directories
from support.locations import DATA, PROGRAMS
from support.programs.format_8_node import CALLS, Archive, Calendar, OldCalendar, outcomes

ARCHIVE = DATA / "format_8_classes.tar.xz"
PORTS = range(28434, 28435)
PEERS = {1: f"127.0.0.1:{PORTS[0]}"}


@asynccontextmanager
async def killed_afterwards(cls: Any, log_dir: Path) -> AsyncIterator[RaftServiceClient]:
    arguments = [sys.executable, str(PROGRAMS / "format_8_node.py"), cls.__name__, "1", str(log_dir), PEERS[1]]
    with subprocess.Popen(arguments) as node:  # noqa: ASYNC220
        try:
            async with RaftServiceClient.connect(PEERS[1]) as client:
                yield client
        finally:
            node.kill()


async def record(cls: Any, directory: Path) -> None:
    if cls is Calendar:
        async with killed_afterwards(OldCalendar, directory / "logs") as client:
            await client.call(OldCalendar.plan, "America/New_York")

    async with killed_afterwards(cls, directory / "logs") as client:
        if cls is Calendar:
            await client.set_version(2)
        expected = {"outcomes": await outcomes(PEERS[1], cls), "state": await client.call(cls.everything)}
        expected["format"] = (await client.status()).format.active
    (directory / "expected.json").write_text(json.dumps(expected, indent=1))

    if cls is not Archive:
        copy = shutil.copytree(directory / "logs", directory / "copy")
        async with killed_afterwards(cls, copy) as client:
            await client.call(cls.everything)
            await client.backup(directory / "backup.snapshot")
        shutil.rmtree(copy)


if __name__ == "__main__":
    assert __version__ == "0.8.0"
    with tempfile.TemporaryDirectory() as made, directories.addresses(ports=PORTS):
        for recorded in CALLS:
            asyncio.run(record(recorded, Path(made, recorded.__name__)))
        with tarfile.open(ARCHIVE, "w:xz", format=tarfile.GNU_FORMAT) as packed:
            packed.add(made, "released")
