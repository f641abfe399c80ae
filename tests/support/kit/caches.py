"""Helpers that the `test_kit_caches.py` files share."""

from collections.abc import Awaitable, Callable

import pytest

from raftify_ffi import QuotaExceeded

QUOTA = 1_000_000
VALUE = bytes(10_000)


async def fill(write: Callable[[str], Awaitable[object]]) -> tuple[int, str]:
    """Writes until a quota rejects that. Returns the number of writes, and the message."""
    with pytest.raises(QuotaExceeded) as caught:
        for number in range(500):
            await write(f"{id(write)} {number}")
    assert (caught.value.committed, caught.value.retryable) == (False, False)
    return number, str(caught.value)
