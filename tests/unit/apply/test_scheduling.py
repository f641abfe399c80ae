"""While a long batch is applied, the rest of the event loop gets its turns: after 5 ms or 1,000
entries. The test has its own clock."""

import asyncio

import pytest

from raftify_ffi._apply import applier as _applier
from raftify_ffi._apply import scheduler
from raftify_ffi._apply.applier import Applier
from raftify_ffi._apply.byte_store import inspect_store
from raftify_ffi._bridge.completions import Waiters
from raftify_ffi._ffi.logs import NodeLog
from support.node.applier_fakes import Clock, Node, Store, batch


class AsyncStore(Store):
    async def apply(self, command: bytes) -> None:  # type: ignore[override]
        super().apply(command)


@pytest.mark.parametrize("kind", [Store, AsyncStore])
@pytest.mark.parametrize(
    ("what", "micros", "most_entries", "most_seconds"),
    [
        ("quick ones", [1] * 5000, 1000, 0.005),
        ("some that take a while", [300] * 200, 1000, 0.0053),
        ("slow ones", [2000] * 50, 1000, 0.0065),
        ("each longer than a turn", [20_000] * 20, 1, 0.02),
        ("slow ones after quick ones", [1] * 501 + [20_000] * 20, 1000, 0.0206),
    ],
)
async def test_the_loop_gets_its_turns(
    monkeypatch: pytest.MonkeyPatch,
    kind: type[Store],
    what: str,
    micros: list[int],
    most_entries: int,
    most_seconds: float,
) -> None:
    clock = Clock()
    for module in (_applier, scheduler):
        monkeypatch.setattr(module, "time", clock)
    store = kind(clock)
    applier = Applier(Node(), NodeLog(1), inspect_store(store), False, Waiters(asyncio.get_running_loop()))
    task = asyncio.create_task(applier.run())
    await asyncio.sleep(0)
    applier.put(batch(micros))
    entries = seconds = 0.0
    turns = 0
    while store.applied < len(micros):
        assert store.applied - entries <= most_entries, what
        assert store.seconds - seconds <= most_seconds + 1e-9, what
        entries, seconds = store.applied, store.seconds
        turns += 1
        await asyncio.sleep(0)
    assert turns >= max(len(micros) // 1000, int(sum(micros) / 1e6 / most_seconds)), what
    applier.stop()
    await task
