"""Keeps short deadlines and leases from failing a test on a loaded machine."""

import re
from collections.abc import Awaitable, Callable, Iterator

import pytest

from raftify_ffi import RaftError
from raftify_ffi.kit._leases import keeper
from raftify_ffi.kit._limiters import waiters
from raftify_ffi.kit._queues import consumer, jobs
from support.polling import TIMEOUT


def growing_timeouts(first: float = 0.2) -> Iterator[float]:
    """Yields ever longer timeouts, for a step that needs a reply before its deadline. Fails if none is long enough."""
    while first < TIMEOUT:
        yield first
        first *= 3
    raise AssertionError("the step failed with every timeout")


async def times_out[E: RaftError](
    call: Callable[[float], Awaitable[object]], kind: type[E], match: str, first: float = 0.2
) -> E:
    """Returns the error of `call(timeout)`, which must fail at any timeout.

    The reason for a timeout may arrive after a short deadline. So until the error has this type and message, the call is
    repeated with a longer one.
    """
    for timeout in growing_timeouts(first):
        with pytest.raises(RaftError) as raised:
            await call(timeout)
        if isinstance(raised.value, kind) and re.search(match, str(raised.value)):
            break
        print(f"after {timeout:g} s: {raised.value!r}")
    return raised.value


@pytest.fixture
def late_grants(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the kit ask for a short lease until a reply is quick enough, instead of raising `LeaseLost`."""
    for module in (keeper, consumer):
        monkeypatch.setattr(module, "MAX_LATE_GRANTS", 1000)


@pytest.fixture
def awaited_releases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the end of a block or a wait return only after its release. The kit normally waits for one second."""
    for module in (keeper, consumer, jobs, waiters):
        monkeypatch.setattr(module, "RELEASE_WAIT_S", TIMEOUT)
