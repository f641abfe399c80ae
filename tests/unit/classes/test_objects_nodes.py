"""State machines that are classes, on real nodes: what a command comes to follows from the state and its entry alone."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    ApplyError,
    Closed,
    InvalidArgument,
    ProposalTooLarge,
    Raft,
    RaftServiceClient,
    RaftTimeout,
    Refused,
    Replicated,
    command,
)
from support.harness import free_addrs, one_node, quick_config
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT
from support.state_machines.accounts import Accounts
from support.state_machines.stores import KeyValue


async def test_arguments_may_have_the_names_of_the_librarys_own(tmp_path: Path) -> None:
    class Free(Replicated):
        @command
        def put(self, method: str, timeout: float, session: bool) -> str:
            return f"{method} {timeout} {session}"

    async with one_node(tmp_path, Free()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, raft.within(TIMEOUT), client, client.within(TIMEOUT)):
            assert await caller.call(Free.put, method="a", timeout=0.0, session=False) == "a 0.0 False"


async def test_a_call_that_is_too_large_is_refused_at_its_caller_alone(tmp_path: Path) -> None:
    many = {str(number): number for number in range(1000)}
    async with one_node(tmp_path, Accounts(), max_proposal_size=2000) as raft:
        async with RaftServiceClient.connect(raft.addr) as client:
            for done, caller in enumerate((raft, client), start=1):
                beside = asyncio.ensure_future(caller.call(Accounts.deposit, "ann"))
                with pytest.raises(ProposalTooLarge) as caught:
                    await caller.call(Accounts.put, many)
                assert caught.value.committed is False
                assert await beside == done
        assert await raft.call(Accounts.all) == {"ann": 2}


async def test_a_first_state_that_is_too_large_says_how_to_begin(tmp_path: Path) -> None:
    class Large(Accounts):
        def __init__(self) -> None:
            super().__init__()
            self.balance = {str(number): number for number in range(1000)}

    async with one_node(tmp_path, Large(), max_proposal_size=2000) as raft:
        advice = "must fit in one log entry.*start with a smaller state, and add the rest with commands"
        await times_out(lambda timeout: raft.within(timeout).call(Large.total), RaftTimeout, advice)


async def test_a_wrong_argument_is_refused_before_anything_is_proposed(tmp_path: Path) -> None:
    async with one_node(tmp_path, Accounts(), verify_interval=0) as raft:
        await raft.call(Accounts.deposit, "ann")
        before = raft.status.last_index
        calls: list[tuple[Any, tuple[Any, ...], dict[str, Any], str]] = [
            (
                Accounts.withdraw,
                ("ann", "5"),
                {},
                r"Accounts\.withdraw\(.*\) -> int: Expected `int`, got `str` - at `\$\.amount`",
            ),
            (Accounts.withdraw, ("ann", 5.0), {}, "Expected `int`, got `float`"),
            (Accounts.withdraw, ("ann", True), {}, "Expected `int`, got `bool`"),
            (Accounts.withdraw, ("ann", 2**64), {}, r"2\*\*64"),
            (Accounts.withdraw, ("ann",), {}, "Missing required argument 'amount'"),
            (Accounts.withdraw, ("ann", 5), {"to": 1}, "Unexpected keyword argument 'to'"),
            (Accounts.total, ("5",), {}, "Expected `int`, got `str`"),
            (Accounts.put, ({"ann": object()},), {}, "object"),
            (KeyValue.apply, (b"",), {}, "this is a plain method"),
            ([], (), {}, "expected a @command or @query method"),
        ]
        for method, arguments, named, said in calls:
            with pytest.raises(InvalidArgument, match=said) as caught:
                await raft.call(method, *arguments, **named)
            assert caught.value.committed is False
        assert raft.status.last_index == before


async def test_what_a_query_raises_says_that_nothing_was_done(tmp_path: Path) -> None:
    async with one_node(tmp_path, Accounts()) as raft:
        with pytest.raises(Refused, match="no") as caught:
            await raft.call(Accounts.fails, refuse=True)
        assert caught.value.code == "a" and caught.value.committed is False
        with pytest.raises(ApplyError, match="KeyError: 'b'") as other:
            await raft.call(Accounts.fails, refuse=False)
        assert other.value.committed is False


async def test_a_command_is_not_carried_out_on_one_node_alone(tmp_path: Path) -> None:
    async with one_node(tmp_path, Accounts()) as raft:
        await raft.call(Accounts.deposit, "ann", 5)
        with pytest.raises(InvalidArgument, match=r"use `await raft\.call\(Accounts\.deposit, …\)"):
            raft.store.deposit("ann", 5)
        with pytest.raises(ApplyError, match=r"use `await raft\.call\(Accounts\.deposit, …\)"):
            await raft.call(Accounts.changes)
        assert raft.store.total() == 5


async def test_a_long_refusal_arrives_as_far_as_it_is_promised(tmp_path: Path) -> None:
    class Talker(Replicated):
        @command
        def talk(self, text: str, data: str) -> None:
            raise Refused(text, data=data)

    async with one_node(tmp_path, Talker()) as raft, RaftServiceClient.connect(raft.addr) as client:
        text, data = "line\n{ü😀" * 300, "ü" * 400
        for call in (raft.call(Talker.talk, text, data), client.call(Talker.talk, text, data)):
            with pytest.raises(Refused) as caught:
                await call
            assert caught.value.data == data and len(caught.value.text) > 1500
            assert text.startswith(caught.value.text)


async def test_calls_that_wait_for_the_first_state_end_with_the_node(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))
    raft = Raft.build(1, peers[1], Accounts(), quick_config(tmp_path), peers)
    await raft.run()
    reason = r"initial state of Accounts yet: node 1 is waiting for node 2 at"
    await times_out(lambda timeout: raft.within(timeout).call(Accounts.deposit, "ann"), RaftTimeout, reason)
    calls = [
        asyncio.ensure_future(raft.within(None).call(Accounts.deposit, "ann")),
        asyncio.ensure_future(raft.within(None).call(Accounts.total)),
    ]
    await asyncio.wait(calls, timeout=0.05)
    await raft.close()
    for call in calls:
        with pytest.raises(Closed):
            await call


async def test_a_call_on_a_store_of_bytes_says_what_to_use(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        with pytest.raises(InvalidArgument, match=r"this node's store is a KeyValue; use propose\(\) and read\(\)"):
            await raft.call(Accounts.total)
