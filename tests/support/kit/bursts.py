"""Helpers that the `test_kit_bursts.py` files share."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from raftify_ffi import QuotaExceeded, kit
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._model.quota import HEADROOM_FRACTION
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._common.part import PartProxy
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT, until

MIB = 1 << 20
QUOTA = 32 * MIB
NAME = "\N{GRINNING FACE}" * 1000
HOUR = 3600.0

Call = Callable[[PartProxy, int], Awaitable[object]]


class Cluster:
    """One node whose state has some room left, and whose leader has only seen commands that add nothing."""

    async def start(self, raft_cluster: RaftClusters) -> None:
        self.raft = (await raft_cluster(SharedState, nodes=1, state_quota=QUOTA)).leader.raft
        self.machine = self.raft._driver.store
        self.shared = kit.on(self.raft).within(TIMEOUT)
        self.dicts, self.queues = self.shared.dict("d")._stored.part, self.shared.queue("q")._calls.part.within(TIMEOUT)

    @property
    def size(self) -> int:
        return self.machine.state_size()

    async def fill(self, room: int) -> None:
        await until(lambda: self.machine.size.is_enforced)
        while (missing := QUOTA - room - self.size) > 0:
            await self.shared.dict("ballast").set(str(missing), bytes(missing // 2 + 5000))
        self.machine.use_plan(NodePlan(MemoryPlan(256 * MIB)))  # the smallest node for this quota
        for _ in range(30):
            await self.shared.counter("none").add(0)

    async def burst(self, part: PartProxy, call: Call, count: int) -> int:
        """Returns how many of the calls were accepted."""
        results = await asyncio.gather(*(call(part, number) for number in range(count)), return_exceptions=True)
        errors = [one for one in results if isinstance(one, BaseException)]
        assert {type(error) for error in errors} == {QuotaExceeded}
        assert self.size <= QUOTA * (1 + HEADROOM_FRACTION)
        return count - len(errors)


@pytest.fixture
async def cluster(raft_cluster: RaftClusters) -> Cluster:
    await (cluster := Cluster()).start(raft_cluster)
    return cluster
