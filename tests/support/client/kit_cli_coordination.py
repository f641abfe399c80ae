"""Helpers that the `test_kit_cli_coordination.py` files share."""

import asyncio
import json

import pytest

from raftify_ffi import kit
from raftify_ffi.cli._app import execute


@pytest.fixture
async def url(raft_cluster):
    return f"raftify://{(await raft_cluster(kit.SharedState, nodes=1)).addrs[1]}/shop"


@pytest.fixture
def cli(url, capsys):
    async def run(line, code=0):
        assert await asyncio.to_thread(execute, ["--endpoints", url, *line.split()]) == code
        out, err = capsys.readouterr()
        return json.loads(out) if out.startswith(("[", "{")) else out, err

    return run
