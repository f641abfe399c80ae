"""Queries that take long, or never end. Their callers get an error that says what to do, and everybody else is
served. Each query here runs until the test lets it go. How long it takes does not follow from its arguments, as it
should, so none is asked twice with the same ones where it may have been quick."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Raft,
    RaftServiceClient,
    Refused,
)
from raftify_ffi._apply.query_ticket import SLOW_QUERY_ADVICE
from support.harness import nodes_in_one_loop, wait_settled
from support.node.slow_queries import Gate, Purse
from support.node.slow_queries import gate as gate
from support.polling import TIMEOUT


@asynccontextmanager
async def clients_of(rafts: list[Raft[Any]]) -> AsyncIterator[list[RaftServiceClient]]:
    """Connects a client to each node. It knows the others, too."""
    addrs = [raft.addr for raft in rafts]
    clients = [RaftServiceClient.connect(*addrs[at:], *addrs[:at]) for at in range(len(addrs))]
    yield clients
    for client in clients:
        await client.close()


async def test_nobody_else_is_held_up_by_a_query_that_takes_long(
    tmp_path: Path, gate: Gate, caplog: pytest.LogCaptureFixture
) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Purse, hung_program=0.5) as rafts, clients_of(rafts) as clients:
        leader = await wait_settled(rafts)
        term = leader.status.term
        await leader.call(Purse.put, 0)
        slow = [asyncio.create_task(client.within(TIMEOUT).call(Purse.slow)) for client in clients]
        await gate.wait_for()
        done = 1
        for raft, client in zip(rafts, clients, strict=True):
            for caller in (raft, client):
                done += 1
                assert await caller.within(TIMEOUT).call(Purse.put, done) == done
                assert await caller.within(TIMEOUT).call(Purse.count) == done
        for task in slow:
            with pytest.raises(
                Refused, match=f"Purse.slow was abandoned, because it blocked commands .*; {SLOW_QUERY_ADVICE}"
            ) as told:
                await task
            assert (told.value.code, told.value.committed, told.value.retryable) == ("raftify.given_up", False, False)
        assert "commands waited 0.5 s for the query Purse.slow" in caplog.text
        assert (leader.status.role, leader.status.term) == ("leader", term), "the leader stays"
        gate.opened.set()
        for raft in rafts:
            assert await raft.read(lambda purse: purse.coins, timeout=TIMEOUT) == [0, *range(2, done + 1)]
