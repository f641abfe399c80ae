"""Leases: who has a name for a while, and who is next (docs/kit/locks.md)."""

from raftify_ffi.kit import Leases, SharedState
from raftify_ffi.kit._leases.state import ANY, Claimant


def test_first_come_first_served() -> None:
    leases = Leases()
    first = leases.claim("lock", "ann", 10.0)
    assert first == leases.raft.index
    assert [leases.claim("lock", owner, 10.0) for owner in ("bob", "eve")] == [0, 0]
    assert leases.claim("lock", "dan", 10.0, wait=False) == 0
    assert leases.release(["ann"]) == []
    assert (leases.token("ann"), leases.token("bob"), leases.token("eve")) == (None, leases.raft.index, 0)
    assert leases.has("lock", leases.raft.index) and not leases.has("lock", first)
    assert leases.release(["bob", "ann"]) == ["ann"]
    assert leases.claim("lock", "eve", 10.0) == leases.raft.index - 1, "she goes on with her token"
    leases.release(["eve"])
    assert (leases.claims, leases.waiting.items, leases.holding.items, leases.rooms.items) == ({}, {}, {}, {})


def test_readers_hold_it_together_and_do_not_pass_a_writer() -> None:
    leases = Leases()
    assert all(leases.claim("file", reader, 10.0, ANY) for reader in ("ann", "bob"))
    assert not leases.claim("file", "writer", 10.0)
    assert not leases.claim("file", "eve", 10.0, ANY)
    assert not leases.release(["ann", "bob"])
    assert leases.token("writer") and not leases.token("eve")
    leases.release(["writer"])
    assert leases.token("eve")


def test_a_claim_that_is_not_renewed_lapses_and_the_next_one_is_granted_in_the_same_entry() -> None:
    leases = Leases()
    leases.claim("lock", "ann", 2.0)
    leases.claim("lock", "bob", 5.0)
    leases.pass_time(0, 0.0, leases.raft.index)
    leases.pass_time(0, 1.9, leases.raft.index)
    assert leases.renew(["ann", "bob", "eve"]) == ["eve"]
    leases.pass_time(0, 2.1, leases.raft.index)
    leases.pass_time(0, 4.0, leases.raft.index)
    assert leases.token("ann")
    leases.pass_time(0, 4.2, leases.raft.index)
    assert leases.token("bob") == leases.raft.index
    assert leases.renew(["ann"]) == ["ann"]


def test_a_party_is_granted_at_once() -> None:
    leases = Leases()
    assert [leases.claim("start", owner, 10.0, ANY, 3) for owner in "ab"] == [0, 0]
    assert leases.claim("start", "c", 10.0, ANY, 3) == leases.token("a") == leases.token("b")
    assert [leases.claim("start", owner, 10.0, ANY, 3) for owner in "de"] == [0, 0]


def test_those_who_are_far_behind_hear_of_the_line_in_steps() -> None:
    leases = Leases()
    for number in range(100):
        leases.claim("lock", str(number), 10.0)
    first = leases.claims["1"].place
    turn = leases.turn("99")
    assert turn is not None and (turn.token, turn.place, turn.head) == (0, first + 98, first)
    assert leases.head("lock", 6) == first // 64 * 64
    assert leases.head("other", 0) > turn.place and leases.turn("nobody") is None


def test_all_who_have_something_or_wait_are_known_and_for_how_long_at_most() -> None:
    leases = Leases()
    for name, owner, ttl in (("lock/report", "1", 60.0), ("election/report", "2", 5.0), ("lock/report", "3", 9.0)):
        leases.claim(name, owner, ttl, value=f"host:{owner}")
    first, second = leases.token("1") or 0, leases.token("2") or 0
    leases.pass_time(0, 0.0, leases.raft.index)
    leases.pass_time(0, 4.0, leases.raft.index)
    leases.renew(["3"])
    assert leases.claimants() == [
        Claimant("lock/report", "host:1", first, 56.0),
        Claimant("election/report", "host:2", second, 1.0),
        Claimant("lock/report", "host:3", 0, 9.0),
    ]
    assert [one.value for one in leases.claimants("lock/report")] == ["host:1", "host:3"]
    assert leases.claimants("report", 2) == leases.claimants()[:2]
    assert leases.claimants("lock") == []


def test_the_shared_state_can_be_a_store() -> None:
    assert SharedState().leases.claim("lock", "ann", 1.0)
