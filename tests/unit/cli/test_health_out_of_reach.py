"""What `health` concludes if it cannot reach the leader, although other members may."""

from typing import Any

import pytest

from raftify_ffi.cli._status import View, explained
from support.running.cli_runner import status_of, unreachable


def view_through_node_2(voters: int, leader: dict[str, Any], rejecting: tuple[str, ...] = (), **changes: Any) -> View:
    """Only node 2 answers. It has not heard from the other followers for an hour, as is normal."""
    ids = range(1, voters + 1)
    peers = {str(node): {"addr": f"n:{node}", "last_seen": 3600.0} for node in ids if node != 2}
    peers["1"].update(leader)
    answers = {f"n:{node}": unreachable(f"n:{node}") for node in ids}
    return View({**answers, "n:2": status_of(2, voters=list(ids), peers=peers, **changes)}, rejecting=rejecting)


def everything(view: View) -> str:
    return f"{view.judge()[1]}\n{explained(view).plain}"


@pytest.mark.parametrize(
    ("voters", "summary"),
    [
        (3, "2/3 voters up, tolerates 0 failures; the cluster still serves requests"),
        (5, "at least 2/5 voters up; node 1 was the leader moments ago, but does not answer from here"),
    ],
)
def test_a_leader_that_a_follower_hears_from_is_up(voters: int, summary: str) -> None:
    view = view_through_node_2(voters, {"connected": True, "last_seen": 0.1})
    assert view.verdict()[:2] == (False, summary)
    assert "recover" not in everything(view) and view.advice() == []


@pytest.mark.parametrize("leader", [{"connected": False, "last_seen": 0.1}, {"connected": True, "last_seen": 9.0}])
def test_a_leader_that_is_gone_is_not_up_because_a_follower_still_names_it(leader: dict[str, Any]) -> None:
    why = view_through_node_2(3, leader).judge()[1]
    assert why.startswith("1/3 voters up: no majority") and "recover" in why


def test_voters_that_reject_a_connection_are_not_lost() -> None:
    view = view_through_node_2(3, {}, ("n:1", "n:3"), role="candidate", leader_id=None)
    assert "no leader in term 2 on the nodes that answer, but there may be one on nodes 1, 3" in view.judge()[1]
    assert "recover" not in everything(view)


def test_a_deposed_leader_does_not_hide_its_successor() -> None:
    through_2 = view_through_node_2(5, {"connected": True, "last_seen": 0.1})
    deposed = status_of(3, role="leader", leader_id=3, term=1, voters=[1, 2, 3, 4, 5])
    view = View({**through_2.answers, "n:3": deposed})
    assert "nothing can be committed" not in everything(view) and "recover" not in everything(view)


def test_a_member_that_is_cut_off_does_not_hide_a_leader_that_another_one_hears_from() -> None:
    through_2 = view_through_node_2(3, {"connected": True, "last_seen": 0.1})
    view = View({"n:3": status_of(3, role="candidate", leader_id=None), "n:2": through_2.answers["n:2"]})
    assert view.judge()[1].startswith("2/3 voters up") and "recover" not in everything(view)
