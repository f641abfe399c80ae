"""Helpers that the `test_kit_outcomes.py` files share."""

import pytest

from raftify_ffi import kit
from raftify_ffi.kit import SharedState
from support.polling import TIMEOUT


@pytest.fixture
async def cluster(raft_cluster):
    return await raft_cluster(SharedState, nodes=1)


@pytest.fixture
async def shared(cluster):
    async with kit.connect(*cluster.addrs.values()) as shared:
        await shared.within(TIMEOUT).counter("ready").add()
        yield shared
