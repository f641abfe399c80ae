"""An object that a byte-level store uses follows format 8, so old entries replay on whatever thread its node runs."""

import asyncio
import json

import pytest

from raftify_ffi import Raft
from support.harness import free_addrs, quick_config
from support.state_machines.local_objects import IN_DIRECT_CALL, IN_FORMAT_8, outcomes


class Store:
    restored = None

    def apply(self, command):
        return json.dumps(outcomes()).encode()

    def snapshot(self):
        return b"state"

    def restore(self, snapshot):
        self.restored = outcomes()


class AsyncStore(Store):
    async def apply(self, command):
        await asyncio.sleep(0)
        return super().apply(command)


@pytest.mark.parametrize("cls", [Store, AsyncStore])
async def test_only_the_methods_of_the_store_have_the_outcomes_of_format_8(cls, tmp_path):
    (addr,) = free_addrs(1)
    async with Raft.build(1, addr, cls(), quick_config(tmp_path), peers={1: addr}) as raft:
        assert json.loads(await raft.propose(b"run")) == IN_FORMAT_8
        assert outcomes() == IN_DIRECT_CALL
        await raft.snapshot()

    async with Raft.build(1, addr, cls(), quick_config(tmp_path), peers={1: addr}) as raft:
        assert await raft.read(lambda store: store.restored) == IN_FORMAT_8
        assert outcomes() == IN_DIRECT_CALL
