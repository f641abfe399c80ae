"""A busy node makes the leader rest longer between the slices of a state check."""

from types import SimpleNamespace
from typing import Any

import pytest

from raftify_ffi import StateDigest
from raftify_ffi._apply import digests
from raftify_ffi._apply.scheduler import Scheduler
from raftify_ffi._ffi.logs import NodeLog
from raftify_ffi._model.store_requests import DigestRequest
from support.node.applier_fakes import Clock


async def test_a_slice_is_reported_at_ten_times_its_cost_only_while_the_node_is_busy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(digests, "time", clock := Clock())
    reported: list[float] = []
    store: Any = SimpleNamespace(digest=lambda cursor: StateDigest([], seconds=0.5))
    answers: Any = SimpleNamespace(digest_done=lambda request, digest: reported.append(digest.raw.seconds))
    digester, index = digests.Digester(store, Scheduler(), answers, NodeLog(1)), 0
    for entries_per_s in (1_000_000, 10, 900, 1100, 50_000, 1):  # the first slice has no rate yet
        index, clock.now = index + 2 * entries_per_s, clock.now + 2
        await digester.serve(DigestRequest(1, index, b""))
    assert reported == [0.5, 0.5, 0.5, 5, 5, 0.5]
