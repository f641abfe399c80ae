"""The delays between retries."""

import random

import pytest

from raftify_ffi._util.backoff import FULL_JITTER, Backoff

DRAWS = 200


@pytest.mark.parametrize(("retries", "longest"), [(0, 1), (1, 2), (3, 8), (4, 10), (10**6, 10)])
def test_delays_double_up_to_the_longest_and_jitter_at_most_halves_them(retries: int, longest: float) -> None:
    delays = [Backoff(first=1, longest=10).delay(retries) for _ in range(DRAWS)]
    assert longest / 2 <= min(delays) < 0.75 * longest < max(delays) <= longest


def test_full_jitter_spreads_delays_over_the_time_that_is_left() -> None:
    delays = [Backoff(first=8, longest=10, jitter=FULL_JITTER).delay(0, limit=4) for _ in range(DRAWS)]
    assert 0 <= min(delays) < 1 and 3 < max(delays) <= 4


def test_jitter_neither_changes_nor_follows_the_state_of_random() -> None:
    state = random.getstate()
    delays = set()
    for _ in range(DRAWS):
        delays.add(Backoff(first=1, longest=10).delay(0))
        assert random.getstate() == state
    assert len(delays) > 1
