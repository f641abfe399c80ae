"""Leases: who has a name for a while, and who is next (docs/kit/locks.md)."""

import pytest

from raftify_ffi.kit import Leases
from raftify_ffi.testing import call, check


@pytest.mark.deep
def test_leases_pass_the_test_kit() -> None:
    claims = [call(Leases.claim, "lock", owner, 2.0, room) for owner, room in (("a", 1), ("b", 3), ("c", 2), ("d", 1))]
    words = [call(Leases.pass_time, 1, at, 99) for at in (0.0, 1.0, 2.5)]
    check(Leases, [*claims, words[0], call(Leases.renew, ["b"]), *words[1:], call(Leases.release, ["b", "c"])])
