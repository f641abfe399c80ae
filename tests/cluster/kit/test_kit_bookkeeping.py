"""What the kit keeps for itself either gives way to a quota, or is bounded and does not count."""

import tracemalloc

import pytest

from raftify_ffi._capacity.plan import MemoryPlan
from raftify_ffi.kit._dicts import history
from raftify_ffi.kit._queues import recent_keys
from support.kit.bookkeeping import Leader

WIDE = "\N{GRINNING FACE}"


@pytest.mark.parametrize(
    ("name", "key", "value_bytes"),
    [("n" * 63, "k" * 40, 1630), ("n" * 1000, "k", 1630), (WIDE * 1000, "k", 1630), ("n", WIDE + "k" * 1600, 0)],
    ids=["short", "long name", "wide name", "wide key"],
)
def test_the_history_and_the_idempotency_keys_fit_into_their_share(
    monkeypatch: pytest.MonkeyPatch, name: str, key: str, value_bytes: int
) -> None:
    """Fills both at an eighth of their limits, with changes that reach the limits on their number and size together."""
    for module, limit in (
        (history, "_MAX_KEPT_CHANGES"),
        (history, "_MAX_KEPT_BYTES"),
        (recent_keys, "KEYS_PER_GENERATION"),
    ):
        monkeypatch.setattr(module, limit, getattr(module, limit) // 8)
    dicts, keys = Leader().state.dicts, recent_keys.RecentKeys()
    tracemalloc.start()
    try:
        for number in range(history._MAX_KEPT_CHANGES + 100):
            dicts._write(f"{name}{number % 2}", {f"{key}{number % 3}": bytes(value_bytes)}, {})
        for number in range(2 * recent_keys.KEYS_PER_GENERATION):
            keys.claim(name, f"{key}{number}", 1000 + number)
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    least = 0.75 if len(name) < 64 else 0.5  # a long name counts twice, but only a deleted dict has the second copy
    assert least < 8 * used / MemoryPlan(256 << 20).histories <= 1
    assert 0.6 < used / (dicts.__raftify_history_bytes__() + keys.__raftify_history_bytes__()) < 1.2
