"""Exponential backoff with jitter, so that clients which fail together do not retry together."""

import math
import os
from typing import Final, NamedTuple

#: Shortens a delay by at most half. It suits outages, in which much earlier retries only add load.
HALF_JITTER: Final = 0.5
#: Shortens a delay by any amount. It suits callers that compete with each other, because it spreads them the most.
FULL_JITTER: Final = 1.0

#: More doublings would reach any limit, and eventually overflow.
_MAX_DOUBLINGS: Final = 64


class Backoff(NamedTuple):
    """Delays that double from `first` up to `longest` seconds. Jitter only shortens them."""

    first: float
    longest: float
    jitter: float = HALF_JITTER

    def delay(self, retries: int, *, limit: float | None = None) -> float:
        """Returns the seconds to wait if there have been this many retries already. It is at most `limit`."""
        doubled = self.first * 2.0 ** min(retries, _MAX_DOUBLINGS)
        return jittered(min(doubled, self.longest, math.inf if limit is None else limit), self.jitter)


def jittered(seconds: float, jitter: float = HALF_JITTER) -> float:
    """Shortens a delay by a random fraction of at most `jitter`."""
    return seconds * (1 - jitter * _random_fraction())


def _random_fraction() -> float:
    # The application may have seeded `random`, and a generator of our own would repeat itself in forked workers.
    return int.from_bytes(os.urandom(4), "big") / 2**32
