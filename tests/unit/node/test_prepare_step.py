"""The prepare step (S27) and the state quota (S28), on real nodes."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import (
    InvalidArgument,
    ProposalTooLarge,
    RaftServiceClient,
    RaftTimeout,
    Refused,
)
from raftify_ffi._apply.byte_store import inspect_store
from support.harness import one_node
from support.node.prepare_step import Heap, Names
from support.polling import TIMEOUT, until


async def test_rejected_commands_are_not_logged_and_do_not_exhaust_a_session(tmp_path: Path) -> None:
    async with one_node(tmp_path, Names()) as raft, RaftServiceClient.connect(raft.addr, session=True) as client:
        await client.propose(b"a", timeout=TIMEOUT)
        for _ in range(3):
            results = await asyncio.gather(
                *(client.propose(b"a", timeout=TIMEOUT) for _ in range(400)), return_exceptions=True
            )
            assert all(isinstance(one, Refused) and one.committed is False for one in results)
        assert await client.propose(b"b", timeout=TIMEOUT) == b"1"
        before = raft.status.last_index
        with pytest.raises(Refused):
            await raft.propose(b"b", timeout=TIMEOUT)
        assert raft.status.last_index == before


async def test_a_retried_command_is_prepared_once_and_its_rejection_is_final(tmp_path: Path) -> None:
    store = Names()
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr, session=True) as client:
        await client.propose(b"a", timeout=TIMEOUT)
        await raft.propose(b"lock", timeout=TIMEOUT)
        retried = asyncio.ensure_future(client.propose(b"a", timeout=TIMEOUT))
        await until(lambda: store.offered.count(b"a") >= 2)
        # This outlasts the client's first attempt.
        with pytest.raises(RaftTimeout) as late:
            await raft.propose(b"late", timeout=2.5)
        assert late.value.committed is False
        await raft.propose(b"unlock", timeout=TIMEOUT)
        with pytest.raises(Refused) as caught:
            await retried
        assert (caught.value.code, caught.value.committed) == ("taken", False)
        assert (store.names, store.offered.count(b"a")) == (["a"], 3)


async def test_an_oversized_rewrite_fails_alone(tmp_path: Path) -> None:
    store = Names()
    async with one_node(tmp_path, store, max_proposal_size=1000) as raft:
        calls = [raft.propose(command, timeout=TIMEOUT) for command in (b"a", b"huge", b"b" * 1000)]
        first, huge, last = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, type(huge), last, store.discards) == (b"0", ProposalTooLarge, b"1", 1)


async def test_a_store_without_a_size_has_no_quota(tmp_path: Path) -> None:
    class Unsized(Heap):
        state_size = 5  # type: ignore[assignment]

    async with one_node(tmp_path, Unsized(), state_quota=1) as raft:
        await raft.propose_many([b"add"] * 3)
        assert (raft.status.quota, raft.status.format) == (None, None)
        with pytest.raises(InvalidArgument, match="state_size"):
            await raft.set_state_quota(5)


def test_a_state_size_method_alone_does_not_enable_the_quota() -> None:
    class Existing:
        def apply(self, command: bytes) -> None: ...
        def snapshot(self) -> bytes: ...
        def restore(self, snapshot: bytes) -> None: ...
        def state_size(self) -> int: ...

    store = inspect_store(Existing())
    assert (store.quota, store.format) == (None, 1)
