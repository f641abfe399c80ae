"""How many clients a node accepts, and what further ones are told."""

import asyncio
import resource
import sys
from contextlib import AsyncExitStack

import pytest

from raftify_ffi import RaftError, RaftServiceClient
from raftify_ffi.cli._cluster import CONNECTION_LIMIT_ADVICE
from raftify_ffi.cli._exit import CliError, ExitCode
from raftify_ffi.cli._status import View
from support.harness import ProcessCluster, serve
from support.plugins.deadlines import growing_timeouts, times_out
from support.running.cli_runner import raftify_cli, status_of
from support.running.processes import CLI


def serve_with(ulimit):
    return serve(cli=["sh", "-c", f'ulimit {ulimit} && exec "$@"', "sh", *CLI])


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has prlimit")
def test_serve_raises_its_limit_on_open_files(tmp_path):
    with ProcessCluster(tmp_path, serve_with("-S -n 256"), 1) as cluster:
        soft, hard = resource.prlimit(cluster.leader().process.pid, resource.RLIMIT_NOFILE)
        assert soft == min(hard, 65_536)


async def test_health_and_clients_name_the_limit_of_a_full_node(tmp_path):
    with ProcessCluster(tmp_path, serve_with("-n 128"), 1) as cluster:
        addr = cluster.addrs[1]
        async with AsyncExitStack() as clients:
            for _ in range(64):
                client = await clients.enter_async_context(RaftServiceClient.connect(addr))
                await client.status()

            refused = await clients.enter_async_context(RaftServiceClient.connect(addr))
            await times_out(lambda timeout: refused.query(b"", timeout=timeout), RaftError, "its limit of.*ulimit -n")
            for timeout in growing_timeouts(0.5):
                done = await asyncio.to_thread(raftify_cli, tmp_path, "health", addr, "--timeout", str(timeout))
                if "has reached its limit of" in done.stderr:
                    break
            assert "ulimit -n" in done.stderr and "hung" not in done.stderr


async def test_a_port_that_closes_every_connection_may_be_a_proxy_or_another_service():
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
        addr = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with RaftServiceClient.connect(addr) as client:
            advice = "behind a proxy.*another service.*limit of connections"
            await times_out(lambda timeout: client.query(b"", timeout=timeout), RaftError, advice)


def test_full_nodes_are_not_reported_as_a_lost_majority():
    full = CliError(f"this node has reached its limit; {CONNECTION_LIMIT_ADVICE}", ExitCode.NO_CONNECTION)
    is_healthy, reason = View({"n:1": full, "n:2": full, "n:3": status_of(3)}).judge()
    assert not is_healthy and "3/3 voters up" in reason and "its limit" in reason and "recover" not in reason
