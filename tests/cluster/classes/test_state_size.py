"""The size of a class's state, the marks for freeing space, and the default quota."""

import pytest

from raftify_ffi._classes.size import estimate
from raftify_ffi._classes.size.estimate import StateSize
from support.replicated.state_size import Cache, size_of


def test_a_busy_node_notices_that_growth_has_ended_before_it_warns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(estimate, "monotonic", lambda: 0.0)  # only commands advance the walk
    state, index = Cache(), 0
    size = StateSize(lambda: state, lambda: index)
    size.set_limit(10_000_000, False)
    for _ in range(1000):
        for number in range(index, index + 100):
            state.items[str(number % 10_000)] = bytes(100)
        index += 100
        size.written += 100 * 200
        assert size.estimate() < 8_000_000
    assert 0.9 < size.estimate() / size_of(state) < 1.1
