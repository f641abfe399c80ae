"""Measures the bytes that an SQL node writes for a backup and to catch up, for each byte of its database. Linux only."""

import argparse
import asyncio
import re
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from builds import require_optimised_build

from raftify_ffi import RaftError, RaftServiceClient, kit
from raftify_ffi.testing import free_ports

TIMEOUT_S = 600
#: A row fills one page.
ROWS_PER_MB = 244


class Nodes:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.addrs = {node: f"127.0.0.1:{port}" for node, port in enumerate(free_ports(3), 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int, settings: str = "") -> None:
        (config := self.directory / f"{node}.toml").write_text(f"raft.election_timeout = 3\n{settings}")
        peers = ",".join(f"{one}={addr}" for one, addr in self.addrs.items())
        command = ["-m", "raftify_ffi.cli", "serve", "--sql", f"--id={node}", f"--peers={peers}", f"--config={config}"]
        self.processes[node] = subprocess.Popen(
            [sys.executable, *command], cwd=self.directory, stderr=subprocess.DEVNULL
        )

    def stop(self, node: int) -> None:
        process = self.processes.pop(node)
        process.terminate()
        process.wait()

    def written(self, node: int, counter: str = "write_bytes") -> int:
        """Linux has two counters, and both are too high. `write_bytes` charges a whole folio of up to 2 MiB for one
        changed page, and `wchar` includes what the node sends to the network."""
        return int(re.findall(rf"\b{counter}: (\d+)", Path(f"/proc/{self.processes[node].pid}/io").read_text())[0])

    @asynccontextmanager
    async def settled(self, node: int, index: int) -> AsyncIterator[RaftServiceClient]:
        """Yields a client once the node has applied `index`, and has finished writing."""
        async with RaftServiceClient.connect(self.addrs[node]) as client:
            while True:
                before = self.written(node)
                await asyncio.sleep(2)
                with suppress(RaftError):
                    if (await client.status()).applied_index >= index and self.written(node) - before < 100_000:
                        break
            yield client


async def measure(nodes: Nodes, megabytes: int) -> None:
    def report(what: str, written: int) -> None:
        print(f"{megabytes:>5} MB  {what:<56}{written / megabytes / 1e6:.3f}", flush=True)

    async with RaftServiceClient.connect(*nodes.addrs.values()) as cluster:
        db = kit.SqliteStore.on(cluster)

        async def execute(sql: str) -> int:
            await db.execute(sql, timeout=TIMEOUT_S)
            return (await cluster.status(timeout=TIMEOUT_S)).last_index

        await execute("CREATE TABLE t (n, data)")
        for _ in range(megabytes):
            index = await execute(f"INSERT INTO t VALUES {', '.join(['(2, randomblob(4000))'] * ROWS_PER_MB)}")
        async with nodes.settled(3, index) as client:
            snapshot_index = (await client.snapshot(timeout=TIMEOUT_S)).index
        nodes.stop(3)
        for _ in range(110):
            await asyncio.gather(
                *(db.execute("UPDATE t SET n = n + 1 WHERE rowid = ?", [row + 1]) for row in range(100))
            )
        index = await execute("UPDATE t SET n = 0 WHERE rowid = 1")
        for node in 1, 2:
            async with nodes.settled(node, index) as client:
                before = nodes.written(node)
                await client.backup(nodes.directory / f"backup-{node}")
        report("a backup, on the node", nodes.written(2) - before)

        nodes.start(3)
        async with nodes.settled(3, index) as client:
            source = "a snapshot" if (await client.status()).snapshot_index > snapshot_index + 100 else "the log"
        report(f"a follower that missed 11,000 updates, from {source}", nodes.written(3))

        for node in 3, 2, 1:
            nodes.stop(node)
        for node in 1, 2:
            nodes.start(node, "trailing_entries = 0")
        index = await execute("UPDATE t SET data = randomblob(4000) WHERE rowid % 100 = 0")
        for node in 1, 2:
            async with nodes.settled(node, index) as client:
                await client.snapshot(timeout=TIMEOUT_S)
        nodes.start(3)
        async with nodes.settled(3, index):
            report("a follower that needs a snapshot, with 1% changed", nodes.written(3, "wchar"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("megabytes", type=int, nargs="*", default=[100, 1000])
    require_optimised_build()
    for megabytes in parser.parse_args().megabytes:
        with tempfile.TemporaryDirectory(dir=Path(__file__).parent) as directory:  # /tmp may be in memory
            nodes = Nodes(Path(directory))
            try:
                for node in nodes.addrs:
                    nodes.start(node)
                asyncio.run(measure(nodes, megabytes))
            finally:
                for node in list(nodes.processes):
                    nodes.stop(node)


if __name__ == "__main__":
    main()
