"""`status` and `health` report differences between the members' states."""

from typing import Any

from raftify_ffi.cli._status import View, explained
from support.running.cli_runner import status_of


def view(**changes: Any) -> View:
    return View({f"n:{node}": status_of(node, **changes) for node in (1, 2, 3)})


def test_a_difference_is_unhealthy_and_its_key_stays_text() -> None:
    difference = {"label": "users['\x1b[2J\n']", "index": 7, "groups": [[1, 2], [3]]}
    diverged = view(verification={"waiting_for": [], "differences": [difference]})
    healthy, reason = diverged.judge()
    assert not healthy
    assert reason.endswith(r"states differ in users['\x1b[2J\n'] at index 7: nodes 1, 2 versus node 3")
    assert "raftify_cli repair n:1 --from NODE" in explained(diverged).plain


def test_an_outvoted_node_is_unhealthy_after_the_alarm_has_cleared() -> None:
    outvoted = {"label": "total", "index": 7, "majority": [1, 2]}
    held = status_of(3, outvoted=outvoted, error="its state is outvoted")
    healthy, reason = View({"n:1": status_of(1), "n:2": status_of(2), "n:3": held}).judge()
    assert not healthy
    assert reason.endswith("node 3: its state is outvoted")


def test_a_replaced_state_is_unhealthy_after_the_alarm_has_cleared() -> None:
    state = {"index": 7, "source": 3, "backup": "logs/\x1b[2J.snapshot"}
    replaced = view(verification={"waiting_for": [], "differences": [], "replaced_states": [state]})
    healthy, reason = replaced.judge()
    assert not healthy
    assert reason.endswith(r"from node 3 while the states differed; its backup is logs/\x1b[2J.snapshot")
    assert "raftify_cli acknowledge n:1" in explained(replaced).plain


def test_a_rolling_upgrade_is_healthy_although_states_are_not_compared() -> None:
    healthy, reason = view(verification={"waiting_for": [3], "differences": []}).judge()
    assert healthy
    assert reason.endswith("states are not compared, because of another release or store on node 3")


def test_a_repair_that_cannot_finish_is_unhealthy() -> None:
    healthy, reason = view(repair={"index": 7, "source": 2, "error": "the disk is full"}).judge()
    assert not healthy
    assert reason.endswith("node 1 cannot finish the repair: the disk is full")
