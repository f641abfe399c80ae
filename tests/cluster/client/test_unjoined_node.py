"""A node that has not joined a cluster must not answer for it. Its own list of peers is all that it knows."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftify_ffi import NoLeader, Raft, RaftServiceClient, Role
from raftify_ffi.cli._exit import ExitCode
from support.harness import free_addrs, one_node, quick_config
from support.plugins.deadlines import growing_timeouts, times_out
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, failure, raftify_cli
from support.state_machines.stores import KeyValue


class Nodes(NamedTuple):
    #: Node 4, whose peers suggest that it is a member.
    unjoined: Raft[Any]
    member: Raft[Any]


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[Nodes]:
    async with one_node(tmp_path, KeyValue()) as member:
        await member.propose(b"a=1")
        (addr,) = free_addrs(1)
        async with Raft.build(4, addr, KeyValue(), quick_config(tmp_path), {4: addr, 1: member.addr}) as unjoined:
            await until(lambda: unjoined.status.error)
            yield Nodes(unjoined, member)


async def test_a_client_prefers_a_member_to_the_first_address(nodes: Nodes, tmp_path: Path) -> None:
    def connect() -> RaftServiceClient:
        return RaftServiceClient.connect(nodes.unjoined.addr, *free_addrs(1), nodes.member.addr)

    async with connect() as client:
        assert (await client.status(timeout=TIMEOUT)).voters == (1,)
    async with connect() as client:
        assert json.loads(await client.get_peers(timeout=TIMEOUT))["peers"] == {"1": nodes.member.addr}
    async with connect() as client:
        assert "node-1" in (await client.snapshot()).path
    async with connect() as client:
        assert (await client.backup(tmp_path / "backup")).size > 0


async def test_a_node_that_has_not_joined_answers_only_for_itself(nodes: Nodes) -> None:
    for others in ([], free_addrs(1)):
        async with RaftServiceClient.connect(nodes.unjoined.addr, *others) as client:
            assert (await client.status(timeout=TIMEOUT)).role is Role.WAITING
    async with RaftServiceClient.connect(nodes.unjoined.addr) as client:
        await client.status(timeout=TIMEOUT)
        reason = r"node 4 at .* has not joined a cluster"
        await times_out(lambda timeout: client.get_peers(timeout=timeout), NoLeader, reason, first=1.0)


@pytest.mark.parametrize(
    "command",
    [
        "member replace 9 4 ADDR",
        "leader show",
        *(
            pytest.param(command, marks=pytest.mark.deep)
            for command in ("member list", "member remove 9", "quota show", "version show", "verify", "acknowledge")
        ),
    ],
)
async def test_commands_fail_if_no_member_answers(nodes: Nodes, tmp_path: Path, command: str) -> None:
    await nodes.member.close()
    words = f"{command} --endpoints ADDR".replace("ADDR", nodes.unjoined.addr).split()
    for timeout in growing_timeouts(3.0):
        done = await asyncio.to_thread(raftify_cli, tmp_path, *words, "--timeout", str(timeout))
        if "has not joined a cluster" in done.stderr:
            break
    assert "has not joined a cluster" in failure(done, ExitCode.UNHEALTHY)


async def test_replace_does_not_take_a_learner_for_a_replacement(nodes: Nodes, tmp_path: Path) -> None:
    (absent,) = free_addrs(1)
    await nodes.member.members.add(5, absent, learner=True)
    endpoints = f"{nodes.unjoined.addr},{nodes.member.addr}"
    replace = ("member", "replace", endpoints, "9", "5", absent)
    for timeout in growing_timeouts(3.0):
        done = await asyncio.to_thread(raftify_cli, tmp_path, *replace, "--timeout", str(timeout))
        if "still a learner" in failure(done, ExitCode.TIMEOUT):
            break
    listed = answer(await asyncio.to_thread(raftify_cli, tmp_path, "member", "list", endpoints))
    assert [(one["id"], one["kind"]) for one in listed["members"]] == [(1, "voter"), (5, "learner")]
