"""Helpers that the `test_monitoring_port.py` files share."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from raftify_ffi import Raft
from raftify_ffi._monitor import port
from support.node.monitoring_requests import wait_for_status
from support.polling import TIMEOUT

SECRET = "s3cret"


@asynccontextmanager
async def monitored(raft: Raft[Any]) -> AsyncIterator[str]:
    """Opens the port of a running node, and yields its address."""
    await raft.wait_for(ready=True, timeout=TIMEOUT)
    opened = port.MonitoringPort(raft, "127.0.0.1:0")
    opened.is_starting = False
    try:
        yield f"127.0.0.1:{opened.server_port}"
    finally:
        await opened.close()


def samples(text: str) -> dict[str, float]:
    """Returns the samples without their common prefix and their `node_id` label."""
    found = re.findall(r'^raftify_(\w+)\{node_id="\d+",?(.*)\} (\S+)$', text, re.MULTILINE)
    values = {f"{name} {labels}".strip(): float(value) for name, labels, value in found}
    assert len(values) == len(found), "a series occurs twice"
    return values


async def scrape(addr: str, part: str = "raftify_queues") -> str:
    return await asyncio.to_thread(wait_for_status, addr, "/metrics", 200, part)
