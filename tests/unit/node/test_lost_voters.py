"""Learners that take the place of lost voters (`replace_lost_voters`)."""

import pytest

from raftify_ffi import Config, InvalidConfig, PeerStatus, Role, Status
from raftify_ffi._node.voter_replacement import LostVoters, Replacement

LIMIT = 100.0


def leader(silent: dict[int, float | None], *, lag: int = 0, role: Role = Role.LEADER, voters: int = 3) -> Status:
    """Returns the status of node 1 with a learner, the last node. `silent` has the seconds since it
    last heard from others."""
    peers = {
        node: PeerStatus(f"n:{node}", 9 - lag, lag, (seen := silent.get(node, 0.1)) is not None and seen < 10, seen)
        for node in range(2, voters + 2)
    }
    return Status(1, "n:1", role, voters=tuple(range(1, voters + 1)), learners=(voters + 1,), peers=peers)


def after(seconds: float, *statuses: Status, step: float = 1.0) -> Replacement | None:
    """Returns what is done after each status has held for so long."""
    lost, now, found = LostVoters(LIMIT), 1000.0, None
    for status in statuses:
        end = now + seconds
        while now < end:
            found = lost.look(status, now)
            now += step
    return found


def test_a_voter_is_replaced_once_it_was_silent_for_the_whole_time() -> None:
    gone = leader({3: 5000.0})
    assert after(LIMIT - 2, gone) is None, "a new leader counts anew"
    assert after(LIMIT + 2, gone) == Replacement(3, 4, (2,))
    assert after(LIMIT - 2, gone, leader({}), gone) is None, "it was back in between"
    assert after(LIMIT - 2, gone, leader({3: 5000.0}, role=Role.FOLLOWER), gone) is None, "another node led in between"
    assert after(LIMIT + 2, leader({3: 5000.0}, role=Role.FOLLOWER)) is None


def test_nothing_is_replaced_while_something_is_not_clear() -> None:
    gone = leader({3: 5000.0})
    assert after(LIMIT + 2, leader({3: 5000.0}, lag=5000)) is None, "the learner is behind"
    assert after(LIMIT + 2, leader({3: 5000.0, 4: 5000.0})) is None, "the learner is gone, too"
    assert after(LIMIT / 2 + 1, gone, leader({2: 8.0, 3: 5000.0})) is None, "the other voter is silent, too"
    five = {4: 5000.0}
    assert after(LIMIT / 2 + 1, leader(five, voters=5), leader({**five, 5: 50.0}, voters=5)) is None, "an outage grows"
    both = leader({4: 5000.0, 5: 5000.0}, voters=5)
    assert after(LIMIT + 2, both) == Replacement(4, 6, (2, 3)), "one of two that are lost for good"


def test_a_pause_of_the_program_makes_nobody_lost() -> None:
    lost, gone = LostVoters(LIMIT), leader({2: 5000.0, 3: 5000.0})
    assert [lost.look(gone, now) for now in (0.0, 1.0, 10_000.0, 20_000.0)] == [None] * 4


def test_a_time_in_which_a_node_can_be_started_again_is_refused() -> None:
    with pytest.raises(
        InvalidConfig, match=r"^replace_lost_voters: 5 is too short.*use at least 10 .600 is recommended"
    ):
        Config(replace_lost_voters=5)
    assert Config(replace_lost_voters=10).replace_lost_voters == 10
