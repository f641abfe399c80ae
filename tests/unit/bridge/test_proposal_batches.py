"""How the proposals of one event loop iteration are submitted."""

import asyncio

import pytest

from raftify_ffi import Replicated, command
from raftify_ffi._ffi.node import NativeNode
from support.harness import one_node


class Counter(Replicated):
    value: int = 0

    @command
    def add(self, padding: bytes) -> int:
        self.value += 1
        return self.value


@pytest.mark.parametrize(("size", "batches"), [(100, 3), (4000, 1)])
async def test_only_small_proposals_are_split_and_all_keep_their_order(tmp_path, monkeypatch, size, batches):
    first_tokens = []
    propose_row = NativeNode.propose_row

    def recording(node, first_token, *arguments):
        first_tokens.append(first_token)
        propose_row(node, first_token, *arguments)

    async with one_node(tmp_path, Counter()) as raft:
        await raft.call(Counter.add, b"")
        monkeypatch.setattr(NativeNode, "propose_row", recording)
        results = await asyncio.gather(*(raft.call(Counter.add, bytes(size)) for _ in range(300)))

    assert results == list(range(2, 302))
    assert len(first_tokens) == batches
