"""Restores an archive to a cluster of one node, and runs that node."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from raftify_ffi import Raft
from raftify_ffi.testing import free_ports
from support.harness import quick_config, running
from support.polling import TIMEOUT
from support.running.cli_runner import answer, raftify_cli


async def archive_cli(archive: Path, command: str, *args: object) -> CompletedProcess[str]:
    return await asyncio.to_thread(raftify_cli, archive.parent, "archive", command, str(archive), *map(str, args))


@contextlib.asynccontextmanager
async def restored_node(
    archive: Path, into: Path, store: Any, *options: object, node_id: int = 1, port: int | None = None
) -> AsyncIterator[tuple[Raft[Any], dict[str, Any]]]:
    """Yields the node, once it has replayed its log, and the report of `archive restore`."""
    addr = f"127.0.0.1:{port or free_ports(1)[0]}"
    report = answer(await archive_cli(archive, "restore", "--peers", f"{node_id}={addr}", "--into", into, *options))
    raft = Raft.build(node_id, addr, store, quick_config(into))
    async with running([raft]):
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        yield raft, report
