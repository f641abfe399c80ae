"""Commands do not wait for a node that has gone silent, unless they report on every member."""

import asyncio
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftify_ffi.cli._cluster import first_alive
from raftify_ffi.testing import RaftClusters
from support.plugins.leader_failures import Failure
from support.running.cli_runner import raftify_cli
from support.sql.clusters import stores

NEVER_S = 86_400


async def test_an_address_that_ignores_connection_attempts_is_tried_last() -> None:
    with ExitStack() as stack:
        silent, alive = (stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=n)) for n in (0, 8))
        for _ in range(3):  # once its backlog is full, the kernel drops further attempts
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(silent.getsockname())
        addrs = [f"127.0.0.1:{one.getsockname()[1]}" for one in (silent, alive)]
        assert await first_alive(addrs, NEVER_S) == addrs[::-1]


@pytest.mark.deep
async def test_commands_continue_without_the_first_address(
    raft_cluster: RaftClusters, tmp_path: Path, failure: Failure
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    old, followers = cluster.leader, cluster.followers
    addrs = ",".join(node.raft.addr for node in (old, *followers))
    await failure.fail(old)
    await cluster.wait_settled()
    for command, arguments in [
        ("sql", ["CREATE TABLE t (v)"]),
        ("leader show", []),
        ("quota show", []),
        ("quota set", ["1GiB"]),
        ("snapshot save", [str(tmp_path / "backup")]),
        ("member remove", [str(old.id)]),
        ("leader transfer", []),
    ]:
        done = await asyncio.to_thread(
            raftify_cli, tmp_path, *command.split(), f"--timeout={NEVER_S}", addrs, *arguments
        )
        assert done.returncode == 0, (command, done.stderr)
